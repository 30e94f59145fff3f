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
pub struct MessageSizeLimitRouter<S> {
    /// The service with the small limit, used for most methods.
    pub small: S,
    /// The service with the large limit, used for methods that receive configs and files.
    pub large: S,
    /// Whether the method at a request path gets the large limit.
    pub needs_large_limit: fn(&str) -> bool,
}

impl<S: NamedService> NamedService for MessageSizeLimitRouter<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<http::Request<Body>> for MessageSizeLimitRouter<S>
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
        if (self.needs_large_limit)(request.uri().path()) {
            self.large.call(request)
        } else {
            self.small.call(request)
        }
    }
}
