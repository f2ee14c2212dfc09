//! Defines the messages between the leader and an agent about applications, and builds a session's assignment and notices. Directives are
//! derived from the state, so losing or repeating one is harmless.

pub mod attachment;
pub mod outages;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use serde::{Deserialize, Serialize};

use self::attachment::{ConnectionId, WorkerClaim, WorkerGrant, WorkerRefusal};
use self::outages::Outages;
use crate::cluster::features::{Feature, Level};
use crate::cluster::leases::Host;
use crate::ids::{EntryTime, Epoch, Generation, SessionId};
use crate::interactions::effects::Fate;
use crate::interactions::grants::StepGrants;
use crate::interactions::outgoing_signals::Receipt;
use crate::interactions::permits::Grant;
use crate::journal::{DEADLINE_KEY, Event, FiredTimer, Journal, Signal};
use crate::report::{Record, Report};
use crate::revision::resources::Resources;
use crate::revision::{RevisionId, RevisionSpec};
use crate::rollback::{Cut, Rollback, Rollbacks};
use crate::session::absence::{AwaitedRoles, Rests};
use crate::session::activity::Deaths;
use crate::session::binding::{Binding, Pin};
use crate::session::label_origins::Labels;
use crate::session::placement::{CheckpointRequest, DelegationId, Layout, Permit, Relocations, Stage};
use crate::session::steps::Reruns;
use crate::session::trace::TraceContext;
use crate::session::{Reshape, Session};
use crate::shared::Shared;
use crate::values::blobs::REFERENCE;
use crate::values::payload::Payload;

pub const TRIAL_CODE_KEPT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToAgent {
    /// Precedes the first assignment of the revision on a stream.
    Revision(RevisionId, #[serde(with = "crate::encoding::arc")] Arc<RevisionSpec>),
    /// The revisions that still exist.
    Revisions(BTreeSet<RevisionId>),
    Assign(Box<Assignment>),
    Notify {
        session: Generation,
        epoch: Epoch,
        notices: Notices,
    },
    /// The session is no longer this agent's in this epoch, or in any epoch if that is `None`.
    Revoke {
        session: Generation,
        epoch: Option<Epoch>,
    },
    /// The report with this sequence number has been applied.
    Acknowledge {
        session: Generation,
        epoch: Epoch,
        sequence: u64,
    },
    /// Follows the assignments and delegations with which a stream begins, and lists their sessions.
    Synchronized(BTreeSet<Generation>),
    /// Grants the agent a permit to run workers for another agent's session, or withdraws it with `None`.
    Delegation(Generation, Option<Permit>),
    /// From level 6. Precedes the trials of a revision, unless the last one was sent within [`TRIAL_CODE_KEPT`].
    TrialCode(RevisionId, #[serde(with = "crate::encoding::arc")] Arc<RevisionSpec>),
    /// From level 6. Replays a copy of a session against the revision that it names, without any effect.
    Trial(Box<Assignment>),
    /// From level 6. The session was terminated, and keeps its key and permits until the agent sends [`ToLeader::Vacated`].
    Vacate(Generation),
    /// From level 6. The restarts and moves that operators have asked for in this epoch.
    Relocate {
        session: Generation,
        epoch: Epoch,
        relocations: Box<Relocations>,
    },
    /// From level 7. The time of applications when this was sent.
    Time(EntryTime),
    /// From level 7. Answers [`ToLeader::Worker`]. A refusal may also follow a grant, if the token is revoked.
    Worker(ConnectionId, Result<WorkerGrant, WorkerRefusal>),
    /// From level 8. Follows each notification about a session that has a pin.
    Pin(Generation, Box<Pin>),
    /// From level 12. Begins each stream, and follows each change.
    Outages(Outages),
    /// From level 12. The agent ends the instances that it has kept of this evicted session, or with `None` of all.
    DiscardParked(Option<Generation>),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToLeader {
    Hello(Host),
    Report(Report),
    Stream(Generation, StreamEvent),
    /// Whether the agent is draining. A draining agent gets no new sessions, because it would release them at once.
    Draining(bool),
    /// The resources that the agent declares. `None` accepts every demand, as the embedded agent does by default.
    Resources(Option<Resources>),
    /// Asks to move a delegation to this stage.
    Delegation(DelegationId, Stage),
    /// Answers [`ToAgent::Trial`]; without a finding if the agent does not have the code.
    Finding {
        revision: RevisionId,
        session: Generation,
        finding: Option<Finding>,
    },
    /// Answers [`ToAgent::Vacate`] once no code of the session runs.
    Vacated(Generation),
    /// From level 7. An attached worker has connected or changed, or with `None` is gone. A new stream repeats all claims.
    Worker(ConnectionId, Option<Box<WorkerClaim>>),
    /// From level 11. Precedes the finding of a trial in which every role has come to wait, with all that the trial would have reported.
    Waits {
        revision: RevisionId,
        session: Generation,
        records: Vec<Record>,
    },
}

/// The result of a trial replay, which tests whether a session could move to another revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Finding {
    Compatible,
    /// The replay diverged. The text describes where and how.
    Differs(String),
    /// The session was not replayed, for this reason.
    Unchecked(String),
    /// The replay continues, and reports this change. Only an assignment with [`Feature::Matching`] has this or the next finding.
    Changed(String),
    /// The replay continues, but this call could not be compared with its record.
    Unverified(String),
    /// Answers the trial of a repair's dry run. From level 10 on.
    Rehearsed(Prognosis),
}

/// Where a repair stands once its roles have claimed what they can.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prognosis {
    /// The roles and keys of the calls past the line that no call has claimed.
    pub unclaimed: Vec<(RoleId, String)>,
    /// If the session pauses then, what it would do next.
    pub pauses_because: Option<String>,
}

/// Provisional output, which goes to the leader and not into the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamEvent {
    pub role: String,
    /// The key of the step attempt that emitted it; empty outside steps.
    pub scope: String,
    pub index: u64,
    /// `None` retracts the items of the scope from `index` on.
    pub payload: Option<Payload>,
}

