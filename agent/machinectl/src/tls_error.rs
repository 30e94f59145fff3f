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
pub struct Notes {
    tls: OnceLock<rustls::Error>,
    heard: OnceLock<()>,
}

impl Notes {
    /// Returns the first TLS error on the connection, such as an alert from the machine.
    pub fn tls(&self) -> Option<&rustls::Error> {
        self.tls.get()
    }

    /// Whether the machine sent any data after the handshake.
    pub fn heard(&self) -> bool {
        self.heard.get().is_some()
    }

    fn note(&self, error: &io::Error) {
        let inner = error
            .get_ref()
            .and_then(|inner| inner.downcast_ref::<rustls::Error>());
        if let Some(tls) = inner {
            // Keep only the first error, which is the cause of any later ones.
            let _ = self.tls.set(tls.clone());
        }
    }
}

/// A TLS stream that records its errors in a shared [`ConnectionDiagnostics`].
#[derive(Debug)]
pub struct Noted<S> {
    inner: S,
    notes: Arc<Notes>,
}

impl<S> Noted<S> {
    /// Wraps `inner` so that its TLS errors are recorded in `diagnostics`.
    pub fn new(inner: S, notes: Arc<Notes>) -> Self {
        Self { inner, notes }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Noted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let polled = Pin::new(&mut self.inner).poll_read(cx, buf);
        match &polled {
            Poll::Ready(Err(error)) => self.notes.note(error),
            Poll::Ready(Ok(())) if buf.filled().len() > before => {
                let _ = self.notes.heard.set(());
            }
            _ => {}
        }
        polled
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Noted<S> {
    /// Tries one read after a failed write, because the TLS alert that explains the failure may
    /// still be unread.
    fn look_for_alert(&mut self, cx: &mut Context<'_>) {
        let mut space = [0_u8; 64];
        let mut buf = ReadBuf::new(&mut space);
        if let Poll::Ready(Err(error)) = Pin::new(&mut self.inner).poll_read(cx, &mut buf) {
            self.notes.note(&error);
        }
    }

    fn noting<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if let Poll::Ready(Err(error)) = &polled {
            self.notes.note(error);
            self.look_for_alert(cx);
        }
        polled
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Noted<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.inner).poll_write(cx, data);
        self.noting(cx, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.inner).poll_flush(cx);
        self.noting(cx, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
