//! Downloads a config from the URL on the kernel command line.
//!
//! The arguments are `machined.config=URL` and `machined.config.sha256=HEX`. The optional
//! `machined.config.pin=HEX` pins the server's public key.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use data_encoding::{BASE64, HEXLOWER_PERMISSIVE};
use http::{Request, StatusCode, Uri, header};
use http_body_util::{BodyExt, Empty, Limited};
use hyper_util::rt::TokioIo;
use machine_pki::{AnyCertificate, Secret};
use rustls::ClientConfig;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::ServerName;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

const ANSWER: Duration = Duration::from_secs(30);

/// The config URL and its verification settings from the kernel command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Asked<'a> {
    url: &'a str,
    /// The expected SHA-256 digest of the config, in hexadecimal.
    digest: &'a str,
    /// The expected digest of the server's public key.
    pin: Option<&'a str>,
}

/// Parses the config URL from the kernel command line. Returns `None` if `machined.config=` is not
/// set.
pub fn asked(cmdline: &str) -> anyhow::Result<Option<Asked<'_>>> {
    let word = |key: &str| {
        let mut words = cmdline.split_whitespace();
        words.find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
    };
    let Some(url) = word("machined.config") else {
        return Ok(None);
    };
    let digest = word("machined.config.sha256").context(
        "machined.config= is set on the kernel command line without machined.config.sha256=, so the config cannot be verified",
    )?;
    let pin = word("machined.config.pin");
    Ok(Some(Asked { url, digest, pin }))
}

/// Downloads the config and verifies its SHA-256 digest.
pub async fn get(Asked { url, digest, pin }: Asked<'_>) -> anyhow::Result<Secret> {
    // Messages name only the host, because the rest of the URL may contain credentials and more
    // people read messages than the config.
    let uri: Uri = url
        .parse()
        .ok()
        .context("machined.config= on the kernel command line is not a valid URL")?;
    let host = uri.host().unwrap_or_default();
    let place = format!("the config URL at {host}");
    let body = tokio::time::timeout(ANSWER, ask(&uri, pin)).await;
    let body =
        body.with_context(|| format!("{place} did not respond within {} s", ANSWER.as_secs()))?;
    let body = body.with_context(|| format!("cannot download from {place}"))?;
    let found = data_encoding::HEXLOWER.encode(&Sha256::digest(&body));
    ensure!(
        found.eq_ignore_ascii_case(digest),
        "the file from {place} has SHA-256 {found}, but the kernel command line specifies {digest}"
    );
    super::decode(body.into())
        .with_context(|| format!("the file from {place} is not UTF-8 or UTF-16 text"))
}

async fn ask(uri: &Uri, pin: Option<&str>) -> anyhow::Result<Bytes> {
    let host = uri.host().context("the URL has no host")?.to_owned();
    // Strip the brackets around an IPv6 address.
    let name = host
        .trim_start_matches('[')
        .trim_end_matches(']')
        .to_owned();
    let tls = match uri.scheme_str() {
        Some("http") => false,
        Some("https") => true,
        _ => bail!("the URL must start with http:// or https://"),
    };
    ensure!(
        tls || pin.is_none(),
        "machined.config.pin= requires an https:// URL"
    );
    let port = uri.port_u16().unwrap_or(if tls { 443 } else { 80 });
    let tcp = TcpStream::connect((name.as_str(), port)).await?;
    if !tls {
        return request(TokioIo::new(tcp), uri).await;
    }
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config(pin)?));
    let stream = connector.connect(ServerName::try_from(name)?, tcp).await?;
    request(TokioIo::new(stream), uri).await
}

async fn request<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: TokioIo<S>,
    uri: &Uri,
) -> anyhow::Result<Bytes> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    tokio::spawn(connection);
    let path = uri.path_and_query().map_or("/", |path| path.as_str());
    let authority = uri.authority().map_or("", |authority| authority.as_str());
    let (user, host) = match authority.rsplit_once('@') {
        Some((user, host)) => (Some(user), host),
        None => (None, authority),
    };
    let mut request = Request::get(path).header(header::HOST, host);
    if let Some(user) = user {
        let user = BASE64.encode(&decoded(user));
        request = request.header(header::AUTHORIZATION, format!("Basic {user}"));
    }
    let request = request.body(Empty::<Bytes>::new())?;
    let answer = sender.send_request(request).await?;
    ensure!(
        answer.status() == StatusCode::OK,
        "the server returned HTTP status {}",
        answer.status()
    );
    let body = Limited::new(answer.into_body(), machined_proto::DOCUMENT_LIMIT);
    let body = body.collect().await;
    Ok(body.map_err(|error| anyhow::anyhow!("{error}"))?.to_bytes())
}

/// Decodes percent escapes such as `%40`.
fn decoded(text: &str) -> Vec<u8> {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let byte = part.get(..2);
        let byte = byte.and_then(|hex| HEXLOWER_PERMISSIVE.decode(hex.as_bytes()).ok());
        match byte {
            Some(byte) => bytes.extend([&byte, &part.as_bytes()[2..]].concat()),
            None => bytes.extend([b"%", part.as_bytes()].concat()),
        }
    }
    bytes
}

