//! An app, and the sessions of it that tests use as writes. Without an agent, a session stays queued.

use std::collections::BTreeSet;

use rekindle_proto::v1;
use rekindle_rpc::{Client, ClientError};

const PING: &str =
    "module Ping;\nglobal protocol Ping(role A, role B) {\n  ping() from A to B;\n  pong() from B to A;\n}\n";

/// An app with this name and protocol.
pub(crate) fn app(name: &str, protocol: &str) -> v1::DeployRequest {
    v1::DeployRequest {
        manifest: format!(r#"{{"name": "{name}", "protocol": "Ping.scr", "command": ["worker"]}}"#),
        sources: [("Ping.scr".to_owned(), protocol.to_owned())].into(),
        directory: "/app".to_owned(),
        ..Default::default()
    }
}

/// An app of two roles.
pub(crate) fn two_roles(name: &str) -> v1::DeployRequest {
    app(name, PING)
}

pub(crate) fn ping() -> v1::DeployRequest {
    two_roles("ping")
}

/// The request that starts a session of [`ping`].
pub(crate) fn session(id: &str) -> v1::AppStartRequest {
    v1::AppStartRequest { app: "ping".to_owned(), id: id.to_owned(), ..Default::default() }
}

/// Like [`session`], with an input of this size. Each repetition of the request is another entry, and changes nothing.
pub(crate) fn large_session(id: &str, bytes: usize) -> v1::AppStartRequest {
    let input = v1::Payload { content_type: "text/plain".to_owned(), data: vec![b'x'; bytes].into() };
    v1::AppStartRequest { input: Some(input), reuse_existing: true, ..session(id) }
}

/// Starts a session of [`ping`], and deploys that app first if the cluster does not have it.
pub(crate) async fn write(client: &Client, id: &str) -> Result<(), ClientError> {
    match client.start_app_session(session(id)).await {
        Err(ClientError::Refused { reason, .. }) if reason == "UNKNOWN_APP" => {
            client.deploy(ping()).await?;
            client.start_app_session(session(id)).await.map(drop)
        }
        started => started.map(drop),
    }
}

pub(crate) fn control_request(id: &str, action: v1::AppAction) -> v1::AppControlRequest {
    v1::AppControlRequest { id: id.to_owned(), action: action.into(), ..Default::default() }
}

pub(crate) async fn control(client: &Client, id: &str, action: v1::AppAction) {
    client.control_app_session(control_request(id, action)).await.expect("the action is accepted");
}

/// The ids of the newest hundred sessions, from a linearizable read.
pub(crate) async fn ids(client: &Client) -> BTreeSet<String> {
    let page = client.list_app_sessions(v1::AppListRequest::default()).await.expect("a list");
    page.sessions.into_iter().map(|session| session.id).collect()
}

/// Whether the client's only node has applied the start of all these sessions. It needs no leader.
pub(crate) async fn has_applied(node: &Client, ids: &[&str]) -> bool {
    for id in ids {
        if node.find_session(id, true).await.is_err() {
            return false;
        }
    }
    true
}
