//! An unfinished session of an application.

pub(crate) mod activity;
pub(crate) mod binding;
pub(crate) mod flow;
pub(crate) mod lifecycle;
mod packing;
pub(crate) mod placement;
pub(crate) mod rule_set;
pub(crate) mod steps;
pub mod timeline;
pub mod trace;

use std::borrow::Cow;
use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use serde::{Deserialize, Serialize};

use self::packing::PackedRollbacks;
use self::placement::seats;
use super::provenance::Provenance;
use super::{
    Activity, AppEffect, Binding, ChildRequest, Children, EarlierCopy, Event, Inbox, Journal, Lifecycle, LogLine,
    OutgoingSignals, Payload, Phase, Placement, Question, RevisionId, RevisionSpec, Rollbacks, Seat, SessionFlow,
    Signals, Timers, Traces, Wait, limits,
};
use crate::cluster::leases::Host;
use crate::ids::{AgentId, EntryTime, Generation, SessionId};
use crate::shared::Shared;

/// The estimated memory of an empty session. Estimates are replicated, so this does not follow the size of the type.
const SESSION_BYTES: usize = 560;
/// The same for a role with an empty journal.
const ROLE_BYTES: usize = 136;
/// The estimated memory of one role of a network.
const PARTICIPANT_BYTES: usize = 1 << 10;

/// Each part owns its fields. A change that spans parts is a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppSession {
    pub id: SessionId,
    pub generation: Generation,
    pub revision: RevisionId,
    /// Empty for the app's own protocol.
    pub workflow: String,
    /// The session's protocol, if it differs from the revision's.
    pub(crate) network: Option<Shared<Network>>,
    /// A resize or upgrade that waits for a border.
    pub reshape: Option<Box<Reshape>>,
    pub(crate) seed: [u8; 16],
    /// Whether the session began at level 6 or later. If so, a checkpoint changes the keys that a role generates, such as step keys, only
    /// if the role has used one since its previous checkpoint.
    pub stable_keys: bool,
    /// It has moved to a protocol that may differ in the messages before its checkpoints.
    pub has_unchecked_past: bool,
    pub(crate) input: Payload,
    pub labels: BTreeMap<String, String>,
    pub provenance: Option<Box<Provenance>>,
    /// The prefix of the apps that it and its descendants may start as children.
    pub apps: String,
    pub lifecycle: Lifecycle,
    pub placement: Placement,
    pub binding: Binding,
    pub roles: Vec<RoleState>,
    /// The number of step outcomes so far.
    pub(crate) steps: u64,
    pub rollbacks: Option<PackedRollbacks>,
    /// See [`RevisionSpec::kept_checkpoints`]. Oldest first.
    pub(crate) earlier: Vec<EarlierCopy>,
    pub(crate) timers: Timers,
    pub signals: Signals,
    pub children: Children,
    pub(crate) outgoing_signals: Option<Box<OutgoingSignals>>,
    pub flow: SessionFlow,
    pub(crate) traces: Traces,
    pub activity: Activity,
    /// The version of its [`Notices`](crate::apps::views::directive::Notices).
    pub(crate) version: u64,
    /// An estimate of its memory.
    pub(crate) bytes: u64,
    /// The size of its outputs in the history store.
    pub(crate) spilled_bytes: u64,
}

impl AppSession {
    /// The session's protocol, at its sizes. `spec` is that of its revision.
    pub fn network<'a>(&'a self, spec: &'a RevisionSpec) -> &'a Shared<Network> {
        self.network.as_ref().unwrap_or(&spec.network)
    }

    /// The revision that it runs, and the one to which it is about to move.
    pub(crate) fn revisions(&self) -> [Option<RevisionId>; 2] {
        [Some(self.revision), self.reshape.as_ref().map(|reshape| reshape.revision).filter(|id| *id != self.revision)]
    }

    /// See [`Start::sessions`](super::Start::sessions).
    pub(crate) fn session_prefix(&self) -> &str {
        self.outgoing_signals.as_ref().map_or("", |posts| posts.sessions.as_str())
    }

    /// A copy for a trial in other workers.
    #[must_use]
    pub fn with_binding(&self, binding: Binding) -> AppSession {
        AppSession { binding, ..self.clone() }
    }

    pub fn host(&self) -> Option<&Host> {
        match &self.lifecycle.phase {
            Phase::Running(host) => Some(host),
            _ => None,
        }
    }