/// Everything that an agent needs to run a session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    pub id: SessionId,
    pub generation: Generation,
    pub epoch: Epoch,
    pub revision: RevisionId,
    /// The session's protocol, if it differs from the revision's.
    pub network: Option<Shared<Network>>,
    pub seed: [u8; 16],
    /// The time at which the roles' logical clocks start.
    pub started: EntryTime,
    pub input: Payload,
    pub journals: Vec<Journal>,
    /// The keys under which roles wait for unfinished children.
    pub children: BTreeSet<(RoleId, String)>,
    /// The number of step outcomes so far.
    pub steps: u64,
    /// The number of reports applied in this epoch.
    pub sequence: u64,
    /// The number of recoveries so far.
    pub recoveries: u64,
    /// Set if the previous assignment ended with the loss of its agent.
    pub loss: Option<String>,
    pub notices: Notices,
    /// The feature level. The agent sends only the kinds of record that this level supports.
    pub level: Level,
    /// See [`Session::stable_keys`].
    pub stable_keys: bool,
    /// The previous assignment ended while every role was waiting.
    pub follows_eviction: bool,
    pub rollbacks: Option<Box<Rollbacks>>,
    pub workflow: String,
    /// Where callbacks reach the HTTP API; empty if the cluster does not know.
    pub public_url: String,
    pub trace: Option<TraceContext>,
    /// Set from [`Feature::Ledger`] on.
    pub reruns: Reruns,
    /// Set from [`Feature::Matching`] on.
    pub waits: BTreeMap<RoleId, OpenWaits>,
    pub binding: Binding,
    pub deaths: BTreeMap<RoleId, Deaths>,
    pub rests: Rests,
    pub awaited: AwaitedRoles,
    pub grants: StepGrants,
    /// Whether `max_concurrent_per_key` applies to it. Set from [`Feature::Grants`] on.
    pub holds_key: bool,
    /// See [`Session::start_labels`]. Set from [`Feature::Inheritance`] on.
    pub labels: Option<Labels>,
    /// See `Apps::deadline`. The leader sets it from [`Feature::Deadlines`] on.
    pub deadline: Option<EntryTime>,
    /// Set from [`Feature::Priorities`] on.
    pub priority: Option<i32>,
    /// See [`Session::scheduled_at`].
    pub scheduled_at: Option<EntryTime>,
}

/// The ids of a role's timers and waits that have no event yet. A question has its subject.
pub type OpenWaits = BTreeMap<String, Option<Payload>>;

fn open_waits(session: &Session) -> BTreeMap<RoleId, OpenWaits> {
    let mut waits = BTreeMap::<RoleId, OpenWaits>::new();
    for timer in session.timers.iter().filter(|it| it.outcome.is_none() && !it.key.starts_with(DEADLINE_KEY)) {
        waits.entry(timer.role).or_default().insert(timer.key.clone(), None);
    }
    for wait in session.signals.waits() {
        waits.entry(wait.role).or_default().insert(wait.listener.key.clone(), wait.listener.about.clone());
    }
    waits
}

