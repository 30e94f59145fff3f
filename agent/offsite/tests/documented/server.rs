//! A mock S3 server on loopback. It enforces requirements from the S3 documentation that other test
//! servers do not check.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};

use data_encoding::BASE64;
use md5::{Digest, Md5};

/// The mock bucket's contents and behavior.
#[derive(Default)]
pub struct Bucket {
    pub objects: BTreeMap<String, Vec<u8>>,
    /// The multipart uploads that are neither completed nor aborted, by upload ID: the object key
    /// and the parts.
    pub uploads: BTreeMap<String, (String, BTreeMap<u32, Vec<u8>>)>,
    /// The number of multipart uploads that were started.
    pub uploads_started: usize,
    /// Whether the bucket has Object Lock with a default retention period.
    pub object_lock: bool,
    /// The HTTP methods that the access key is not allowed to use.
    pub forbidden_methods: Vec<&'static str>,
    /// Whether versioning is enabled.
    pub versioning: bool,
    /// The number of PUT requests that still get a "503 Slow Down" response.
    pub slow_down_responses: usize,
    /// Whether the server closes the connection without a response when it receives a part.
    pub drops_parts: bool,
    /// Whether the server completes multipart uploads without sending the response.
    pub drops_completion_response: bool,
}

/// A running mock server with one bucket.
pub struct Server {
    pub port: u16,
    bucket: Arc<Mutex<Bucket>>,
}

struct Request {
    method: String,
    key: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

impl Server {
    /// Starts the server, which runs until the test process exits.
    pub fn start(bucket: Bucket) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let bucket = Arc::new(Mutex::new(bucket));
        let shared = Arc::clone(&bucket);
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let (stream, bucket) = (stream.unwrap(), Arc::clone(&shared));
                std::thread::spawn(move || serve(stream, &bucket));
            }
        });
        Self { port, bucket }
    }

    pub fn bucket(&self) -> MutexGuard<'_, Bucket> {
        self.bucket.lock().unwrap()
    }
}

// Errors are ignored, because a client may disconnect at any time.
fn serve(stream: TcpStream, bucket: &Mutex<Bucket>) -> Option<()> {
    let mut reader = BufReader::new(stream.try_clone().ok()?);
    let mut request = read_request(&mut reader)?;
    if request.method == "CONNECT" {
        (&stream).write_all(b"HTTP/1.1 200 OK\r\n\r\n").ok()?;
        request = read_request(&mut reader)?;
    }
    let (status, headers, body) = handle_request(&request, &mut bucket.lock().unwrap())?;
    let length = match request.method.as_str() {
        "HEAD" => String::new(),
        _ => format!("Content-Length: {}\r\n", body.len()),
    };
    let head = format!("HTTP/1.1 {status}\r\nConnection: close\r\n{length}{headers}\r\n{body}");
    (&stream).write_all(head.as_bytes()).ok()
}

fn read_request(reader: &mut impl BufRead) -> Option<Request> {
    let mut line = String::new();
    reader.read_line(&mut line).ok()?;
    let mut words = line.split(' ');
    let (method, target) = (words.next()?.to_owned(), words.next()?.to_owned());
    let mut headers = BTreeMap::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).ok()?;
        let Some((name, value)) = line.trim_end().split_once(": ") else {
            break;
        };
        headers.insert(name.to_lowercase(), value.to_owned());
    }
    let length = headers.get("content-length").map_or("0", String::as_str);
    let mut body = vec![0; length.parse().ok()?];
    reader.read_exact(&mut body).ok()?;
    let (path, query) = target.split_once('?').unwrap_or((&target, ""));
    let pairs = query.split('&').map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (name.to_owned(), value.replace("%2F", "/"))
    });
    Some(Request {
        method,
        key: path
            .trim_start_matches("/backups")
            .trim_start_matches('/')
            .to_owned(),
        query: pairs.collect(),
        headers,
        body,
    })
}

