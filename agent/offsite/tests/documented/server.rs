//! A bucket on loopback that demands what the documentation of S3 does, and not only what other servers check.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};

use data_encoding::BASE64;
use md5::{Digest, Md5};

/// How it behaves, and what is in it.
#[derive(Default)]
pub struct Bucket {
    pub objects: BTreeMap<String, Vec<u8>>,
    /// Uploads that nobody has completed or taken back: what for, and their parts.
    pub uploads: BTreeMap<String, (String, BTreeMap<u32, Vec<u8>>)>,
    /// How many uploads have begun.
    pub begun: usize,
    /// It was made with Object Lock and a default retention.
    pub locked: bool,
    /// What its key may not do: methods.
    pub forbidden: Vec<&'static str>,
    /// It keeps versions.
    pub versions: bool,
    /// So many requests with a body are answered "slow down" first.
    pub busy: usize,
    /// It hangs up on who sends parts.
    pub mute: bool,
    /// Whose completion is carried out, and its answer lost.
    pub loses_answers: bool,
}

/// The server.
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
    /// It ends with the test's process.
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

// Who hangs up is missed by nobody.
fn serve(stream: TcpStream, bucket: &Mutex<Bucket>) -> Option<()> {
    let mut reader = BufReader::new(stream.try_clone().ok()?);
    let mut request = read(&mut reader)?;
    if request.method == "CONNECT" {
        (&stream).write_all(b"HTTP/1.1 200 OK\r\n\r\n").ok()?;
        request = read(&mut reader)?;
    }
    let (status, headers, body) = answer(&request, &mut bucket.lock().unwrap())?;
    let length = match request.method.as_str() {
        "HEAD" => String::new(),
        _ => format!("Content-Length: {}\r\n", body.len()),
    };
    let head = format!("HTTP/1.1 {status}\r\nConnection: close\r\n{length}{headers}\r\n{body}");
    (&stream).write_all(head.as_bytes()).ok()
}

fn read(reader: &mut impl BufRead) -> Option<Request> {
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

type Answer = (&'static str, String, String);

fn refusal(status: &'static str, code: &str, why: &str) -> Option<Answer> {
    let body = format!("<Error><Code>{code}</Code><Message>{why}</Message></Error>");
    Some((status, String::new(), body))
}

/// None where nobody is to hear one.
fn answer(request: &Request, bucket: &mut Bucket) -> Option<Answer> {
    let Request {
        method,
        key,
        query,
        headers,
        body,
    } = request;
    let header = |name: &str| headers.get(name).map_or("", String::as_str);
    let fine = |headers: &str, body: String| Some(("200 OK", headers.to_owned(), body));
    // What a client signs is the host without a port that goes without saying.
    if [":80", ":443"]
        .iter()
        .any(|port| header("host").ends_with(port))
    {
        return refusal("403 Forbidden", "SignatureDoesNotMatch", "of another host");
    }
    if bucket.forbidden.contains(&method.as_str()) {
        return refusal("403 Forbidden", "AccessDenied", "Access Denied");
    }
    if method == "PUT" {
        if bucket.busy > 0 {
            bucket.busy -= 1;
            return refusal(
                "503 Slow Down",
                "SlowDown",
                "Please reduce your request rate.",
            );
        }
        let told = header("content-md5");
        if bucket.locked && told.is_empty() {
            let why = "Content-MD5 OR x-amz-checksum- HTTP header is required with Object Lock parameters";
            return refusal("400 Bad Request", "InvalidRequest", why);
        }
        if !told.is_empty() {
            if BASE64.encode(&Md5::digest(body)) != told {
                return refusal("400 Bad Request", "BadDigest", "of another body");
            }
            if !header("authorization").contains("SignedHeaders=content-md5;") {
                return refusal("403 Forbidden", "AccessDenied", "a header is not signed");
            }
        }
    }
    let upload = query.get("uploadId");
    match (method.as_str(), upload) {
        ("PUT", Some(upload)) => {
            if bucket.mute {
                return None;
            }
            let part = query.get("partNumber")?.parse().ok()?;
            let (_, parts) = bucket.uploads.get_mut(upload)?;
            parts.insert(part, body.clone());
            fine("ETag: \"part\"\r\n", String::new())
        }
        ("PUT", None) => {
            bucket.objects.insert(key.clone(), body.clone());
            let version = if bucket.versions {
                "x-amz-version-id: 7\r\n"
            } else {
                ""
            };
            fine(&format!("ETag: \"whole\"\r\n{version}"), String::new())
        }
        ("POST", None) => {
            bucket.begun += 1;
            let id = format!("upload-{}", bucket.begun);
            bucket
                .uploads
                .insert(id.clone(), (key.clone(), BTreeMap::new()));
            let body = format!(
                "<InitiateMultipartUploadResult><UploadId>{id}</UploadId></InitiateMultipartUploadResult>"
            );
            fine("", body)
        }
        ("POST", Some(upload)) => {
            let Some((key, parts)) = bucket.uploads.remove(upload) else {
                return refusal("404 Not Found", "NoSuchUpload", "there is none");
            };
            let whole = parts.into_values().flatten().collect();
            bucket.objects.insert(key, whole);
            if bucket.loses_answers {
                return None;
            }
            let body =
                "<CompleteMultipartUploadResult><ETag>whole</ETag></CompleteMultipartUploadResult>";
            fine("", body.to_owned())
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
                fine(&facts, String::new())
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
            fine("", format!("<Result>{body}</Result>"))
        }
        _ => refusal("405 Method Not Allowed", "MethodNotAllowed", method),
    }
}
