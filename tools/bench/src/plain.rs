//! The baseline without Rekindle: a request and its response as a plain gRPC call between two local processes, with the same gRPC library.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Instant;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use hdrhistogram::Histogram;
use rekindle_proto::v1::Envelope;
use tokio::task::JoinSet;
use tonic::body::Body;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::{NamedService, UnaryService};
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;

const METHOD: &str = "/rekindle.bench.Echo/Say";

pub(super) struct Timings {
    pub(super) seconds: f64,
    /// Microseconds of each call.
    pub(super) calls: Histogram<u64>,
}

/// Makes `rounds` calls, with `under_way` in flight at a time.
pub(super) async fn measure(rounds: u64, bytes: usize, under_way: u64) -> Result<Timings> {
    let mut server = EchoServer::start()?;
    let channel = server.connect().await?;
    let left = std::sync::Arc::new(AtomicU64::new(rounds));
    let begin = Instant::now();
    let mut callers = JoinSet::new();
    for _ in 0..under_way {
        let (channel, left) = (channel.clone(), std::sync::Arc::clone(&left));
        callers.spawn(async move { ask(channel, &left, Bytes::from(vec![b'x'; bytes])).await });
    }
    let mut calls = histogram()?;
    while let Some(caller) = callers.join_next().await {
        calls.add(caller??)?;
    }
    Ok(Timings { seconds: begin.elapsed().as_secs_f64(), calls })
}

async fn ask(channel: Channel, left: &AtomicU64, payload: Bytes) -> Result<Histogram<u64>> {
    let mut client = tonic::client::Grpc::new(channel);
    let mut calls = histogram()?;
    while left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok() {
        let question = Envelope { payload: payload.clone(), ..Envelope::default() };
        let begin = Instant::now();
        client.ready().await?;
        let codec = ProstCodec::<Envelope, Envelope>::default();
        client.unary(Request::new(question), PathAndQuery::from_static(METHOD), codec).await?;
        calls.record(u64::try_from(begin.elapsed().as_micros())?.max(1))?;
    }
    Ok(calls)
}

fn histogram() -> Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, 60_000_000, 3)?)
}

/// The process that answers the calls.
struct EchoServer(Child);

impl EchoServer {
    fn start() -> Result<Self> {
        let child = Command::new(std::env::current_exe()?)
            .args(["bench", "echo"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start the server process")?;
        Ok(EchoServer(child))
    }

    async fn connect(&mut self) -> Result<Channel> {
        let mut address = String::new();
        BufReader::new(self.0.stdout.take().context("no output")?).read_line(&mut address)?;
        let endpoint = Endpoint::from_shared(format!("http://{}", address.trim()))?;
        Ok(endpoint.tcp_nodelay(true).connect().await?)
    }
}

impl Drop for EchoServer {
    fn drop(&mut self) {
        // Fails only if it has ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Echoes every request until standard input closes. Prints its listening address on standard output.
pub(super) async fn answer() -> Result<ExitCode> {
    let listener = tokio::net::TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await?;
    writeln!(std::io::stdout(), "{}", listener.local_addr()?)?;
    let end = tokio::task::spawn_blocking(|| std::io::copy(&mut std::io::stdin(), &mut std::io::sink()));
    let incoming = tonic::transport::server::TcpIncoming::from(listener).with_nodelay(Some(true));
    let serving = Server::builder().add_service(Echo).serve_with_incoming(incoming);
    tokio::select! {
        served = serving => served?,
        _ = end => {}
    }
    Ok(ExitCode::SUCCESS)
}

#[derive(Clone)]
struct Echo;

impl NamedService for Echo {
    const NAME: &'static str = "rekindle.bench.Echo";
}

impl UnaryService<Envelope> for Echo {
    type Response = Envelope;
    type Future = Ready<Result<Response<Envelope>, Status>>;

    fn call(&mut self, request: Request<Envelope>) -> Self::Future {
        ready(Ok(Response::new(request.into_inner())))
    }
}

impl Service<http::Request<Body>> for Echo {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(async move {
            let codec = ProstCodec::<Envelope, Envelope>::default();
            Ok(tonic::server::Grpc::new(codec).unary(Echo, request).await)
        })
    }
}