type Response = (&'static str, String, String);

fn error_response(status: &'static str, code: &str, message: &str) -> Option<Response> {
    let body = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
    Some((status, String::new(), body))
}

/// Handles a request. Returns `None` to close the connection without a response.
fn handle_request(request: &Request, bucket: &mut Bucket) -> Option<Response> {
    let Request {
        method,
        key,
        query,
        headers,
        body,
    } = request;
    let header = |name: &str| headers.get(name).map_or("", String::as_str);
    let ok = |headers: &str, body: String| Some(("200 OK", headers.to_owned(), body));
    // S3 verifies the signature against the host name without the default port.
    if [":80", ":443"]
        .iter()
        .any(|port| header("host").ends_with(port))
    {
        return error_response(
            "403 Forbidden",
            "SignatureDoesNotMatch",
            "the signature is for another host",
        );
    }
    if bucket.forbidden_methods.contains(&method.as_str()) {
        return error_response("403 Forbidden", "AccessDenied", "Access Denied");
    }
    if method == "PUT" {
        if bucket.slow_down_responses > 0 {
            bucket.slow_down_responses -= 1;
            return error_response(
                "503 Slow Down",
                "SlowDown",
                "Please reduce your request rate.",
            );
        }
        let content_md5 = header("content-md5");
        if bucket.object_lock && content_md5.is_empty() {
            let message = "Content-MD5 OR x-amz-checksum- HTTP header is required with Object Lock parameters";
            return error_response("400 Bad Request", "InvalidRequest", message);
        }
        if !content_md5.is_empty() {
            if BASE64.encode(&Md5::digest(body)) != content_md5 {
                return error_response(
                    "400 Bad Request",
                    "BadDigest",
                    "the digest does not match the body",
                );
            }
            if !header("authorization").contains("SignedHeaders=content-md5;") {
                return error_response("403 Forbidden", "AccessDenied", "a header is not signed");
            }
        }
    }
    let upload = query.get("uploadId");
    match (method.as_str(), upload) {
        ("PUT", Some(upload)) => {
            if bucket.drops_parts {
                return None;
            }
            let part = query.get("partNumber")?.parse().ok()?;
            let (_, parts) = bucket.uploads.get_mut(upload)?;
            parts.insert(part, body.clone());
            ok("ETag: \"part\"\r\n", String::new())
        }
        ("PUT", None) => {
            bucket.objects.insert(key.clone(), body.clone());
            let version = if bucket.versioning {
                "x-amz-version-id: 7\r\n"
            } else {
                ""
            };
            ok(&format!("ETag: \"whole\"\r\n{version}"), String::new())
        }
        ("POST", None) => {
            bucket.uploads_started += 1;
            let id = format!("upload-{}", bucket.uploads_started);
            bucket
                .uploads
                .insert(id.clone(), (key.clone(), BTreeMap::new()));
            let body = format!(
                "<InitiateMultipartUploadResult><UploadId>{id}</UploadId></InitiateMultipartUploadResult>"
            );
            ok("", body)
        }
        ("POST", Some(upload)) => {
            let Some((key, parts)) = bucket.uploads.remove(upload) else {
                return error_response(
                    "404 Not Found",
                    "NoSuchUpload",
                    "the upload does not exist",
                );
            };
            let whole = parts.into_values().flatten().collect();
            bucket.objects.insert(key, whole);
            if bucket.drops_completion_response {
                return None;
            }
            let body =
                "<CompleteMultipartUploadResult><ETag>whole</ETag></CompleteMultipartUploadResult>";
            ok("", body.to_owned())
        }
        ("DELETE", Some(upload)) => {
            bucket.uploads.remove(upload);
            Some(("204 No Content", String::new(), String::new()))
        }
        ("DELETE", None) => {
            bucket.objects.remove(key);
            Some(("204 No Content", String::new(), String::new()))
        }
        ("HEAD", _) => match bucket.objects.get(key) {
            Some(object) => {
                let facts = format!(
                    "Content-Length: {}\r\nETag: \"whole\"\r\nLast-Modified: Tue, 05 Jan 2027 08:00:00 GMT\r\n",
                    object.len()
                );
                ok(&facts, String::new())
            }
            None => Some(("404 Not Found", String::new(), String::new())),
        },
        ("GET", _) => {
            let prefix = query.get("prefix")?;
            let body: String = if query.contains_key("uploads") {
                let all = bucket
                    .uploads
                    .iter()
                    .filter(|(_, (key, _))| key.starts_with(prefix));
                all.map(|(id, (key, _))| {
                    format!("<Upload><Key>{key}</Key><UploadId>{id}</UploadId></Upload>")
                })
                .collect()
            } else {
                let all = bucket
                    .objects
                    .iter()
                    .filter(|(key, _)| key.starts_with(prefix));
                all.map(|(key, object)| format!("<Contents><Key>{key}</Key><Size>{}</Size><LastModified>2027-01-05T08:00:00Z</LastModified><ETag>whole</ETag></Contents>", object.len())).collect()
            };
            ok("", format!("<Result>{body}</Result>"))
        }
        _ => error_response("405 Method Not Allowed", "MethodNotAllowed", method),
    }
}