fn visible_priority(session: &Session, level: Level) -> Option<i32> {
    level.has(Feature::Priorities).then(|| session.flow.priority())
}

impl From<&Session> for Assignment {
    fn from(session: &Session) -> Self {
        let is_extended = session.placement.rules().extensions;
        Assignment {
            id: session.id.clone(),
            generation: session.generation,
            epoch: session.placement.epoch,
            revision: session.revision,
            network: session.network.clone(),
            seed: session.seed,
            started: session.lifecycle.not_before,
            input: session.past.input.clone(),
            journals: session.past.roles.iter().map(|role| role.journal.clone()).collect(),
            children: session.children.awaited().collect(),
            steps: session.steps,
            sequence: session.placement.sequence,
            recoveries: session.past.activity.recovered,
            loss: session
                .past
                .activity
                .recoveries
                .last()
                .filter(|_| session.placement.epoch == session.placement.epoch_after_loss)
                .map(|it| it.cause.clone()),
            notices: session.into(),
            level: session.placement.level,
            rollbacks: session.rollbacks().filter(|it| is_extended || it.request.is_some()),
            stable_keys: session.stable_keys,
            follows_eviction: session.placement.evicted.is_some_and(|epoch| epoch.0 + 1 == session.placement.epoch.0),
            workflow: session.workflow.clone(),
            public_url: session.signals.inbox().map_or_default(|inbox| inbox.public_url.clone()),
            trace: session.traces.parent().cloned(),
            binding: session.binding.clone(),
            deaths: session.past.activity.deaths.clone(),
            rests: session.past.activity.rests.clone(),
            awaited: session.placement.awaited.as_ref().map_or_default(|it| it.roles.clone()),
            reruns: if session.placement.rules().reruns {
                session.past.activity.reruns.clone()
            } else {
                Reruns::default()
            },
            waits: if session.placement.rules().matching { open_waits(session) } else { BTreeMap::new() },
            grants: session.placement.grants.clone(),
            holds_key: session.placement.rules().grants && session.flow.max_concurrent_per_key().is_some(),
            labels: session.placement.rules().inheritance.then(|| session.start_labels()),
            deadline: None,
            priority: visible_priority(session, session.placement.level),
            scheduled_at: session.scheduled_at(),
        }
    }
}

impl Assignment {
    /// The assignment for a trial in a cluster at this level. A waiting session may last have run at a lower one.
    pub fn at_level(session: &Session, level: Level) -> Self {
        let reruns = session.past.activity.reruns.clone();
        let priority = visible_priority(session, level);
        Assignment {
            level,
            rollbacks: session.rollbacks(),
            priority,
            reruns,
            labels: level.has(Feature::Inheritance).then(|| session.start_labels()),
            waits: open_waits(session),
            ..session.into()
        }
    }

    /// Whether it is the copy for a repair's dry run, which is already cut, and needs its leftovers, signals and fired timers.
    pub fn is_rehearsal(&self) -> bool {
        self.rollbacks.as_ref().is_some_and(|it| it.is_rehearsal)
    }

    /// Whether its journals refer to blobs.
    pub fn has_blobs(&self) -> bool {
        let displaced = self.rollbacks.iter().flat_map(|rollbacks| rollbacks.values());
        self.journals.iter().flat_map(Journal::values).chain(displaced).any(|value| value.content_type == REFERENCE)
    }

    /// Changes a copy for a trial replay to the state that the session would have after this rewind. The trial decodes its result.
    pub fn rewind(&mut self, plan: &Rollback) {
        if self.is_rehearsal() {
            return;
        }
        self.cut(&plan.cuts);
        if let Some(supply) = plan.terms.as_ref().and_then(|terms| terms.supply.as_ref()) {
            self.rollbacks.get_or_insert_default().supply(supply, None);
        }
    }

