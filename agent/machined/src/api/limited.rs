//! A service whose methods take long messages or short ones: who may call little must not make the machine hold a document's worth of
//! memory for each call.

use std::convert::Infallible;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

/// The same service twice, with two limits.
#[derive(Clone)]
pub struct Limited<S> {
    /// For most methods.
    pub short: S,
    /// For those that are sent documents and files.
    pub long: S,
    /// Whether the method at a path is one of those.
    pub is_long: fn(&str) -> bool,
}

impl<S: NamedService> NamedService for Limited<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for Limited<S>
where
    S: Service<
            http::Request<Body>,
            Response = http::Response<Body>,
            Error = Infallible,
            Future = BoxFuture<'static, Result<http::Response<Body>, Infallible>>,
        >,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = S::Future;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        if (self.is_long)(request.uri().path()) {
            self.long.call(request)
        } else {
            self.short.call(request)
        }
    }
}
