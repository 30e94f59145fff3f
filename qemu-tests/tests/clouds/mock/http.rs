//! The mocks' HTTP/1.1, with one request per connection.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, bail};
use serde_json::Value;

const IO_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Request {
    pub method: String,
    pub target: String,
    pub body: String,
    headers: BTreeMap<String, String>,
}

impl Request {
    pub fn read(stream: &TcpStream) -> anyhow::Result<Self> {
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        let mut reader = BufReader::new(stream);
        let mut lines = reader.by_ref().lines();
        let first = lines.next().context("the client sent no request")??;
        let [method, target, "HTTP/1.1"] = first.split(' ').collect::<Vec<_>>()[..] else {
            bail!("invalid request line {first:?}");
        };
        let mut headers = BTreeMap::new();
        while let Some(line) = lines.next().transpose()?.filter(|line| !line.is_empty()) {
            let (name, value) = line.split_once(':').context("invalid header")?;
            headers.insert(name.to_lowercase(), value.trim().to_owned());
        }
        let length = headers
            .get("content-length")
            .map_or(Ok(0), |text| text.parse())?;
        Ok(Self {
            method: method.to_owned(),
            target: target.to_owned(),
            body: std::io::read_to_string(reader.take(length))?,
            headers,
        })
    }

    /// `name` must be in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    pub fn path(&self) -> &str {
        self.target.split('?').next().unwrap_or_default()
    }

    pub fn query(&self, name: &str) -> Option<&str> {
        let mut pairs = self.target.split_once('?')?.1.split('&');
        pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    }

    /// Sends the request to another server, and returns that server's response unchanged.
    pub fn forward(&self, mut server: TcpStream) -> anyhow::Result<Response> {
        server.set_read_timeout(Some(IO_TIMEOUT))?;
        write!(server, "{} {} HTTP/1.1\r\n", self.method, self.target)?;
        for (name, value) in self
            .headers
            .iter()
            .filter(|(name, _)| *name != "connection")
        {
            write!(server, "{name}: {value}\r\n")?;
        }
        write!(server, "connection: close\r\n\r\n{}", self.body)?;
        let mut bytes = Vec::new();
        server.read_to_end(&mut bytes)?;
        let status = String::from_utf8_lossy(&bytes)
            .split(' ')
            .nth(1)
            .context("no status line")?
            .parse()?;
        Ok(Response { status, bytes })
    }
}

pub struct Response {
    pub status: u16,
    bytes: Vec<u8>,
}

impl Response {
    /// Each of the extra `headers` ends with CRLF.
    pub fn new(status: u16, headers: &str, body: &[u8]) -> Self {
        let length = body.len();
        let head = format!(
            "HTTP/1.1 {status} Mock\r\n{headers}Content-Length: {length}\r\nConnection: close\r\n\r\n"
        );
        Self {
            status,
            bytes: [head.as_bytes(), body].concat(),
        }
    }

    pub fn ok(body: impl AsRef<[u8]>) -> Self {
        Self::new(200, "", body.as_ref())
    }

    /// Errors have a body, which a client must not mistake for a value.
    pub fn error(status: u16) -> Self {
        Self::new(status, "", b"error")
    }

    pub fn write(&self, mut stream: &TcpStream) -> anyhow::Result<()> {
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        Ok(stream.write_all(&self.bytes)?)
    }
}

/// Returns a string or a number as plain text, and `None` for other values.
pub fn leaf_text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}