    /// The next time at which the leader has to wake it.
    pub(crate) fn due(&self) -> Option<EntryTime> {
        let deadline = self.lifecycle.deadline.filter(|_| self.lifecycle.stop.is_none());
        let other = match self.lifecycle.phase {
            Phase::Delayed => Some(self.lifecycle.not_before),
            Phase::Running(_) | Phase::Waiting => self.timers.next_due(),
            Phase::Queued | Phase::Ready | Phase::Paused => None,
        };
        let child = self.children.requested_id(0).map(|_| self.lifecycle.started).or(self.children.retry_time());
        deadline.into_iter().chain(other).chain(child).min()
    }

    /// Announces a change of the session's notices: sends its agent a directive, or makes a waiting session ready for an agent.
    pub(crate) fn notify(&mut self, effects: &mut Vec<AppEffect>) {
        self.version += 1;
        match &self.lifecycle.phase {
            Phase::Running(host) => effects.push(AppEffect::Direct { host: host.clone(), session: self.generation }),
            Phase::Waiting => self.lifecycle.phase = Phase::Ready,
            Phase::Delayed | Phase::Queued | Phase::Ready | Phase::Paused => {}
        }
    }

    pub(crate) fn log_line(&mut self, role: RoleId, level: &str, text: String, time: EntryTime) {
        self.bytes += self.activity.log.push(LogLine { time, role, level: level.to_owned(), text });
    }

    /// Recomputes [`AppSession::bytes`]. Between calls it only grows.
    pub(crate) fn measure(&mut self) {
        let roles = self.roles.iter().map(|role| ROLE_BYTES + role.journal.bytes());
        let outputs = self.roles.iter().flat_map(|role| &role.outputs.recent).map(Payload::size);
        // Only moves turn patches off, and the sessions of a rollout share their protocol.
        let network = self.network.as_ref().filter(|network| network.patches.values().all(|is_on| *is_on));
        let network = network.map_or(0, |network| network.roles.len() * PARTICIPANT_BYTES);
        let own = SESSION_BYTES + self.input.size() + network + self.interaction_bytes();
        let own = own + self.signals.successor.as_ref().map_or(0, |successor| successor.bytes());
        let own = own + self.activity.timeline.bytes();
        let own = own + self.earlier.iter().map(|copy| copy.encoded.len() + copy.overwritten.bytes()).sum::<usize>();
        self.bytes = (own + roles.chain(outputs).sum::<usize>()) as u64 + self.activity.log.bytes;
    }

    /// The estimated memory of its ledger, its inbox and its buffered signals.
    pub(crate) fn interaction_bytes(&self) -> usize {
        let signals: usize = self.signals.buffered.iter().map(|signal| signal.payload.size()).sum();
        let ledger = self.rollbacks.as_ref().map_or(0, |rollbacks| rollbacks.bytes());
        signals + ledger + self.signals.inbox().map_or(0, Inbox::bytes)
    }

    /// The id that a child gets, and the one that it gets if an earlier session holds the first.
    pub(crate) fn possible_child_ids(&self, id: &SessionId) -> [SessionId; 2] {
        [id.clone(), with_suffix(id, self.generation)]
    }

    /// Whether the request is a duplicate. A replaying role repeats the requests that are still unanswered.
    pub(crate) fn knows_child(&self, role: RoleId, request: &ChildRequest) -> bool {
        self.children.unfinished.with_key(&request.id.0).any(|(_, child)| child.role == role)
            || request.keys().any(|key| self.timers.get(role, key).is_some())
    }

    pub fn open_waits(&self) -> Vec<&Wait> {
        self.signals.open_waits(&self.timers)
    }

    /// Whether a role waits for a signal, a callback or an external role.
    pub fn awaits_answer(&self) -> bool {
        !self.open_waits().is_empty() || self.roles.iter().any(|role| role.question.is_some())
    }

    /// The time of a buffered signal, if it came after its role's last timer or wait had run out, and the role has begun nothing else since.
    /// With `skips_sends`, the messages and outputs that it has sent since do not count.
    pub fn late_since(&self, number: u64, skips_sends: bool) -> Option<EntryTime> {
        let signal = self.signals.buffered.iter().find(|signal| signal.number == number)?;
        let journal = &self.roles[signal.role.index()].journal;
        let timers = || self.timers.iter().filter(|timer| timer.role == signal.role);
        let is_skipped = |event: &&Event| skips_sends && matches!(event, Event::Sent { .. } | Event::Output);
        let last = journal.events.iter().rev().find(|event| !is_skipped(event));
        let has_timed_out = timers().next().is_some() || matches!(last, Some(Event::Fired(_) | Event::Withdrawn(_)));
        let may_return = has_timed_out
            && timers().all(|timer| timer.due <= signal.time)
            && journal.begun.is_empty()
            && self.children.unfinished.is_empty()
            && self.lifecycle.pause.is_none();
        may_return.then_some(signal.time)
    }

