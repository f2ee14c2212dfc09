//! The client behind a proxy that answers with error pages.

use std::future::ready;
use std::sync::{Arc, Mutex};

use rekindle_sdk::{Client, ErrorKind, Result};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::transport::server::{Server, TcpIncoming};

#[tokio::test]
async fn a_refusal_is_reported_and_an_outage_is_retried() -> Result {
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into())?;
    let client = Client::builder().endpoints(&incoming.local_addr()?.to_string()).build()?;
    let statuses = Arc::new(Mutex::new([503_u16, 403, 413].into_iter()));
    let page = move |_: Request<Body>| {
        let status = statuses.lock().expect("no panic").next().unwrap_or(404);
        ready(Response::builder().status(status).body("<html>an error</html>".to_owned()))
    };
    tokio::spawn(Server::builder().serve_with_incoming(tower::service_fn(page), incoming));
    for (kind, status) in [(ErrorKind::Forbidden, "403"), (ErrorKind::Limit, "413")] {
        let error = client.session("s").cancel("").await.expect_err("it is refused");
        assert!(error.kind() == kind && error.to_string().contains(status), "{error}");
    }
    Ok(())
}
