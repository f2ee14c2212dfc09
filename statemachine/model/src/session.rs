//! Defines an unfinished session of an application: its [`Past`], such as its input and journals, and the rest, which is its *head*.
//!
//! The past of a waiting session may be [`offloaded`] to disk. Code that takes an [`Session`] has the past. Code that takes a
//! [`SessionHead`] works for every session, and cannot name the past's fields.

pub mod absence;
pub mod activity;
pub mod binding;
pub mod flow;
pub mod holds;
pub mod label_origins;
mod labels;
pub mod lifecycle;
pub mod lineage;
pub mod offloaded;
mod packing;
pub mod past;
pub mod placement;
pub mod provenance;
pub mod retries;
pub mod rule_set;
pub mod saved;
pub mod steps;
pub mod summary;
pub mod timeline;
pub mod trace;

use std::borrow::Cow;
use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use serde::{Deserialize, Serialize};

use self::binding::Binding;
use self::flow::SessionFlow;
use self::label_origins::LabelOrigins;
use self::lifecycle::{Lifecycle, Phase};
use self::packing::PackedRollbacks;
use self::past::{AnyPast, Past, PastChange};
use self::placement::{Placement, Seat, seats};
use self::provenance::{Ancestor, Provenance};
use self::trace::Traces;
use crate::cluster::leases::Host;
use crate::effect::Effect;
use crate::ids::{AgentId, EntryTime, Generation, SessionId};
use crate::interactions::children::{ChildRequest, Children};
use crate::interactions::inbox::{Exchange, RequestKey, Signals, Wait};
use crate::interactions::outgoing_signals::OutgoingSignals;
use crate::interactions::timers::Timers;
use crate::journal::{Event, Journal, LogLine, Question};
use crate::limits;
use crate::revision::{RevisionId, RevisionSpec};
use crate::rollback::Rollbacks;
use crate::shared::Shared;
use crate::values::payload::Payload;

/// The estimated memory of an empty session. Estimates are replicated, so this does not follow the size of the type.
const SESSION_BYTES: usize = 560;
/// The same for a role with an empty journal.
const ROLE_BYTES: usize = 136;
/// The estimated memory of one role of a network.
const PARTICIPANT_BYTES: usize = 1 << 10;

/// A session whose past may be in memory or on disk.
pub type SessionHead = Session<dyn AnyPast>;

/// Each part owns its fields. A change that spans parts is a rule.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Session<P: ?Sized = Past> {
    pub id: SessionId,
    pub generation: Generation,
    pub revision: RevisionId,
    /// Empty for the app's own protocol.
    pub workflow: String,
    /// The session's protocol, if it differs from the revision's.
    pub network: Option<Shared<Network>>,
    /// A resize or upgrade that waits for a border.
    pub reshape: Option<Box<Reshape>>,
    pub seed: [u8; 16],
    /// Whether the session began at level 6 or later. If so, a checkpoint changes the keys that a role generates, such as step keys, only
    /// if the role has used one since its previous checkpoint.
    pub stable_keys: bool,
    /// It has moved to a protocol that may differ in the messages before its checkpoints.
    pub has_unchecked_past: bool,
    pub labels: BTreeMap<String, String>,
    pub label_origins: Option<Box<LabelOrigins>>,
    pub provenance: Option<Box<Provenance>>,
    /// The prefix of the apps that it and its descendants may start as children.
    pub apps: String,
    pub lifecycle: Lifecycle,
    pub placement: Placement,
    pub binding: Binding,
    /// The number of step outcomes so far.
    pub steps: u64,
    pub timers: Timers,
    pub signals: Signals,
    pub children: Children,
    pub outgoing_signals: Option<Box<OutgoingSignals>>,
    pub flow: SessionFlow,
    pub traces: Traces,
    /// The version of its [`Notices`](crate::directive::Notices).
    pub version: u64,
    /// An estimate of its memory, with its past.
    pub bytes: u64,
    /// The size of its outputs in the history store.
    pub spilled_bytes: u64,
    pub past: P,
}

