//! A minimal API server client. It sends plain HTTP to a Unix socket, where `kubectl proxy` handles
//! TLS and authentication with the kubelet's kubeconfig.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};

use crate::clock;

const SOCKET: &str = "/run/kubelet.sock";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A `kubectl proxy` process for one kubeconfig. It must be replaced when the kubeconfig changes.
pub(crate) struct KubectlProxy {
    proxy: Child,
    kubeconfig: String,
}

impl KubectlProxy {
    pub(crate) fn start(path: &str, kubeconfig: &str) -> anyhow::Result<Self> {
        let _ = std::fs::remove_file(SOCKET);
        let mut command = Command::from(clock::command("kubectl"));
        command
            .args(["proxy", "--kubeconfig", path, "--unix-socket", SOCKET])
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin")
            .env("HOME", "/tmp")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true);
        let proxy = command.spawn().context("start kubectl proxy")?;
        clock::resume(proxy.id())?;
        let kubeconfig = kubeconfig.to_owned();
        Ok(Self { proxy, kubeconfig })
    }

    pub(crate) fn is_running_with(&mut self, kubeconfig: &str) -> bool {
        self.kubeconfig == kubeconfig && matches!(self.proxy.try_wait(), Ok(None))
    }

    pub(crate) fn is_listening(&self) -> bool {
        Path::new(SOCKET).exists()
    }

    /// Sends a request and returns the status code and JSON body. `kind` is the request's media
    /// type without `application/`.
    pub(crate) async fn request(
        &self,
        method: &str,
        path: &str,
        kind: &str,
        body: &Value,
    ) -> anyhow::Result<(u16, Value)> {
        let body = match body {
            Value::Null => String::new(),
            body => body.to_string(),
        };
        let length = body.len();
        let exchange = async {
            let mut stream = UnixStream::connect(SOCKET).await?;
            let head = format!(
                "{method} {path} HTTP/1.0\r\nHost: localhost\r\nAccept: application/json\r\n\
                 Content-Type: application/{kind}\r\nContent-Length: {length}\r\n\r\n{body}"
            );
            stream.write_all(head.as_bytes()).await?;
            let mut response = Vec::new();
            stream.read_to_end(&mut response).await?;
            Ok::<_, std::io::Error>(response)
        };
        let response = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        let response = response.context("the request timed out")??;
        let response = String::from_utf8_lossy(&response);
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
        let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
        let code: u16 = code.context("the response has no HTTP status code")?;
        Ok((code, serde_json::from_str(body).unwrap_or(Value::Null)))
    }

    /// Like [`Self::request`], but fails unless the request succeeded.
    pub(crate) async fn request_ok(
        &self,
        method: &str,
        path: &str,
        kind: &str,
        body: &Value,
    ) -> anyhow::Result<()> {
        let (code, response) = self.request(method, path, kind, body).await?;
        ensure!(code < 300, "{method} {path}: {code} {response}");
        Ok(())
    }
}
