//! Declares the trait through which the simulation, and clients without a certificate, supply their own way to open connections.

use std::io;
use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt, TryFutureExt};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codegen::http::Uri;
use tower::util::{ServiceFn, service_fn};

/// Makes connections.
pub trait Network: Send + Sync + 'static {
    /// Connects to `host:port`.
    fn connect(&self, endpoint: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>>;
}

/// A bidirectional byte stream.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<IO: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for IO {}

/// A connection attempt, in the form that a channel's connector returns.
pub(super) type Connecting<IO> = BoxFuture<'static, io::Result<TokioIo<IO>>>;

pub(super) fn connector(network: Arc<dyn Network>) -> ServiceFn<impl Fn(Uri) -> Connecting<Box<dyn ByteStream>>> {
    service_fn(move |uri: Uri| {
        network.connect(uri.authority().map_or("", |authority| authority.as_str())).map_ok(TokioIo::new).boxed()
    })
}
