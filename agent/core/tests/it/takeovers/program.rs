//! The app: for each order, `bank` runs a read-only step, an idempotent one, and an at-most-once charge with a lookup.

use rekindle_wire::frames::{FromWorker, ToWorker};
use serde_json::{Value, json};

pub(super) const PROTOCOL: &str = "global protocol Orders(role shop, role bank) {
  order() from shop to bank;
  paid() from bank to shop;
}";
pub(super) const LIMIT: &str = "provider";
/// The requests of the three steps.
pub(super) const READ: u64 = 2;
pub(super) const QUOTE: u64 = 3;
pub(super) const CHARGE: u64 = 4;

pub(super) fn frame(header: Value) -> FromWorker {
    serde_json::from_value(header).expect("a frame")
}

#[derive(Default)]
pub(super) struct Instance {
    pub(super) session: String,
    seen: u64,
}

impl Instance {
    /// The frames with which the role reacts.
    pub(super) fn take(&mut self, header: &ToWorker, is_limited: bool) -> Vec<FromWorker> {
        self.seen += 1;
        let idle = json!({"type": "idle", "seen": self.seen});
        let receive = json!({"type": "receive", "request": 1});
        let done = json!({"type": "done"});
        let send = |to, label| json!({"type": "send", "to": to, "label": label});
        let headers = match header {
            ToWorker::Start { session, role, .. } => {
                self.session.clone_from(session);
                if role == "shop" { vec![send("bank", "order"), receive, idle] } else { vec![receive, idle] }
            }
            ToWorker::Message { label, .. } if label == "paid" => vec![done],
            ToWorker::Message { .. } => vec![step(READ, is_limited), idle],
            ToWorker::Result { request: CHARGE, .. } => vec![send("shop", "paid"), done],
            ToWorker::Result { request, .. } => vec![step(request + 1, is_limited), idle],
            ToWorker::Cancel { .. } => vec![json!({"type": "cancelled"}), done],
            _ => vec![idle],
        };
        headers.into_iter().map(frame).collect()
    }
}

fn step(request: u64, is_limited: bool) -> Value {
    let name = match request {
        READ => "read",
        QUOTE => "quote",
        _ => "charge",
    };
    let is_charge = request == CHARGE;
    json!({
        "type": "step", "request": request, "key": format!("0/{name}/1"), "name": name, "attempt": 1, "begin": is_charge,
        "call": {"digest": name, "request": name, "idempotent": !is_charge, "readonly": request == READ},
        "limit": (is_limited && is_charge).then(|| json!({"name": LIMIT})),
    })
}
