//! Applies a small or a large message size limit depending on the method. Otherwise a client with
//! few permissions could make the agent buffer a config-sized message for each call.

use std::convert::Infallible;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use tonic::body::Body;
use tonic::server::NamedService;
use tower::Service;

/// Routes each call to one of two copies of a service, which have different message size limits.
#[derive(Clone)]
pub struct Limited<S> {
    /// The service with the small limit, used for most methods.
    pub short: S,
    /// The service with the large limit, used for methods that receive configs and files.
    pub long: S,
    /// Whether the method at a request path gets the large limit.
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
