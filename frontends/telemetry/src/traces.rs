//! Exports a trace for each recovery to an OpenTelemetry collector (OTLP over HTTP, in its JSON encoding).
//!
//! The leader exports it when the log has recorded the recovery. A trace has no cause, because that may quote a value.
//!
//! Invariants
//! * trace and span ids are derived from the recovery, so exporting it twice yields the same trace;
//! * a slow or unreachable collector blocks nothing, and an outage causes only one warning until it ends.

mod exporter;

use std::pin::pin;
use std::time::{SystemTime, UNIX_EPOCH};

use futures::{Stream, StreamExt};
use rekindle_node::{NodeId, Recovered};
use serde_json::{Value, json};

pub use self::exporter::{Exporter, collector};

/// The maximum number of recoveries in one request.
const BATCH_SIZE: usize = 64;
const SPAN_KIND_INTERNAL: u8 = 1;

/// Exports a node's recoveries until the stream ends.
pub async fn export(exporter: Exporter, (cluster, node): (String, NodeId), recoveries: impl Stream<Item = Recovered>) {
    let own = [
        ("service.name", "rekindle".to_owned()),
        ("service.namespace", cluster),
        ("service.instance.id", node.to_string()),
        ("service.version", env!("CARGO_PKG_VERSION").to_owned()),
    ];
    let own = own.into_iter().filter(|(key, _)| !exporter.resource.contains_key(*key));
    let configured = exporter.resource.iter().map(|(key, value)| text(key, value));
    let attributes: Vec<Value> = own.map(|(key, value)| text(key, &value)).chain(configured).collect();
    let resource = json!({ "attributes": attributes });
    let sampled = recoveries.filter(|_| std::future::ready(rand::random_bool(exporter.sample_ratio)));
    let mut traces = pin!(sampled.map(|recovered| span(&recovered, SystemTime::now())).ready_chunks(BATCH_SIZE));
    let mut is_away = false;
    while let Some(some) = traces.next().await {
        let scope = json!({ "scope": { "name": "rekindle" }, "spans": some });
        let body = json!({ "resourceSpans": [{ "resource": resource, "scopeSpans": [scope] }] });
        let sent = exporter.send(&body.to_string()).await;
        match (std::mem::replace(&mut is_away, sent.is_err()), sent) {
            (false, Err(error)) => {
                tracing::warn!(%error, "cannot export traces to the --otlp collector: they are dropped until it accepts them");
            }
            (true, Ok(())) => tracing::warn!("the --otlp collector accepts traces again"),
            (false, Ok(())) | (true, Err(_)) => {}
        }
    }
}

/// The only span of a recovery's trace. It marks a moment, and has no duration.
fn span(recovered: &Recovered, now: SystemTime) -> Value {
    let Recovered { session, generation, app, role, revision } = recovered;
    let time = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos().to_string();
    let id = blake3::hash(format!("{session}/{generation}/{revision}/{role:?}").as_bytes()).to_hex();
    let mut attributes =
        vec![text("rekindle.session", session), text("rekindle.app", app), number("rekindle.generation", *generation)];
    attributes.extend(role.iter().map(|role| text("rekindle.role", role)));
    json!({
        "traceId": &id[..32], "spanId": &id[32..48], "name": "recovery", "kind": SPAN_KIND_INTERNAL,
        "startTimeUnixNano": time, "endTimeUnixNano": time, "attributes": attributes,
    })
}

fn text(key: &str, value: &str) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

/// An integer attribute. OTLP's JSON encoding writes 64-bit integers as strings.
fn number(key: &str, value: u64) -> Value {
    json!({ "key": key, "value": { "intValue": value.to_string() } })
}
