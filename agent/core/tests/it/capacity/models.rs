//! The apps that the workers run: the orders of the main simulation, and batches of concurrent steps.

use std::collections::VecDeque;

use bytes::Bytes;
use rekindle_model::revision::RevisionSpec;
use rekindle_wire::frames::{FromWorker, ToWorker};
use serde_json::{Value, json};

use super::fleet::Model;
use crate::worker::{Instance, Outside};
use crate::world;

impl Model for Instance {
    fn read(&mut self, header: ToWorker, body: &[u8], outside: &mut Outside) {
        if !self.gone || matches!(header, ToWorker::Abort { .. }) {
            self.take(header, body, outside);
        }
    }

    fn frames(&mut self) -> VecDeque<(FromWorker, Bytes)> {
        self.idle();
        std::mem::take(&mut self.out)
    }
}

/// The session `NAME-N` requests N steps at once, whose starts are recorded.
#[derive(Default)]
pub(super) struct Batch {
    pending: u64,
    seen: u64,
    out: Vec<Value>,
}

impl Batch {
    pub(super) fn spec() -> RevisionSpec {
        let protocol = "global protocol Batch(role clerk, role reader) { done() from clerk to reader; }";
        world::spec_of(protocol, &[], &["reader"])
    }
}

impl Model for Batch {
    fn read(&mut self, header: ToWorker, _body: &[u8], _outside: &mut Outside) {
        self.seen += 1;
        match header {
            ToWorker::Start { session, .. } => {
                self.pending = session.rsplit('-').next().and_then(|it| it.parse().ok()).expect("a number of steps");
                self.out.extend((1..=self.pending).map(|request| {
                    let key = format!("work{request}/1");
                    json!({"type": "step", "request": request, "key": key, "name": "work", "attempt": 1, "begin": true})
                }));
            }
            ToWorker::Run { request, .. } => {
                self.out.push(json!({"type": "complete", "request": request, "outcome": "ok"}));
            }
            ToWorker::Result { .. } => {
                self.pending -= 1;
                if self.pending == 0 {
                    self.out.push(json!({"type": "send", "to": "reader", "label": "done"}));
                    self.out.push(json!({"type": "done"}));
                }
            }
            ToWorker::Abort { .. } => {
                self.pending = 0;
                self.out.push(json!({"type": "aborted"}));
            }
            _ => {}
        }
    }

    fn frames(&mut self) -> VecDeque<(FromWorker, Bytes)> {
        let idle = (self.pending > 0).then(|| json!({"type": "idle", "seen": self.seen}));
        let parse = |header| (serde_json::from_value(header).expect("a header"), Bytes::new());
        self.out.drain(..).chain(idle).map(parse).collect()
    }
}
