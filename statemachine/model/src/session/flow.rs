//! Defines what a session stores for queueing and for rate and concurrency limits: its key, priority and permits, and the parts of them
//! that outlive the session.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use crate::cluster::leases::Host;
use crate::ids::Generation;
use crate::interactions::grants::StepGrants;
use crate::interactions::permits::{Grant, Limit, Need, Permit, PermitChange, Stage, StepLimit};
use crate::session::lifecycle::Phase;
use crate::shared::SharedMap;

/// A session's queueing key and priority, as given at its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Flow {
    /// Empty if the session has no key.
    pub key: String,
    /// Higher ones come first.
    pub priority: i32,
    /// The key under which a child takes turns. If it is empty, `key` serves for that too.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub fair_key: String,
}

impl Flow {
    pub fn is_default(&self) -> bool {
        *self == Flow::default()
    }
}

/// Delays a start, and lets a later start with the same id or key replace its input and options.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Debounce {
    pub quiet_ms: u64,
    /// The id prefix to which the client is limited. The start cannot replace the input of a session outside it.
    pub scope: String,
}

/// The flow control state that outlives sessions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FlowState {
    pub deficits: SharedMap<BucketId, Deficit>,
    pub remnants: SharedMap<Generation, Remnant>,
    /// The values that clients have set. The empty key stands for all keys.
    #[serde(skip_serializing_if = "has_none")]
    pub overrides: SharedMap<BucketId, Limit>,
}

fn has_none(overrides: &SharedMap<BucketId, Limit>) -> bool {
    overrides.is_empty()
}

impl FlowState {
    pub fn remove_overrides(&mut self, app: &str) {
        let own = self.overrides.iter_from(&BucketId::of_all_keys(app, "")).take_while(|(id, _)| id.app == app);
        let ids: Vec<BucketId> = own.map(|(id, _)| id.clone()).collect();
        for id in &ids {
            self.overrides.remove(id);
        }
    }
}

/// A session's flow control state. Most sessions have none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionFlow(Option<Box<Queueing>>);

impl SessionFlow {
    pub fn options(&self) -> Flow {
        self.0.as_ref().map_or_default(|state| state.flow.clone())
    }

    fn state_mut(&mut self) -> &mut Queueing {
        self.0.get_or_insert_default()
    }

    pub fn key(&self) -> &str {
        self.0.as_ref().map_or("", |state| &state.flow.key)
    }

    pub fn priority(&self) -> i32 {
        self.0.as_ref().map_or(0, |state| state.flow.priority)
    }

    fn fair_key(&self) -> Option<&str> {
        self.0.as_ref().map(|state| state.flow.fair_key.as_str()).filter(|key| !key.is_empty())
    }

    /// The session's lane in the queues of step limits, which its children share. Sessions without any key share the empty lane.
    pub fn lane(&self) -> String {
        self.fair_key().unwrap_or(self.key()).to_owned()
    }

    /// Its lane in the queue of its workflow. `max_concurrent_per_key` counts the sessions of a lane, so the key decides where that
    /// applies, and the lane of a fair key begins with a character that no key has.
    pub fn admission_lane(&self) -> String {
        match self.fair_key().filter(|_| self.max_concurrent_per_key().is_none()) {
            Some(fair_key) => format!("\0{fair_key}"),
            None => self.key().to_owned(),
        }
    }

    /// Applies the key, priority and debounce options of a start to the new session.
    pub fn join(&mut self, flow: Flow, max_concurrent_per_key: Option<u64>, is_debounced: bool) {
        if is_debounced || !flow.is_default() {
            let max_concurrent_per_key = max_concurrent_per_key.filter(|_| !flow.key.is_empty());
            *self.state_mut() = Queueing { flow, max_concurrent_per_key, is_debounced, ..Queueing::default() };
        }
    }

    pub fn max_concurrent_per_key(&self) -> Option<u64> {
        self.0.as_ref()?.max_concurrent_per_key
    }

    pub fn is_debouncing(&self, phase: &Phase) -> bool {
        *phase == Phase::Delayed && self.0.as_ref().is_some_and(|state| state.is_debounced)
    }

    pub fn turn(&self) -> u64 {
        self.0.as_ref().map_or(0, |state| state.turn)
    }

    pub fn set_turn(&mut self, entry: u64) {
        self.state_mut().turn = entry;
    }

    pub fn set_priority(&mut self, priority: i32) {
        self.state_mut().flow.priority = priority;
    }

    pub fn permits(&self) -> &[Permit] {
        self.0.as_ref().map_or(&[], |state| &state.permits)
    }

    pub fn permit_mut(&mut self, number: u64) -> Option<&mut Permit> {
        self.0.as_mut()?.permits.iter_mut().find(|permit| permit.number == number)
    }