/// Builds a TLS config that accepts any certificate unless `pin` is set.
///
/// The digest authenticates the config, whichever server sends it. TLS keeps the config
/// confidential only with a pinned key: otherwise a man in the middle can present any certificate
/// and relay the traffic.
fn config(pin: Option<&str>) -> anyhow::Result<ClientConfig> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let algorithms = provider.signature_verification_algorithms;
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificate {
            algorithms,
            pin: pin.map(str::to_ascii_lowercase),
        }))
        .with_no_client_auth();
    Ok(config)
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::testing::cluster;

    #[test]
    fn a_url_without_its_digest_is_no_source() {
        assert_eq!(asked("quiet machined.configs=x").unwrap(), None);
        let both = "a machined.config=http://h/x machined.config.sha256=ab b";
        let expected = Asked {
            url: "http://h/x",
            digest: "ab",
            pin: None,
        };
        assert_eq!(asked(both).unwrap(), Some(expected));
        let pinned = format!("{both} machined.config.pin=cd");
        let pin = Some("cd");
        assert_eq!(asked(&pinned).unwrap(), Some(Asked { pin, ..expected }));
        assert!(asked("machined.config=http://h/x").is_err());
    }

    /// Starts an HTTP server that always sends `response`. Returns its address and the last request
    /// that it received.
    async fn serve(answer: &'static str) -> (String, Arc<Mutex<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let heard = Arc::new(Mutex::new(String::new()));
        let said = Arc::clone(&heard);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                answer_once(stream, answer, &said).await;
            }
        });
        (address.to_string(), heard)
    }

    /// Like `serve`, but over TLS with a certificate from an untrusted CA.
    async fn serve_by_tls(answer: &'static str) -> (String, Arc<Mutex<String>>) {
        let own = cluster::cluster().machine("cp1");
        let provider = Arc::new(aws_lc_rs::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(cluster::chain(&own.certificate_pem), cluster::key(&own.key));
        let tls = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let heard = Arc::new(Mutex::new(String::new()));
        let said = Arc::clone(&heard);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                if let Ok(stream) = tls.accept(stream).await {
                    answer_once(stream, answer, &said).await;
                }
            }
        });
        (address.to_string(), heard)
    }

    async fn answer_once(
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        answer: &str,
        said: &Mutex<String>,
    ) {
        let mut bytes = [0; 1024];
        let length = stream.read(&mut bytes).await.unwrap_or(0);
        *said.lock().unwrap() = String::from_utf8_lossy(&bytes[..length]).into_owned();
        let _ = stream.write_all(answer.as_bytes()).await;
    }

    fn of<'a>(url: &'a str, digest: &'a str) -> Asked<'a> {
        let pin = None;
        Asked { url, digest, pin }
    }

    #[tokio::test]
    async fn only_what_has_the_digest_is_taken() {
        let (host, heard) = serve("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ntext").await;
        let url = format!("http://rack:p%40ss@{host}/cp1.yaml?token=geheim");
        let digest = data_encoding::HEXLOWER.encode(&Sha256::digest(b"text"));
        assert_eq!(get(of(&url, &digest)).await.unwrap().expose(), "text");
        let said = heard.lock().unwrap().to_lowercase();
        assert!(said.contains("/cp1.yaml?token=geheim"), "{said}");
        assert!(said.contains(&format!("host: {host}\r\n")), "{said}");
        let login = BASE64.encode(b"rack:p@ss").to_lowercase();
        assert!(
            said.contains(&format!("authorization: basic {login}\r\n")),
            "{said}"
        );

        let nothing = "0".repeat(64);
        let other = format!("{:#}", get(of(&url, &nothing)).await.unwrap_err());
        assert!(other.contains(&digest), "{other}");
        let (gone, _) = serve("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n").await;
        let gone = format!("http://rack:p%40ss@{gone}/cp1.yaml?token=geheim");
        let error = format!("{:#}", get(of(&gone, &digest)).await.unwrap_err());
        assert!(error.contains("404"), "{error}");
        // Errors must not contain the URL's path, token or password.
        for secret in ["geheim", "cp1.yaml", "p%40ss", "p@ss"] {
            assert!(
                !other.contains(secret) && !error.contains(secret),
                "{other}\n{error}"
            );
        }
        for wrong in ["ftp://127.0.0.1/x", "nothing", "http://"] {
            assert!(get(of(wrong, &digest)).await.is_err(), "{wrong}");
        }
    }

    #[tokio::test]
    async fn a_server_with_another_key_than_the_pinned_one_is_asked_for_nothing() {
        let (host, heard) = serve_by_tls("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ntext").await;
        let url = format!("https://{host}/cp1.yaml");
        let digest = data_encoding::HEXLOWER.encode(&Sha256::digest(b"text"));
        let ask = async |pin: &str| {
            let pin = Some(pin);
            get(Asked {
                pin,
                ..of(&url, &digest)
            })
            .await
        };
        let other = format!("{:#}", ask(&"0".repeat(64)).await.unwrap_err());
        assert!(other.contains("machined.config.pin="), "{other}");
        assert_eq!(*heard.lock().unwrap(), "");
        let found = other.split_once("the server's public key has SHA-256 ").unwrap().1;
        let pin = found.split(',').next().unwrap();
        assert_eq!(ask(pin).await.unwrap().expose(), "text");
        let plain = Asked {
            pin: Some(pin),
            ..of("http://127.0.0.1:1/x", "")
        };
        let plain = format!("{:#}", get(plain).await.unwrap_err());
        assert!(plain.contains("requires an https:// URL"), "{plain}");
    }
}