impl<P> Session<P> {
    /// The same head with another past, and the past that it had.
    fn replace_past<Q>(self, new: Q) -> (Session<Q>, P) {
        let session = Session {
            id: self.id,
            generation: self.generation,
            revision: self.revision,
            workflow: self.workflow,
            network: self.network,
            reshape: self.reshape,
            seed: self.seed,
            stable_keys: self.stable_keys,
            has_unchecked_past: self.has_unchecked_past,
            labels: self.labels,
            label_origins: self.label_origins,
            provenance: self.provenance,
            apps: self.apps,
            lifecycle: self.lifecycle,
            placement: self.placement,
            binding: self.binding,
            steps: self.steps,
            timers: self.timers,
            signals: self.signals,
            children: self.children,
            outgoing_signals: self.outgoing_signals,
            flow: self.flow,
            traces: self.traces,
            version: self.version,
            bytes: self.bytes,
            spilled_bytes: self.spilled_bytes,
            past: new,
        };
        (session, self.past)
    }
}

impl<P: AnyPast + ?Sized> Session<P> {
    /// The session's protocol, at its sizes. `spec` is that of its revision.
    pub fn network<'a>(&'a self, spec: &'a RevisionSpec) -> &'a Shared<Network> {
        self.network.as_ref().unwrap_or(&spec.network)
    }

    /// The revision that it runs, and the one to which it is about to move.
    pub fn revisions(&self) -> [Option<RevisionId>; 2] {
        [Some(self.revision), self.reshape.as_ref().map(|reshape| reshape.revision).filter(|id| *id != self.revision)]
    }

    /// See [`Start::sessions`](super::Start::sessions).
    pub fn session_prefix(&self) -> &str {
        self.outgoing_signals.as_ref().map_or("", |posts| posts.sessions.as_str())
    }

    pub fn host(&self) -> Option<&Host> {
        match &self.lifecycle.phase {
            Phase::Running(host) => Some(host),
            _ => None,
        }
    }

    /// See [`Provenance::scheduled_at`].
    pub fn scheduled_at(&self) -> Option<EntryTime> {
        self.provenance.as_ref()?.scheduled_at
    }

    /// The time at which its tick is skipped, while it has not begun to run.
    pub fn begin_by(&self) -> Option<EntryTime> {
        let time = self.provenance.as_ref()?.begin_by?;
        (self.placement.epoch.0 == 0 || self.has_only_awaited_workers()).then_some(time)
    }

    /// Whether an agent has had it, but no role could do anything without a service that is down.
    fn has_only_awaited_workers(&self) -> bool {
        let mut roles = (0..).map(RoleId).take(self.past.role_count());
        matches!(self.lifecycle.phase, Phase::Waiting | Phase::Ready)
            && self.lifecycle.stop.is_none()
            && self.placement.awaited.is_some()
            && self.placement.evicted == Some(self.placement.epoch)
            && self.children.unfinished.is_empty()
            && roles.all(|role| self.past.position(role) == Some(0))
    }

    /// The next time at which the leader has to wake it.
    pub fn due(&self) -> Option<EntryTime> {
        let deadline = self.lifecycle.deadline.filter(|_| self.lifecycle.stop.is_none());
        let other = match self.lifecycle.phase {
            Phase::Delayed => Some(self.lifecycle.not_before),
            Phase::Running(_) | Phase::Waiting => self.timers.next_due(),
            Phase::Queued | Phase::Ready | Phase::Paused => None,
        };
        let child = self.children.requested_id(0).map(|_| self.lifecycle.started).or(self.children.retry_time());
        deadline.into_iter().chain(self.begin_by()).chain(other).chain(child).min()
    }

    /// Announces a change of the session's notices: sends its agent a directive, or makes a waiting session ready for an agent.
    pub fn notify(&mut self, effects: &mut Vec<Effect>) {
        self.version += 1;
        match &self.lifecycle.phase {
            Phase::Running(host) => effects.push(Effect::Direct { host: host.clone(), session: self.generation }),
            Phase::Waiting => self.lifecycle.phase = Phase::Ready,
            Phase::Delayed | Phase::Queued | Phase::Ready | Phase::Paused => {}
        }
    }

    pub fn log_line(&mut self, role: RoleId, level: &str, text: String, time: EntryTime) {
        self.change_past(PastChange::Log(LogLine { time, role, level: level.to_owned(), text }));
    }