    /// `ranks` has those of the requested limits.
    pub fn change_permit(&mut self, role: RoleId, change: &PermitChange, entry: u64, ranks: &BTreeMap<&str, u64>) {
        let state = self.state_mut();
        match change {
            PermitChange::Request { attempt, limit } => {
                state.request(role, attempt, vec![Need::plain(limit.clone())], entry);
            }
            PermitChange::RequestAll { attempt, demands } => {
                let needs = Need::all(demands, |name| ranks.get(name).copied().unwrap_or_default());
                state.request(role, attempt, needs, entry);
            }
            PermitChange::Start { number } => {
                if let Some(permit) = self.permit_mut(*number).filter(|permit| permit.stage == Stage::Granted) {
                    permit.stage = Stage::Started;
                }
            }
            PermitChange::Release { number } => state.permits.retain(|permit| permit.number != *number),
        }
    }

    /// Returns all permits to waiting after the loss of the session's agent, which may have used any grant. The replay requests the permits
    /// again, and they keep their places in the queues. The permit of an attempt that an attached worker holds passes to the next agent.
    pub fn revoke_permits(&mut self, grants: &StepGrants) {
        for permit in self.0.iter_mut().flat_map(|state| &mut state.permits) {
            permit.stage = if permit.is_in_use(grants) { Stage::Granted } else { Stage::Waiting };
        }
    }

    /// Drops the permits that the session cannot use in its current phase.
    pub fn drop_idle_permits(&mut self, phase: &Phase) {
        let Some(state) = &mut self.0 else { return };
        state.permits.retain(|permit| match phase {
            Phase::Running(_) => true,
            Phase::Ready => permit.stage != Stage::Started,
            Phase::Waiting => permit.stage == Stage::Waiting,
            Phase::Delayed | Phase::Queued | Phase::Paused => false,
        });
    }

    pub fn grants(&self) -> impl Iterator<Item = Grant> {
        let granted = self.permits().iter().filter(|permit| permit.stage == Stage::Granted);
        granted.map(|permit| Grant {
            role: permit.role,
            attempt: permit.attempt.clone(),
            number: permit.number,
            start_allowance_ms: permit.start_allowance_ms,
        })
    }

    /// The name of a limit for which one of its steps waits.
    pub fn awaited_limit(&self) -> Option<&str> {
        self.permits().iter().find_map(Permit::awaited).map(|need| need.limit.name.as_str())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Queueing {
    flow: Flow,
    /// The limit of the revision with which the session started.
    max_concurrent_per_key: Option<u64>,
    /// Its place in the round-robin between keys: the log index at which the previous session of its key was admitted. Set only if other
    /// keys were in use.
    turn: u64,
    is_debounced: bool,
    permits: Vec<Permit>,
    /// The number of permits requested so far.
    requested: u64,
}

impl Queueing {
    fn request(&mut self, role: RoleId, attempt: &str, needs: Vec<Need>, entry: u64) {
        self.permits.retain(|it| it.role != role || it.attempt != attempt || it.covers(&needs));
        if needs.is_empty() || self.permits.iter().any(|it| it.role == role && it.attempt == attempt) {
            return;
        }
        self.requested += 1;
        self.permits.push(Permit {
            role,
            attempt: attempt.to_owned(),
            needs,
            reserved: 0,
            number: self.requested,
            since: entry,
            turn: entry,
            stage: Stage::Waiting,
            start_allowance_ms: None,
        });
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct BucketId {
    pub app: String,
    pub limit: StepLimit,
}

impl BucketId {
    pub fn new(app: &str, limit: &StepLimit) -> Self {
        BucketId { app: app.to_owned(), limit: limit.clone() }
    }

    /// The bucket of the steps without a key. It precedes the other buckets of its limit, and its override applies to them all.
    pub fn of_all_keys(app: &str, name: &str) -> Self {
        BucketId { app: app.to_owned(), limit: StepLimit { name: name.to_owned(), key: String::new() } }
    }

    /// Whether its override applies to that bucket.
    pub fn includes(&self, other: &BucketId) -> bool {
        self.app == other.app
            && self.limit.name == other.limit.name
            && (self.limit.key.is_empty() || self.limit.key == other.limit.key)
    }
}

/// The tokens that a bucket lacks. A full bucket needs no record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deficit {
    pub full_at_us: u64,
    /// The refill interval when this was recorded. If a release has changed the rate since, the bucket counts as full.
    pub interval_us: u64,
    /// The session that has spent the last token, from level 10 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spender: Option<Generation>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remnant {
    /// The agents that have yet to confirm. Never empty.
    pub hosts: BTreeSet<Host>,
    pub app: String,
    pub workflow: String,
    /// Set if `max_concurrent_per_key` applies to it.
    pub key: Option<String>,
    /// The limits of each attempt that may be running.
    pub limits: Vec<StepLimit>,
    /// How long an attached worker may continue an attempt after the loss of its agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub takeover_ms: Option<u64>,
}
