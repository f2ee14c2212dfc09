//! Defines the control frames between a test's process and the crash search, on instance 0. All other frames are those of worker protocol
//! 2.
//!
//! The test sends its apps and signals, and then `search`. From then on it writes only in answer to `poll` and `compute`, so neither side
//! blocks the other. `stopping` and `undo` also arrive on instance 0, as they do from an agent.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::faults::Fault;
use super::parts::Script;

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(super) enum Request {
    /// The body is a manifest.
    Deploy(Sources),
    /// The body is the payload.
    Signal(Signal),
    /// Gives a played role, family or member its payload for a label. The body is the value, unless the test computes it.
    Payload {
        role: String,
        label: String,
        #[serde(default)]
        is_computed: bool,
        #[serde(default)]
        content_type: String,
    },
    /// Answers [`Directive::Compute`]. The body is the payload.
    Computed {
        #[serde(default)]
        content_type: String,
    },
    /// The body is the session's input.
    Search(Box<Options>),
    /// Ends the answer to [`Directive::Poll`].
    Polled {
        states: Vec<State>,
        /// Why the test's mocks end the search.
        refusal: Option<String>,
        /// An instance that has to crash now, in addition to the planned crash.
        crash: Option<u64>,
        #[serde(default)]
        timers: Timers,
    },
}

/// The earliest timers that roles have set in their own event loop, in simulated time since the start.
#[derive(Clone, Copy, Default, Deserialize)]
pub(super) struct Timers {
    pub(super) timeout_ms: Option<u64>,
    /// It stops the time only on the way to something else. Otherwise a task that never ends would hide a deadlock.
    pub(super) sleep_ms: Option<u64>,
    /// Every role waits only for frames or for such a timeout.
    pub(super) is_quiet: bool,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Sources {
    /// The manifest's paths are relative to the directory of this file.
    pub(super) protocol: String,
    /// Files by those paths, which are then not read from disk.
    pub(super) sources: BTreeMap<String, String>,
    /// The manifest adds its roles to an earlier one of the same app, instead of replacing that.
    pub(super) is_service: bool,
}

#[derive(Deserialize)]
pub(super) struct Signal {
    /// The external role that sends it. Without one, it answers the first wait for its name in any session.
    pub(super) role: Option<String>,
    pub(super) name: String,
    pub(super) after_ms: u64,
    #[serde(default)]
    pub(super) content_type: String,
}

#[derive(Clone, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "independent keys of a frame")]
pub(super) struct Options {
    /// `APP` or `APP.WORKFLOW`.
    pub(super) app: String,
    pub(super) session: String,
    /// Makes the random values and idempotency keys differ from those of other tests.
    pub(super) seed: String,
    pub(super) start_ms: u64,
    /// The time of the tick, as if a schedule had started the session.
    pub(super) scheduled_at_ms: Option<u64>,
    #[serde(default)]
    pub(super) content_type: String,
    pub(super) sizes: BTreeMap<String, u32>,
    #[serde(default)]
    pub(super) labels: BTreeMap<String, String>,
    /// The patches of the protocol that the session has off. Default: none, and then each valid combination in further runs.
    pub(super) patches_off: Option<BTreeSet<String>>,
    pub(super) cancel_after_ms: Option<u64>,
    /// A crash in the first run.
    pub(super) inject: Option<Crash>,
    /// The crash points of the further runs.
    pub(super) crash: Option<Selection>,
    /// The further runs cancel the session, each at another request of a role.
    #[serde(default)]
    pub(super) cancel: bool,
    /// The most points per family, for crashes and for cancellations.
    pub(super) max_crashes: usize,
    /// Whether the first run replays a role at its waits and before it returns. Default: yes, unless its SDK writes an old journal.
    pub(super) replay: Option<bool>,
    /// The test understands [`Directive::Outcome`].
    #[serde(default)]
    pub(super) outcomes: bool,
    /// Also compare the runs in which the crash leaves the outcome of a step unknown.
    pub(super) strict: bool,
    /// The start of a child that is not awaited is an event, and so are dead letters. Tests name events by number, so each SDK keeps its own.
    #[serde(default)]
    pub(super) counts_notices: bool,
    /// Set if a role may stay busy while the session continues.
    pub(super) background: Option<Background>,
    pub(super) terms: Terms,
    /// The roles, families and members that the search plays from the protocol.
    #[serde(default)]
    pub(super) play: Vec<String>,
    /// Its keys are played too, unless they have code.
    #[serde(default)]
    pub(super) choices: Script,
    /// Further runs take the other branches of the played roles.
    pub(super) explore: Option<Bounds>,
    /// The test has a function that judges each [`Directive::Outcome`].
    #[serde(default)]
    pub(super) has_check: bool,
}

impl Options {
    /// Whether the test itself judges a session that does not complete. In a search, some branches may be meant to fail.
    pub(super) fn checks_endings(&self) -> bool {
        self.has_check && self.explore.is_some()
    }
}

#[derive(Clone, Copy, Deserialize)]
pub(super) struct Bounds {
    /// For each combination of patches, without the runs that crash or cancel.
    pub(super) max_runs: usize,
    /// How often a role may come to the same choice, before it takes only its default branch there.
    pub(super) max_rounds: usize,
}

/// Crashes a role after its n-th event or, if `step` is a key, while that attempt runs.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct Crash {
    pub(super) role: String,
    pub(super) event: usize,
    pub(super) step: Option<String>,
    /// Roles that crash at the same moment.
    pub(super) others: Vec<String>,
    /// The cluster sees a worker die, and the protocol may react to that.
    pub(super) is_failure: bool,
    /// The running steps end first.
    pub(super) spares_steps: bool,
}