    /// Changes a copy for a trial replay to the state that the session would have after these cuts and their compensations.
    pub fn cut(&mut self, cuts: &[Cut]) {
        // A trial runs no step, so it would wait forever for a settlement or a compensation.
        if let Some(rollbacks) = &mut self.rollbacks {
            rollbacks.request = None;
            for effects in rollbacks.effects.values_mut() {
                effects.displaced.retain(|_, it| it.is_loose);
                effects.supplied.clear();
            }
        }
        for cut in cuts {
            self.waits.remove(&cut.role);
            self.rests.remove(&cut.role);
            if let Some((rollbacks, journal)) = self.rollbacks.as_mut().zip(self.journals.get(cut.role.index())) {
                let calls = &mut rollbacks.of(cut.role).calls;
                calls.retain(|_, call| call.signature.is_none() || call.position < cut.to);
                for outcome in journal.events[journal.index_of(cut.to)..].iter().filter_map(Event::outcome) {
                    calls.remove(outcome.attempt.step());
                }
            }
            for (role, journal) in (0..).map(RoleId).zip(&mut self.journals) {
                journal.stored.retain(|stored| stored.from != cut.role || stored.index <= cut.sent.get(role));
                if role == cut.role {
                    journal.events.truncate(journal.index_of(cut.to));
                    (journal.begun, journal.failures) = Default::default();
                }
            }
        }
    }
}

/// Inputs from the cluster that the session's journals do not contain yet, such as fired timers, signals and stop requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notices {
    /// Grows with each change.
    pub version: u64,
    /// Why the session is stopping.
    pub stop: Option<String>,
    /// Whether a role whose replay diverges from its journal is cancelled at that point.
    pub cuts_replay: bool,
    /// Whether the agent must release the session for a pause.
    pub pause: bool,
    pub fired: Vec<(RoleId, FiredTimer)>,
    pub grants: Vec<Grant>,
    /// By the number of the outgoing signal.
    pub receipts: BTreeMap<u64, Receipt>,
    /// The agent keeps the signals that it has been sent, so a notification may omit them.
    pub signals: Vec<Signal>,
    /// The numbers of the signals whose senders get a reply, with the same omission.
    pub requests: Vec<u64>,
    pub reshape: Option<Box<Reshape>>,
    pub layout: Option<Box<Layout>>,
    pub checkpoint: Option<Box<CheckpointRequest>>,
}

impl From<&Session> for Notices {
    fn from(session: &Session) -> Self {
        Notices::after_signal(session, 0)
    }
}

impl Notices {
    /// For an agent that has the signals up to the number `sent`.
    pub fn after_signal(session: &Session, sent: u64) -> Self {
        let inbox = session.signals.inbox().filter(|_| session.placement.rules().known_requests);
        let requests = inbox.into_iter().flat_map(|inbox| &inbox.exchanges).map(|exchange| exchange.signal);
        Notices {
            version: session.version,
            stop: session.lifecycle.stop.as_ref().map(|stop| stop.reason.clone()),
            cuts_replay: session.lifecycle.stop.as_ref().is_some_and(|stop| stop.cuts_replay),
            pause: session.lifecycle.is_halted(),
            fired: session.timers.fired().collect(),
            grants: session.flow.grants().collect(),
            receipts: session.outgoing_signals.as_ref().map_or_default(|posts| posts.awaited(session.placement.epoch)),
            signals: session.signals.buffered.iter().filter(|signal| signal.number > sent).cloned().collect(),
            requests: requests.filter(|number| *number > sent).collect(),
            reshape: session.reshape.clone(),
            layout: session.placement.layout.clone(),
            checkpoint: session.placement.checkpoint.clone(),
        }
    }
}

/// The directive with the pending requests, if any. It follows each assignment and notification.
pub fn relocation_directive(session: &Session) -> Option<ToAgent> {
    let relocations = session.placement.relocations.clone()?;
    Some(ToAgent::Relocate { session: session.generation, epoch: session.placement.epoch, relocations })
}

impl Prognosis {
    /// Decides the fates in a plan that depend on the calls which the roles make.
    pub fn settle(&self, plan: &mut Rollback) {
        let unclaimed: BTreeSet<(RoleId, &str)> = self.unclaimed.iter().map(|(role, key)| (*role, &**key)).collect();
        for step in &mut plan.steps {
            step.fate = match (step.fate, unclaimed.contains(&(step.role, &*step.key))) {
                (Fate::Kept | Fate::Reversible | Fate::Irreversible, false) => Fate::Unchanged,
                (Fate::Kept, true) => Fate::Repeated,
                (Fate::Reversible, true) => Fate::Compensated,
                (Fate::Irreversible, true) => Fate::Uncompensated,
                (fate, _) => fate,
            };
        }
    }
}
