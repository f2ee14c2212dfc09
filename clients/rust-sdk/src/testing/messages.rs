//! Defines the control frames between a test and the `rekindle` binary. `frontends/local/src/search/messages.rs` explains them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::frames::FromAgent;

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(super) enum Request {
    Deploy { sources: BTreeMap<String, String> },
    Signal { role: Option<String>, name: String, after_ms: u64 },
    Payload { role: String, label: String },
    Search(Box<Options>),
    Polled { states: Vec<State>, refusal: Option<String> },
}

#[derive(Default, Serialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent keys of a frame")]
pub(super) struct Options {
    pub(super) app: &'static str,
    pub(super) session: String,
    pub(super) seed: String,
    pub(super) start_ms: u64,
    pub(super) scheduled_at_ms: Option<u64>,
    pub(super) sizes: BTreeMap<String, u32>,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) patches_off: Option<Vec<String>>,
    pub(super) cancel_after_ms: Option<u64>,
    pub(super) inject: Option<Crash>,
    pub(super) crash: Option<Selection>,
    pub(super) cancel: bool,
    pub(super) max_crashes: usize,
    pub(super) replay: Option<bool>,
    pub(super) outcomes: bool,
    pub(super) strict: bool,
    pub(super) terms: Terms,
    pub(super) play: Vec<String>,
    pub(super) choices: BTreeMap<String, Vec<String>>,
    pub(super) explore: Option<Bounds>,
    pub(super) has_check: bool,
}

#[derive(Serialize)]
pub(super) struct Bounds {
    pub(super) max_runs: usize,
    pub(super) max_rounds: usize,
}

#[derive(Serialize)]
pub(super) struct Crash {
    pub(super) role: String,
    pub(super) event: usize,
    pub(super) others: Vec<String>,
    pub(super) is_failure: bool,
}

#[derive(Serialize)]
pub(super) struct Selection {
    pub(super) role: Option<String>,
    pub(super) event: Option<usize>,
}

#[derive(Serialize)]
pub(super) struct Terms {
    signals: &'static str,
    apps: &'static str,
    cancel_after: &'static str,
    playing: BTreeMap<&'static str, &'static str>,
}

impl Default for Terms {
    fn default() -> Self {
        Terms {
            signals: "it to `Test::send`, or for an external role to `Test::signal`",
            apps: "it to `Test::child_app`",
            cancel_after: "the time of `Test::cancel_after`",
            playing: BTreeMap::from([
                ("role", r#"`.play("{role}")`"#),
                ("payload", r#"`.payload("{role}", "{label}", &value)`"#),
            ]),
        }
    }
}

#[derive(PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    Blocked,
    /// Without a cause, because Tokio does not show what a task waits for.
    Busy(()),
    Gone,
}

#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum Incoming {
    Directive(Directive),
    Agent(FromAgent),
}

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(super) enum Directive {
    Begin,
    Launched { instance: u64, app: String },
    Save { instance: u64 },
    Crash { instance: u64 },
    Poll { instances: Vec<u64>, wait_ms: u64 },
    End,
    Value { kind: ValueKind, role: String },
    Received { role: String, sender: String, label: String },
    Outcome(Ending),
    Report,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ValueKind {
    Result,
    Output,
    Stream,
    Published,
    Reply,
}

#[derive(Deserialize)]
pub(super) struct Ending {
    pub(super) point: Option<String>,
    pub(super) status: String,
    pub(super) reason: String,
    pub(super) orphaned_steps: Vec<String>,
    #[serde(default)]
    pub(super) choices: BTreeMap<String, Vec<String>>,
}

/// The body of `report`.
#[derive(Deserialize)]
pub(super) struct Findings {
    pub(super) error: Option<Fault>,
    pub(super) elapsed_ms: u64,
    pub(super) events: Vec<(String, Vec<String>)>,
    pub(super) messages: Vec<[String; 3]>,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) orphaned_steps: Vec<String>,
    pub(super) crashes: usize,
    pub(super) inconclusive: usize,
    pub(super) crash_orphans: Vec<(String, Vec<String>)>,
    pub(super) untaken_branches: Vec<String>,
    /// Zero if the binary cannot play roles.
    #[serde(default)]
    pub(super) runs: usize,
    #[serde(default)]
    pub(super) unexplored: Vec<String>,
}

#[derive(Deserialize)]
pub(super) struct Fault {
    pub(super) code: String,
    pub(super) message: String,
}
