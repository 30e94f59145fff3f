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
use machine_pki::{AnyCertificateVerifier, Secret};
use rustls::ClientConfig;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::ServerName;
use sha2::{Digest, Sha256};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// The config URL and its verification settings from the kernel command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfigUrl<'a> {
    url: &'a str,
    /// The expected SHA-256 digest of the config, in hexadecimal.
    digest: &'a str,
    /// The expected digest of the server's public key.
    pin: Option<&'a str>,
}

/// Parses the config URL from the kernel command line. Returns `None` if `machined.config=` is not
/// set.
pub fn parse_config_url(cmdline: &str) -> anyhow::Result<Option<ConfigUrl<'_>>> {
    let word = |key: &str| {
        let mut words = cmdline.split_whitespace();
        words.find_map(|word| word.strip_prefix(key)?.strip_prefix('='))
    };
    let Some(url) = word("machined.config") else {
        return Ok(None);
    };
    let digest = word("machined.config.sha256").context(
        "machined.config= is set on the kernel command line without machined.config.sha256=, so \
         the config cannot be verified",
    )?;
    let pin = word("machined.config.pin");
    Ok(Some(ConfigUrl { url, digest, pin }))
}

/// Downloads the config and verifies its SHA-256 digest.
pub async fn download_config(
    ConfigUrl { url, digest, pin }: ConfigUrl<'_>,
) -> anyhow::Result<Secret> {
    // Messages name only the host, because the rest of the URL may contain credentials and more
    // people read messages than the config.
    let uri: Uri = url
        .parse()
        .ok()
        .context("machined.config= on the kernel command line is not a valid URL")?;
    let host = uri.host().unwrap_or_default();
    let description = format!("the config URL at {host}");
    let body = tokio::time::timeout(DOWNLOAD_TIMEOUT, http_get(&uri, pin)).await;
    let body = body.with_context(|| {
        format!(
            "the config download from {description} timed out after {} s",
            DOWNLOAD_TIMEOUT.as_secs()
        )
    })?;
    let body = body.with_context(|| format!("cannot download from {description}"))?;
    let actual = data_encoding::HEXLOWER.encode(&Sha256::digest(&body));
    ensure!(
        actual.eq_ignore_ascii_case(digest),
        "the config downloaded from {description} has SHA-256 {actual}, but the kernel command line specifies {digest}"
    );
    super::decode(body.into()).with_context(|| {
        format!("the config downloaded from {description} is not UTF-8 or UTF-16 text")
    })
}

async fn http_get(uri: &Uri, pin: Option<&str>) -> anyhow::Result<Bytes> {
    let host = uri
        .host()
        .context("the URL in machined.config= has no host")?
        .to_owned();
    // Strip the brackets around an IPv6 address.
    let name = host
        .trim_start_matches('[')
        .trim_end_matches(']')
        .to_owned();
    let tls = match uri.scheme_str() {
        Some("http") => false,
        Some("https") => true,
        _ => bail!("the URL in machined.config= must start with http:// or https://"),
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
    let connector = tokio_rustls::TlsConnector::from(Arc::new(tls_config(pin)?));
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
        let user = BASE64.encode(&percent_decode(user));
        request = request.header(header::AUTHORIZATION, format!("Basic {user}"));
    }
    let request = request.body(Empty::<Bytes>::new())?;
    let response = sender.send_request(request).await?;
    ensure!(
        response.status() == StatusCode::OK,
        "the server of the machined.config= URL returned HTTP status {}",
        response.status()
    );
    let body = Limited::new(response.into_body(), machined_proto::DOCUMENT_LIMIT);
    let body = body.collect().await;
    Ok(body.map_err(|error| anyhow::anyhow!("{error}"))?.to_bytes())
}

