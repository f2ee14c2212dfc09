//! Turns a proxy's error page into a gRPC status. tonic would report it as a malformed message, which a client retries.

use std::task::{Context, Poll};

use futures::TryFutureExt;
use futures::future::MapOk;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response, StatusCode};
use tonic::transport::channel::{Channel, ResponseFuture};
use tonic::{Code, Status};

#[derive(Clone, Debug)]
pub(crate) struct Proxied(pub(crate) Channel);

impl Service<Request<Body>> for Proxied {
    type Response = Response<Body>;
    type Error = tonic::transport::Error;
    type Future = MapOk<ResponseFuture, fn(Response<Body>) -> Response<Body>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        self.0.call(request).map_ok(translate as fn(_) -> _)
    }
}

fn translate(response: Response<Body>) -> Response<Body> {
    let code = match response.status() {
        status if status == StatusCode::OK || response.headers().contains_key("grpc-status") => return response,
        StatusCode::UNAUTHORIZED => Code::Unauthenticated,
        StatusCode::FORBIDDEN => Code::PermissionDenied,
        StatusCode::NOT_FOUND => Code::Unimplemented,
        StatusCode::PAYLOAD_TOO_LARGE => Code::OutOfRange,
        _ => Code::Unavailable,
    };
    Status::new(code, format!("a proxy or another server answered with HTTP status {}", response.status())).into_http()
}