    /// Changes its past now, or when that is loaded.
    pub fn change_past(&mut self, change: PastChange) {
        self.bytes = self.bytes.saturating_add_signed(self.past.change(change));
    }

    /// An estimate of its memory without its past.
    fn head_bytes(&self) -> usize {
        // Only moves turn patches off, and the sessions of a rollout share their protocol.
        let network = self.network.as_ref().filter(|network| network.patches.values().all(|is_on| *is_on));
        let network = network.map_or(0, |network| network.roles.len() * PARTICIPANT_BYTES);
        let successor = self.signals.successor.as_ref().map_or(0, |successor| successor.bytes());
        SESSION_BYTES + network + self.signals.bytes() + successor
    }

    /// An estimate of the memory that it takes now.
    pub fn memory(&self) -> u64 {
        self.bytes.saturating_sub(self.offloaded_bytes())
    }

    /// An estimate of the further memory that it takes once it is loaded.
    pub fn offloaded_bytes(&self) -> u64 {
        self.past.offloaded().map_or(0, |past| past.bytes)
    }

    /// Its parent, that session's parent, and so on. A fork has none, and neither has a child from before feature level 11.
    pub fn ancestors(&self) -> &[Ancestor] {
        let recorded = self.provenance.as_ref().map_or(&[][..], |provenance| &provenance.ancestors[..]);
        let depth = self.children.parent.map_or(0, |parent| usize::from(parent.depth));
        &recorded[..depth.min(recorded.len())]
    }

    /// The id that a child gets, and the one that it gets if an earlier session holds the first.
    pub fn possible_child_ids(&self, id: &SessionId) -> [SessionId; 2] {
        [id.clone(), with_suffix(id, self.generation)]
    }

    /// Whether the request is a duplicate. A replaying role repeats the requests that are still unanswered.
    pub fn knows_child(&self, role: RoleId, request: &ChildRequest) -> bool {
        self.children.unfinished.with_key(&request.id.0).any(|(_, child)| child.role == role)
            || request.keys().any(|key| self.timers.get(role, key).is_some())
    }

    pub fn open_waits(&self) -> Vec<&Wait> {
        self.signals.open_waits(&self.timers)
    }

    /// Whether a role waits for a signal, a callback or an external role.
    pub fn awaits_answer(&self) -> bool {
        !self.open_waits().is_empty()
            || (0..).map(RoleId).take(self.past.role_count()).any(|role| self.past.question(role).is_some())
    }

    pub fn is_debouncing(&self) -> bool {
        self.flow.is_debouncing(&self.lifecycle.phase)
    }

    /// The agent that runs a role, or its first voting copy.
    pub fn host_of_role(&self, role: RoleId) -> Option<&Host> {
        self.host_of(Seat { role, copy: 0 })
    }

    /// Turns the session's ledger into that of an assignment or a saved copy.
    fn assignable(&self, mut rollbacks: Option<Box<Rollbacks>>) -> Option<Box<Rollbacks>> {
        if let Some(rollbacks) = &mut rollbacks {
            (rollbacks.staged, rollbacks.is_staging) = (Vec::new(), false);
        }
        if !self.placement.rules().extensions && self.steps > 0 {
            rollbacks.get_or_insert_default().unrecorded = self.steps;
        }
        rollbacks
    }

    /// Prepares the ledger for a new assignment.
    pub fn unstage_rollbacks(&mut self) {
        let rollbacks = self.take_rollbacks();
        if let Some(past) = self.past.loaded_mut() {
            past.rollbacks = rollbacks.map(Into::into);
        }
    }

