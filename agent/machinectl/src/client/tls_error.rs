//! A stream wrapper that records the first TLS error on a connection.
//!
//! In TLS 1.3 a machine rejects a client certificate only after the client has finished its
//! handshake. Callers then see only a broken pipe, and the reason would otherwise be lost.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The first TLS error on a connection, and whether the peer ever sent data.
#[derive(Debug, Default)]
pub struct ConnectionDiagnostics {
    tls_error: OnceLock<rustls::Error>,
    received_data: OnceLock<()>,
}

impl ConnectionDiagnostics {
    /// Returns the first TLS error on the connection, such as an alert from the machine.
    pub fn tls_error(&self) -> Option<&rustls::Error> {
        self.tls_error.get()
    }

    /// Whether the machine sent any data after the handshake.
    pub fn has_received_data(&self) -> bool {
        self.received_data.get().is_some()
    }

    fn record_error(&self, error: &io::Error) {
        let inner = error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<rustls::Error>());
        if let Some(tls) = inner {
            // Keep only the first error, which is the cause of any later ones.
            let _ = self.tls_error.set(tls.clone());
        }
    }
}

/// A TLS stream that records its errors in a shared [`ConnectionDiagnostics`].
#[derive(Debug)]
pub struct ErrorRecordingStream<S> {
    inner: S,
    diagnostics: Arc<ConnectionDiagnostics>,
}

impl<S> ErrorRecordingStream<S> {
    /// Wraps `inner` so that its TLS errors are recorded in `diagnostics`.
    pub fn new(inner: S, diagnostics: Arc<ConnectionDiagnostics>) -> Self {
        Self { inner, diagnostics }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ErrorRecordingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.inner).poll_read(cx, buf);
        match &polled {
            Poll::Ready(Err(error)) => self.diagnostics.record_error(error),
            Poll::Ready(Ok(())) if buf.filled().len() > before => {
                let _ = self.diagnostics.received_data.set(());
            }
            _ => {}
        }
        polled
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> ErrorRecordingStream<S> {
    /// Tries one read after a failed write, because the TLS alert that explains the failure may
    /// still be unread.
    fn read_pending_alert(&mut self, cx: &mut Context<'_>) {
        let mut buffer = [0_u8; 64];
        let mut buf = ReadBuf::new(&mut buffer);
        if let Poll::Ready(Err(error)) = Pin::new(&mut self.inner).poll_read(cx, &mut buf) {
            self.diagnostics.record_error(&error);
        }
    }

    fn record_write_result<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if let Poll::Ready(Err(error)) = &polled {
            self.diagnostics.record_error(error);
            self.read_pending_alert(cx);
        }
        polled
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ErrorRecordingStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.inner).poll_write(cx, data);
        self.record_write_result(cx, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.inner).poll_flush(cx);
        self.record_write_result(cx, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
