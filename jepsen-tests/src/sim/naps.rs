//! Model workers that sleep and read their clocks, for the checks of [`timekeeping`](super::timekeeping).

use serde_json::{Value, json};

use super::machine::wall_clock_ms;

const JSON: &str = "application/json";

/// An instance of `sleeper` or of `witness`.
#[derive(Default)]
pub(super) struct Nap {
    seen: u64,
    /// The logical clock after the timer.
    woke: Value,
}

impl Nap {
    pub(super) fn is_started_by(header: &Value) -> bool {
        header["role"] == "sleeper" || header["role"] == "witness"
    }

    /// Handles a frame, and returns the headers and bodies that the worker writes in response.
    pub(super) fn take(&mut self, header: &Value, body: &Value) -> Vec<(Value, Value)> {
        self.seen += 1;
        let bare = |header: Value| (header, Value::Null);
        let done = json!({"type": "done", "compensations": false, "content_type": JSON});
        let request = match header["type"].as_str().unwrap_or_default() {
            "start" if header["role"] == "witness" => bare(json!({"type": "receive", "request": 1})),
            "start" => bare(json!({"type": "sleep", "request": 1, "key": "nap", "ms": body["ms"], "at": body["at"]})),
            "fired" => {
                self.woke = header["now"].clone();
                bare(json!({"type": "step", "request": 2, "key": "t", "name": "time", "attempt": 1, "begin": false}))
            }
            "run" => {
                let complete = json!({"type": "complete", "request": 2, "outcome": "ok", "content_type": JSON});
                (complete, json!(wall_clock_ms()))
            }
            "result" => {
                let send = bare(json!({"type": "send", "to": "witness", "label": "awake"}));
                return vec![send, (done, json!([self.woke, body, header["now"]]))];
            }
            "message" => return vec![(done, json!([]))],
            "abort" => return vec![bare(json!({"type": "aborted"}))],
            _ => return Vec::new(),
        };
        vec![request, bare(json!({"type": "idle", "seen": self.seen}))]
    }
}