/// Decodes percent escapes such as `%40`.
fn percent_decode(text: &str) -> Vec<u8> {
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
fn tls_config(pin: Option<&str>) -> anyhow::Result<ClientConfig> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let algorithms = provider.signature_verification_algorithms;
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyCertificateVerifier {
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
    fn config_url_on_kernel_command_line_requires_a_sha256() {
        assert_eq!(parse_config_url("quiet machined.configs=x").unwrap(), None);
        let both = "a machined.config=http://h/x machined.config.sha256=ab b";
        let expected = ConfigUrl {
            url: "http://h/x",
            digest: "ab",
            pin: None,
        };
        assert_eq!(parse_config_url(both).unwrap(), Some(expected));
        let pinned = format!("{both} machined.config.pin=cd");
        let pin = Some("cd");
        assert_eq!(
            parse_config_url(&pinned).unwrap(),
            Some(ConfigUrl { pin, ..expected })
        );
        assert!(parse_config_url("machined.config=http://h/x").is_err());
    }

    /// Starts an HTTP server that always sends `response`. Returns its address and the last request
    /// that it received.
    async fn serve(response: &'static str) -> (String, Arc<Mutex<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let last_request = Arc::new(Mutex::new(String::new()));
        let received = Arc::clone(&last_request);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                respond_once(stream, response, &received).await;
            }
        });
        (address.to_string(), last_request)
    }

    /// Like `serve`, but over TLS with a certificate from an untrusted CA.
    async fn serve_tls(response: &'static str) -> (String, Arc<Mutex<String>>) {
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
        let last_request = Arc::new(Mutex::new(String::new()));
        let received = Arc::clone(&last_request);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                if let Ok(stream) = tls.accept(stream).await {
                    respond_once(stream, response, &received).await;
                }
            }
        });
        (address.to_string(), last_request)
    }

    async fn respond_once(
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        response: &str,
        received: &Mutex<String>,
    ) {
        let mut bytes = [0; 1024];
        let length = stream.read(&mut bytes).await.unwrap_or(0);
        *received.lock().unwrap() = String::from_utf8_lossy(&bytes[..length]).into_owned();
        let _ = stream.write_all(response.as_bytes()).await;
    }

    fn config_url<'a>(url: &'a str, digest: &'a str) -> ConfigUrl<'a> {
        let pin = None;
        ConfigUrl { url, digest, pin }
    }

    #[tokio::test]
    async fn download_verifies_sha256_and_keeps_url_secrets_out_of_errors() {
        let (host, last_request) = serve("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ntext").await;
        let url = format!("http://rack:p%40ss@{host}/cp1.yaml?token=geheim");
        let digest = data_encoding::HEXLOWER.encode(&Sha256::digest(b"text"));
        assert_eq!(
            download_config(config_url(&url, &digest))
                .await
                .unwrap()
                .expose(),
            "text"
        );
        let received = last_request.lock().unwrap().to_lowercase();
        assert!(received.contains("/cp1.yaml?token=geheim"), "{received}");
        assert!(
            received.contains(&format!("host: {host}\r\n")),
            "{received}"
        );
        let login = BASE64.encode(b"rack:p@ss").to_lowercase();
        assert!(
            received.contains(&format!("authorization: basic {login}\r\n")),
            "{received}"
        );

        let wrong_digest = "0".repeat(64);
        let mismatch_error = format!(
            "{:#}",
            download_config(config_url(&url, &wrong_digest))
                .await
                .unwrap_err()
        );
        assert!(mismatch_error.contains(&digest), "{mismatch_error}");
        let (missing, _) = serve("HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n").await;
        let missing = format!("http://rack:p%40ss@{missing}/cp1.yaml?token=geheim");
        let error = format!(
            "{:#}",
            download_config(config_url(&missing, &digest))
                .await
                .unwrap_err()
        );
        assert!(error.contains("404"), "{error}");
        // Errors must not contain the URL's path, token or password.
        for secret in ["geheim", "cp1.yaml", "p%40ss", "p@ss"] {
            assert!(
                !mismatch_error.contains(secret) && !error.contains(secret),
                "{mismatch_error}\n{error}"
            );
        }
        for wrong in ["ftp://127.0.0.1/x", "nothing", "http://"] {
            assert!(
                download_config(config_url(wrong, &digest)).await.is_err(),
                "{wrong}"
            );
        }
    }

    #[tokio::test]
    async fn no_request_is_sent_to_a_server_whose_key_does_not_match_the_pin() {
        let (host, last_request) =
            serve_tls("HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ntext").await;
        let url = format!("https://{host}/cp1.yaml");
        let digest = data_encoding::HEXLOWER.encode(&Sha256::digest(b"text"));
        let fetch_with_pin = async |pin: &str| {
            let pin = Some(pin);
            download_config(ConfigUrl {
                pin,
                ..config_url(&url, &digest)
            })
            .await
        };
        let mismatch_error = format!("{:#}", fetch_with_pin(&"0".repeat(64)).await.unwrap_err());
        assert!(
            mismatch_error.contains("machined.config.pin="),
            "{mismatch_error}"
        );
        assert_eq!(*last_request.lock().unwrap(), "");
        let found = mismatch_error
            .split_once("the server's public key has SHA-256 ")
            .unwrap()
            .1;
        let pin = found.split(',').next().unwrap();
        assert_eq!(fetch_with_pin(pin).await.unwrap().expose(), "text");
        let plain = ConfigUrl {
            pin: Some(pin),
            ..config_url("http://127.0.0.1:1/x", "")
        };
        let plain = format!("{:#}", download_config(plain).await.unwrap_err());
        assert!(plain.contains("requires an https:// URL"), "{plain}");
    }
}
