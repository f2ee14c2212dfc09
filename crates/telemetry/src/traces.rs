//! Exports a trace for each recovery to an OpenTelemetry collector (OTLP over HTTP, in its JSON encoding).
//!
//! A recovery can outlive the node that opened it, so no process can hold its spans open. When the recovery completes, the current leader
//! builds the spans from the timestamps in the log.
//!
//! Invariants
//! * trace and span ids are derived from the recovery, so exporting it twice yields the same trace;
//! * a slow or unreachable collector blocks nothing, and an outage causes only one warning until it ends.

mod exporter;

use std::pin::pin;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::{Stream, StreamExt};
use rekindle_node::{NodeId, Recovered};
use rekindle_proto::v1;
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
    let mut traces = pin!(sampled.map(|recovered| spans(&recovered, SystemTime::now())).ready_chunks(BATCH_SIZE));
    let mut is_away = false;
    while let Some(some) = traces.next().await {
        let scope = json!({ "scope": { "name": "rekindle" }, "spans": some.concat() });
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

/// A root span for the recovery, and a child span for each of its three phases.
fn spans(recovered: &Recovered, now: SystemTime) -> Vec<Value> {
    let Recovered { session, generation, started_at_ms, age, protocol, recovery } = recovered;
    let start = now.duration_since(UNIX_EPOCH).unwrap_or_default().saturating_sub(*age);
    let at = |ms: u64| (start + Duration::from_millis(ms)).as_nanos().to_string();
    let id = |of: &str, digits: usize| {
        let name = format!("{session}/{generation}/{started_at_ms}/{}/{of}", recovery.number);
        blake3::hash(name.as_bytes()).to_hex()[..digits].to_owned()
    };
    let span = |name: &str, (from, to): (u64, u64), attributes: Value| {
        json!({
            "traceId": id("", 32), "spanId": id(name, 16), "name": name, "kind": SPAN_KIND_INTERNAL,
            "startTimeUnixNano": at(from), "endTimeUnixNano": at(to), "attributes": attributes,
        })
    };
    let phase = |name: &str, times, node: u64, events: Vec<Value>| {
        let mut span = span(name, times, json!([number("rekindle.node", node)]));
        (span["parentSpanId"], span["events"]) = (id("recovery", 16).into(), events.into());
        span
    };
    let (detected, opened) = (recovery.detected_ms(), recovery.opened_ms());
    let (decided, resumed) = (recovery.decided_ms(), recovery.resumed_ms());
    let event = |name: &str, ms: u64, role: &str, why: &str| {
        let attributes = [text("rekindle.role", role), text("rekindle.reason", why)];
        json!({ "name": name, "timeUnixNano": at(ms), "attributes": attributes })
    };
    let failed = |failed: &v1::FailedRole| event("failed", detected, &failed.role, &failed.cause);
    let fate = |line: &v1::RoleLine| {
        event(if line.restarted { "restarted" } else { "spared" }, decided, &line.role, &line.because)
    };
    let restarted = recovery.line.iter().filter(|line| line.restarted).count();
    let about = json!([
        text("rekindle.session", session),
        text("rekindle.protocol", protocol),
        number("rekindle.generation", *generation),
        number("rekindle.recovery", recovery.number.into()),
        number("rekindle.roles.restarted", restarted as u64),
        number("rekindle.roles.spared", (recovery.line.len() - restarted) as u64),
        number("rekindle.events.undone", recovery.line.iter().map(|line| line.undone).sum()),
    ]);
    vec![
        span("recovery", (detected, resumed), about),
        phase("detect", (detected, opened), recovery.opened_by, recovery.failed.iter().map(failed).collect()),
        phase("decide", (opened, decided), recovery.decided_by, recovery.line.iter().map(fate).collect()),
        phase("restore", (decided, resumed), recovery.resumed_by, Vec::new()),
    ]
}

fn text(key: &str, value: &str) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}

/// An integer attribute. OTLP's JSON encoding writes 64-bit integers as strings.
fn number(key: &str, value: u64) -> Value {
    json!({ "key": key, "value": { "intValue": value.to_string() } })
}