#[derive(Clone, Deserialize)]
pub(super) struct Selection {
    /// A role or a family. Default: all.
    pub(super) role: Option<String>,
    pub(super) event: Option<usize>,
}

/// How many polls a busy role gets before its turn ends, time is skipped, or a deadlock is reported.
#[derive(Clone, Copy, Deserialize)]
pub(super) struct Background {
    pub(super) turn: u32,
    pub(super) skip: u32,
    pub(super) deadlock: u32,
}

/// How messages name the options of the test.
#[derive(Clone, Deserialize)]
pub(super) struct Terms {
    /// `None` stands for the flag `--signal`.
    pub(super) signals: Option<String>,
    pub(super) apps: String,
    pub(super) cancel_after: String,
    #[serde(default)]
    pub(super) playing: PlayingTerms,
}

/// Examples of the options for other services' roles, in which `{role}` and `{label}` stand for names. Empty if the SDK lacks one.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct PlayingTerms {
    pub(super) role: String,
    payload: String,
    pub(super) services: String,
}

impl PlayingTerms {
    pub(super) fn role(&self, role: &str) -> String {
        self.role.replace("{role}", role)
    }

    pub(super) fn payload(&self, role: &str, label: &str) -> String {
        self.payload.replace("{role}", role).replace("{label}", label)
    }
}

/// What an instance does once it has handled all its frames.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    /// Only a frame can make it do anything.
    Blocked,
    /// It waits for something outside the session, which the SDK may be able to name.
    Busy(Option<String>),
    #[default]
    Gone,
}

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(super) enum Directive<'a> {
    /// Precedes each run but the first.
    Progress { done: usize, total: usize },
    /// A run begins. It uses the instance ids of earlier runs again.
    Begin,
    /// Precedes the frames of a new instance.
    Launched { instance: u64, app: &'a str, workflow: &'a str, role: &'a str },
    /// The instance has to save at its next opportunity. Unlike `due`, this does not wait until the role blocks.
    Save { instance: u64 },
    /// The test drops the instance, as if its process had died.
    Crash { instance: u64 },
    /// The test waits up to `wait_ms` for a frame, and lets its roles run until they block. It then sends all their frames, and the
    /// states of these instances.
    Poll { instances: &'a [u64], wait_ms: u64 },
    /// The simulated time has passed. Only a test with [`Background`] gets it, and fires the [`Timers`] that are due.
    Advanced { elapsed_ms: u64 },
    /// The body is the payload of a message that a played role has received. Those of a `compute` or an `outcome` precede it.
    Received { role: &'a str, sender: &'a str, label: &'a str, content_type: &'a str },
    /// The test calls the function that it has for this role or family and label.
    Compute { role: &'a str, label: &'a str },
    /// The test drops all instances of the run.
    End,
    /// The body is a value of the first run.
    Value { kind: ValueKind, role: &'a str, content_type: &'a str },
    /// Follows the first run, each with other choices, and each cancelled one. `point` describes the cancellation, and the body is the session's result.
    Outcome {
        point: Option<&'a str>,
        status: &'a str,
        reason: &'a str,
        orphaned_steps: &'a [String],
        choices: &'a Script,
        result_role: &'a str,
        content_type: &'a str,
    },
    /// The last frame. The body is a [`Report`].
    Report { content_type: &'a str },
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ValueKind {
    Result,
    Output,
    Stream,
    Published,
    Reply,
}

/// The first run, and what the others have added.
#[derive(Default, Serialize)]
pub(super) struct Report {
    pub(super) error: Option<Fault>,
    pub(super) elapsed_ms: u64,
    /// By role.
    pub(super) events: Vec<(String, Vec<String>)>,
    /// The sender, the receiver and the label.
    pub(super) messages: Vec<[String; 3]>,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) orphaned_steps: Vec<String>,
    pub(super) crashes: usize,
    pub(super) inconclusive: usize,
    /// By a description of the crash.
    pub(super) crash_orphans: Vec<(String, Vec<String>)>,
    pub(super) untaken_branches: Vec<String>,
    /// The role or family whose return value is the result.
    pub(super) result_role: String,
    /// The number of runs that neither crash nor cancel.
    pub(super) runs: usize,
    /// Describes what the bounds of the played roles have left out.
    pub(super) unexplored: BTreeSet<String>,
}