    pub(crate) fn is_debouncing(&self) -> bool {
        self.flow.is_debouncing(&self.lifecycle.phase)
    }

    /// The agent that runs a role, or its first voting copy.
    pub fn host_of_role(&self, role: RoleId) -> Option<&Host> {
        self.host_of(Seat { role, copy: 0 })
    }

    /// The rollback state for an assignment or a saved copy. Omits staged checkpoints, which are void once their assignment has ended.
    pub fn rollbacks(&self) -> Option<Box<Rollbacks>> {
        let mut rollbacks = self.peek_rollbacks().map(|rollbacks| Box::new(rollbacks.into_owned()));
        if let Some(rollbacks) = &mut rollbacks {
            (rollbacks.staged, rollbacks.is_staging) = (Vec::new(), false);
        }
        if !self.placement.rules().extensions && self.steps > 0 {
            rollbacks.get_or_insert_default().unrecorded = self.steps;
        }
        rollbacks
    }

    /// See [`PackedRollbacks::peek`].
    pub fn peek_rollbacks(&self) -> Option<Cow<'_, Rollbacks>> {
        self.rollbacks.as_ref().map(PackedRollbacks::peek)
    }

    /// The number of its listed steps that no operator has resolved.
    pub fn open_step_count(&self) -> u64 {
        self.rollbacks
            .as_ref()
            .and_then(PackedRollbacks::with_listed_steps)
            .map_or(0, |it| it.open_steps().len() as u64)
    }

    pub(crate) fn rollbacks_mut(&mut self) -> &mut Rollbacks {
        self.rollbacks.get_or_insert_default()
    }

    pub fn host_of(&self, seat: Seat) -> Option<&Host> {
        let is_unplaced = self.placement.layout.as_ref().is_some_and(|layout| layout.unplaced.contains(&seat));
        let mut shares = self.placement.delegations().iter().map(|delegation| &delegation.share);
        let remote = shares.find(|share| share.seats.contains(&seat)).map(|share| &share.host);
        remote.or_else(|| self.host().filter(|_| !is_unplaced))
    }

    /// The roles with code that an agent runs, once for each copy.
    pub fn roles_on<'a>(&'a self, spec: &'a RevisionSpec, agent: &'a AgentId) -> impl Iterator<Item = &'a str> {
        let network = self.network(spec);
        let here =
            seats(spec, network).filter(move |(seat, _)| self.host_of(*seat).is_some_and(|it| it.agent == *agent));
        here.map(|(seat, _)| network.role_name(seat.role))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reshape {
    /// Distinguishes this request from earlier ones.
    pub number: u64,
    pub revision: RevisionId,
    /// The target protocol, renumbered to the session's role ids.
    pub network: Shared<Network>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleState {
    pub(crate) journal: Journal,
    pub(crate) question: Option<Box<Question>>,
    pub outputs: Outputs,
}

/// A role's outputs. Older ones are in the history store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outputs {
    pub count: u64,
    /// The most recent outputs. The last one has the number `count`.
    pub recent: Vec<Payload>,
}

impl Outputs {
    /// The number of outputs before the recent ones.
    pub fn before(&self) -> u64 {
        self.count.saturating_sub(self.recent.len() as u64)
    }

    /// The recent outputs after a number, with their numbers.
    pub fn after(&self, after: u64) -> impl Iterator<Item = (u64, &Payload)> {
        (self.before() + 1..).zip(&self.recent).filter(move |(number, _)| *number > after)
    }
}

/// Appends a generation to an id. If the result would be too long, a hash replaces the end of the id.
pub fn with_suffix(id: &SessionId, parent: Generation) -> SessionId {
    let mut suffix = format!("@{}", parent.0);
    if id.0.len() + suffix.len() > limits::ID_BYTES {
        suffix.insert_str(0, &blake3::hash(id.0.as_bytes()).to_hex()[..32]);
    }
    SessionId(format!("{}{suffix}", &id.0[..id.0.floor_char_boundary(limits::ID_BYTES - suffix.len())]))
}
