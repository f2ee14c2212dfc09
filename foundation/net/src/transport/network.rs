//! A pluggable network, for the simulation.

use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::codegen::Service;
use tonic::codegen::http::Uri;

/// Makes connections.
pub trait Network: Send + Sync + 'static {
    /// Connects to `host:port`.
    fn connect(&self, endpoint: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>>;
}

/// A bidirectional byte stream.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<IO: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for IO {}

#[derive(Clone)]
pub(super) struct NetworkConnector(pub(super) Arc<dyn Network>);

impl Service<Uri> for NetworkConnector {
    type Response = TokioIo<Box<dyn ByteStream>>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let line = self.0.connect(uri.authority().map_or("", |authority| authority.as_str()));
        Box::pin(async move { line.await.map(TokioIo::new) })
    }
}