    /// Like [`Session::rollbacks`], but leaves the session without a ledger.
    pub(crate) fn take_rollbacks(&mut self) -> Option<Box<Rollbacks>> {
        let rollbacks = self.past.loaded_mut()?.rollbacks.take();
        self.assignable(rollbacks.map(PackedRollbacks::unpack))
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

impl Session {
    /// A copy for a trial in other workers.
    #[must_use]
    pub fn with_binding(&self, binding: Binding) -> Session {
        Session { binding, ..self.clone() }
    }

    /// Recomputes [`Session::bytes`]. Between calls it only grows.
    pub fn measure(&mut self) {
        let roles = self.past.roles.iter().map(|role| ROLE_BYTES + role.journal.bytes());
        let outputs = self.past.roles.iter().flat_map(|role| &role.outputs.recent).map(Payload::size);
        let ledger = self.past.ledger().map_or(0, Rollbacks::bytes);
        let own = self.head_bytes() + self.past.input.size() + ledger;
        let own = own + self.past.activity.timeline.bytes() + absence::rest_bytes(&self.past.activity.rests);
        let own =
            own + self.past.earlier.iter().map(|copy| copy.encoded.len() + copy.overwritten.bytes()).sum::<usize>();
        self.bytes = (own + roles.chain(outputs).sum::<usize>()) as u64 + self.past.activity.log.bytes;
    }

    /// The estimated memory of its ledger, its inbox and its buffered signals.
    pub fn interaction_bytes(&self) -> usize {
        self.signals.bytes() + self.past.ledger().map_or(0, Rollbacks::bytes)
    }

    /// The time of a buffered signal, if it came after its role's last timer or wait had run out, and the role has begun nothing else since.
    /// With `skips_sends`, the messages and outputs that it has sent since do not count.
    pub fn late_since(&self, number: u64, skips_sends: bool) -> Option<EntryTime> {
        let signal = self.signals.buffered.iter().find(|signal| signal.number == number)?;
        let journal = &self.past.roles[signal.role.index()].journal;
        let timers = || self.timers.iter().filter(|timer| timer.role == signal.role);
        let is_skipped = |event: &&Event| skips_sends && matches!(event, Event::Sent { .. } | Event::Output);
        let last = journal.events.iter().rev().find(|event| !is_skipped(event));
        let has_timed_out = timers().next().is_some() || matches!(last, Some(Event::Fired(_) | Event::Withdrawn(_)));
        let may_return = has_timed_out
            && timers().all(|timer| timer.due <= signal.time)
            && journal.begun.is_empty()
            && self.children.unfinished.is_empty()
            && !self.lifecycle.is_halted();
        may_return.then_some(signal.time)
    }

    /// The rollback state for an assignment or a saved copy. Omits staged checkpoints, which are void once their assignment has ended.
    pub fn rollbacks(&self) -> Option<Box<Rollbacks>> {
        self.assignable(self.peek_rollbacks().map(|it| Box::new(it.into_owned())))
    }

    /// See [`PackedRollbacks::peek`].
    pub fn peek_rollbacks(&self) -> Option<Cow<'_, Rollbacks>> {
        self.past.rollbacks.as_ref().map(PackedRollbacks::peek)
    }

    pub fn rollbacks_mut(&mut self) -> &mut Rollbacks {
        self.past.rollbacks.get_or_insert_default().unpacked_mut()
    }

    /// A request that the session has accepted, with its reply if it has one.
    pub fn exchange(&self, key: &RequestKey) -> Option<&Exchange> {
        self.signals.inbox()?.exchanges.iter().find(|it| it.key == *key)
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
    pub journal: Journal,
    pub question: Option<Box<Question>>,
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

pub fn has_never_run(session: &SessionHead) -> bool {
    session.placement.epoch.0 == 0 || is_unstarted_fork(session)
}

/// Whether the session is a fork that has never run. Any cleanup would concern its original.
pub(crate) fn is_unstarted_fork(session: &SessionHead) -> bool {
    // Such a fork is not offloaded.
    let Some(past) = session.past.loaded() else { return false };
    let has_only_borrowed = |rollbacks: &Rollbacks| {
        // A move may have added roles.
        let is_at = |line: &[u64]| {
            let line = line.iter().copied().chain(std::iter::repeat(0));
            past.roles.iter().zip(line).all(|(role, position)| role.journal.end() == position)
        };
        rollbacks.inherited == session.steps
            && rollbacks.leftovers().next().is_none()
            && rollbacks.originals.last().is_some_and(|original| is_at(&original.line))
    };
    session.placement.epoch.0 == 1
        && past.ledger().is_some_and(has_only_borrowed)
        && past.roles.iter().all(|role| role.journal.begun.is_empty())
}
