//! The HTTP endpoints for Prometheus and container orchestrators: `/metrics`, `/livez` and `/readyz`.
//!
//! They are read-only, and do not require the cluster secret.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use anyhow::Result;
use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use rekindle_console::terminal::stderr_log;
use rekindle_net::pki::certificate::not_after;
use rekindle_net::transport::Transport;
use rekindle_node::Observer;
use rekindle_web::connection_limit::LimitedListener;

/// The version of the text format that Prometheus reads.
const CONTENT_TYPE_OPENMETRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// The last line of an `OpenMetrics` exposition.
const EOF_MARKER: &str = "# EOF\n";

/// A process that exposes metrics and readiness.
pub trait Monitored: Send + Sync + 'static {
    /// Its metrics, in the text format of Prometheus.
    fn metrics(&self) -> String;

    /// Whether the process is ready to serve; the error gives the reason if it is not.
    fn ready(&self) -> Result<(), String>;
}

impl Monitored for Observer {
    fn metrics(&self) -> String {
        Observer::metrics(self)
    }

    fn ready(&self) -> Result<(), String> {
        Observer::ready(self)
    }
}

/// Binds the address up front, so that a port that is in use fails the start.
pub fn listen(address: Option<SocketAddr>) -> Result<Option<TcpListener>> {
    let Some(address) = address else { return Ok(None) };
    let listener = rekindle_net::server::bind(address, " for --metrics")?;
    listener.set_nonblocking(true)?;
    Ok(Some(listener))
}

/// Serves the endpoints in a background task, for the lifetime of the process.
pub fn serve(listener: Option<TcpListener>, observed: impl Monitored, transport: Transport) -> Result<()> {
    let Some(listener) = listener else { return Ok(()) };
    let door = LimitedListener::new(listener)?;
    let observed: Arc<dyn Monitored> = Arc::new(observed);
    let scrape = move |State(observed): State<Arc<dyn Monitored>>| std::future::ready(metrics(&*observed, &transport));
    let routes = Router::new()
        .route("/metrics", get(scrape))
        .route("/livez", get(|| async { "it runs\n" }))
        .route("/readyz", get(ready))
        .with_state(observed);
    tokio::spawn(async move {
        if let Err(error) = axum::serve(door, routes).await {
            tracing::warn!(%error, "the metrics server has stopped");
        }
    });
    Ok(())
}

fn metrics(observed: &dyn Monitored, transport: &Transport) -> impl IntoResponse + use<> {
    let mut text = observed.metrics();
    text.truncate(text.trim_end_matches(EOF_MARKER).len());
    text.push_str(&certificate_expiry(transport));
    text.push_str("# HELP rekindle_log_lines_dropped Log lines dropped because standard error was not read in time.\n");
    text.push_str("# TYPE rekindle_log_lines_dropped counter\n");
    text.push_str(&format!("rekindle_log_lines_dropped_total {}\n{EOF_MARKER}", stderr_log::dropped()));
    ([(header::CONTENT_TYPE, CONTENT_TYPE_OPENMETRICS)], text)
}

fn certificate_expiry(transport: &Transport) -> String {
    const NAME: &str = "rekindle_certificate_expiry_timestamp_seconds";
    let Some(certificates) = transport.certificates() else { return String::new() };
    let samples = [("own", &certificates.chain), ("ca", &certificates.authorities)].map(|(kind, all)| {
        let first = all.iter().filter_map(|certificate| not_after(certificate)).min();
        first.map_or_default(|seconds| format!("{NAME}{{certificate=\"{kind}\"}} {seconds}\n"))
    });
    format!("# HELP {NAME} When the first certificate in use expires.\n# TYPE {NAME} gauge\n{}", samples.concat())
}

async fn ready(State(observed): State<Arc<dyn Monitored>>) -> impl IntoResponse {
    match observed.ready() {
        Ok(()) => (StatusCode::OK, "it serves\n".to_owned()),
        Err(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
    }
}
