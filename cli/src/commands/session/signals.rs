//! Implements `rekindle session signal`, `request` and `query`, which send a value to an app session or read one that it has published.

use anyhow::{Result, ensure};
use rekindle_console::sessions::views;
use rekindle_console::terminal::output::{Output, shown};
use rekindle_proto::v1;
use rekindle_rpc::Client;

use crate::args::apps::Request;
use crate::commands::inputs::read_payload;
use crate::commands::text;

/// How long a query waits for the first value of a busy session.
const QUERY_WAIT_MS: u64 = 5_000;

/// Sends a signal and returns whether it was buffered. A signal for a named role uses the older RPC, which every release supports.
pub(crate) async fn send(client: &Client, request: v1::AppSendRequest) -> Result<bool> {
    if request.role.is_empty() {
        return Ok(client.send_to_app_session(request).await?.buffered);
    }
    let v1::AppSendRequest { request_id, id, role, name: label, payload, question, .. } = request;
    let request = v1::AppSignalRequest { request_id, id, role, label, payload, question };
    Ok(client.signal_app_session(request).await?.buffered)
}

pub(crate) async fn request(client: &Client, args: &Request, output: &Output) -> Result<()> {
    let request = v1::AppSendRequest {
        id: args.session.clone(),
        name: args.name.clone(),
        payload: read_payload("the payload", args.payload.as_deref())?,
        role: args.role.clone().unwrap_or_default(),
        idempotency_key: args.idempotency_key.clone().unwrap_or_default(),
        ..Default::default()
    };
    let reply = client.ask_app_session(request).await?;
    output.value(&views::reply(&reply), |_| text::value(Some(&reply)))
}

pub(crate) async fn query(client: &Client, id: &str, role: Option<&str>, output: &Output) -> Result<()> {
    let role = role.unwrap_or_default().to_owned();
    let reply =
        client.query_app_session(v1::AppQueryRequest { id: id.to_owned(), role, wait_ms: QUERY_WAIT_MS }).await?;
    ensure!(
        reply.value.is_some(),
        "{} has published nothing\nhint: a role publishes a value with `ctx.publish`",
        shown(&reply.role)
    );
    output.value(&views::query(&reply), |_| text::value(reply.value.as_ref()))
}
