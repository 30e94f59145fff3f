//! A minimal HTTP/1.1 client over TLS for the API server. It is small so that benchmarks measure
//! the path to the server and not the client.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use data_encoding::BASE64;
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// A TLS connector with the trusted CA and the client certificate, and the expected server name.
#[derive(Clone)]
pub struct Client(TlsConnector, &'static str);

/// An open connection to a server.
pub struct HttpConnection(TlsStream<TcpStream>);

impl Client {
    /// Creates a client with the CA and credentials of a kubeconfig.
    pub fn from_kubeconfig(path: &Path) -> anyhow::Result<Self> {
        let text = std::fs::read_to_string(path);
        let text = text.with_context(|| format!("read {}", path.display()))?;
        let value: Value = serde_saphyr::from_str(&text)?;
        let pem = |at: &str| {
            let word = value.pointer(at).and_then(Value::as_str);
            let word = word.with_context(|| format!("no {at} in {}", path.display()))?;
            let bytes = BASE64.decode(word.trim().as_bytes());
            bytes.with_context(|| format!("{at} in {} is not base64", path.display()))
        };
        Self::new(
            "kubernetes",
            &pem("/clusters/0/cluster/certificate-authority-data")?,
            &pem("/users/0/user/client-certificate-data")?,
            &pem("/users/0/user/client-key-data")?,
        )
    }

    /// Creates a client from a PEM-encoded CA, certificate chain and key. `name` is the expected
    /// server name.
    pub fn new(name: &'static str, ca: &[u8], chain: &[u8], key: &[u8]) -> anyhow::Result<Self> {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(ca) {
            roots.add(certificate?)?;
        }
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
        let provider = Arc::new(aws_lc_rs::default_provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain?, PrivateKeyDer::from_pem_slice(key)?)?;
        // Every connection must perform a full handshake.
        config.resumption = Resumption::disabled();
        Ok(Self(TlsConnector::from(Arc::new(config)), name))
    }

    /// Opens a TLS connection.
    pub async fn connect(&self, to: SocketAddr) -> anyhow::Result<HttpConnection> {
        let stream = TcpStream::connect(to).await.context("connect")?;
        stream.set_nodelay(true)?;
        let name = ServerName::try_from(self.1)?;
        let stream = self.0.connect(name, stream).await.context("TLS")?;
        Ok(HttpConnection(stream))
    }

    /// Sends one GET request on a new connection. Any status other than 200 is an error.
    pub async fn get_once(&self, to: SocketAddr, path: &str) -> anyhow::Result<()> {
        let mut line = self.connect(to).await?;
        let (code, _) = line.get(path).await?;
        ensure!(code == 200, "unexpected HTTP status {code}");
        Ok(())
    }
}

impl HttpConnection {
    /// Sends a GET request and returns the status code and body. The connection can be reused.
    pub async fn get(&mut self, path: &str) -> anyhow::Result<(u16, Vec<u8>)> {
        let head =
            format!("GET {path} HTTP/1.1\r\nHost: kubernetes\r\nAccept: application/json\r\n\r\n");
        self.request(head.as_bytes()).await
    }

    /// Like [`Self::get`], but with any method and a JSON body, which may be empty.
    pub async fn send(
        &mut self,
        method: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<(u16, Vec<u8>)> {
        let length = body.len();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: kubernetes\r\nContent-Type: application/json\r\n\
             Content-Length: {length}\r\n\r\n{body}"
        );
        self.request(head.as_bytes()).await
    }

    /// Streams a response such as a watch, and passes each line to the callback until the callback
    /// returns `false`.
    pub async fn follow(
        &mut self,
        path: &str,
        mut more: impl FnMut(&[u8]) -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        // HTTP/1.0 avoids chunked encoding, which would put chunk sizes inside the events.
        let head = format!("GET {path} HTTP/1.0\r\nHost: kubernetes\r\n\r\n");
        self.0.write_all(head.as_bytes()).await.context("write")?;
        self.0.flush().await.context("write")?;
        let mut bytes = Vec::with_capacity(65_536);
        loop {
            self.read_more(&mut bytes).await?;
            // Each event is one line, and so is each response header.
            while let Some(end) = bytes.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = bytes.drain(..=end).collect();
                if !more(&line)? {
                    return Ok(());
                }
            }
        }
    }

    async fn request(&mut self, message: &[u8]) -> anyhow::Result<(u16, Vec<u8>)> {
        self.0.write_all(message).await.context("write")?;
        self.0.flush().await.context("write")?;
        let mut bytes = Vec::with_capacity(4096);
        let end = loop {
            if let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") {
                break end;
            }
            self.read_more(&mut bytes).await?;
        };
        let mut body = bytes.split_off(end + 4);
        let head = String::from_utf8_lossy(&bytes).to_ascii_lowercase();
        let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
        let code: u16 = code.context("the response has no HTTP status code")?;
        let field = |name: &str| {
            let mut lines = head.lines().filter_map(|line| line.split_once(':'));
            lines
                .find(|(key, _)| *key == name)
                .map(|(_, value)| value.trim().to_owned())
        };
        if let Some(length) = field("content-length") {
            let length: usize = length.parse()?;
            while body.len() < length {
                self.read_more(&mut body).await?;
            }
        } else {
            // The body is chunked and ends with an empty chunk.
            while !body.ends_with(b"\r\n0\r\n\r\n") && body != b"0\r\n\r\n" {
                self.read_more(&mut body).await?;
            }
            body = decode_chunked(&body)?;
        }
        Ok((code, body))
    }

    async fn read_more(&mut self, bytes: &mut Vec<u8>) -> anyhow::Result<()> {
        let read = self.0.read_buf(bytes).await.context("read")?;
        ensure!(read > 0, "the server closed the connection");
        Ok(())
    }
}

/// Decodes a body in chunked transfer encoding.
fn decode_chunked(mut chunks: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut body = Vec::with_capacity(chunks.len());
    loop {
        let end = chunks.windows(2).position(|two| two == b"\r\n");
        let end = end.context("a chunk has no size")?;
        let size = usize::from_str_radix(std::str::from_utf8(&chunks[..end])?, 16)?;
        let chunk = chunks.get(end + 2..end + 2 + size);
        body.extend(chunk.context("a chunk is truncated")?);
        if size == 0 {
            return Ok(body);
        }
        chunks = &chunks[end + 4 + size..];
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn decodes_chunked_body_and_rejects_truncated_chunk() {
        let joined = |chunks: &str| super::decode_chunked(chunks.as_bytes());
        assert_eq!(joined("0\r\n\r\n").unwrap(), b"");
        assert_eq!(
            joined("3\r\na\r\n\r\nA\r\n0123456789\r\n0\r\n\r\n").unwrap(),
            b"a\r\n0123456789"
        );
        assert!(joined("5\r\nab").is_err());
    }
}
