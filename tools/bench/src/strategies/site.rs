//! The web server for the crawler workload. It serves each page after the delay in its path, in milliseconds.

use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use anyhow::{Context, Result};
use axum::Router;
use axum::extract::Path;
use axum::routing::get;
use tokio::runtime::{Builder, Runtime};

use super::part;

/// Serves on loopback, on a thread of its own, until it is dropped.
pub(super) struct WebServer {
    pub(super) port: u16,
    _runtime: Runtime,
}

impl WebServer {
    pub(super) fn start() -> Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let listener =
            TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("cannot bind a port for the crawler's HTTP server")?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        let listener = runtime.block_on(async { tokio::net::TcpListener::from_std(listener) })?;
        runtime.spawn(axum::serve(listener, Router::new().route("/{ms}", get(page))).into_future());
        Ok(WebServer { port, _runtime: runtime })
    }
}

async fn page(Path(ms): Path<u64>) -> String {
    // The timers of the runtime are up to a millisecond late, which is a tenth of a unit.
    drop(tokio::task::spawn_blocking(move || std::thread::sleep(Duration::from_millis(ms))).await);
    part::page()
}
