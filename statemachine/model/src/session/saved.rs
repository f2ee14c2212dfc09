//! Defines and takes a copy of a session's progress, from which another session, such as a fork or a restored one, continues.
//!
//! The journals are consistent after every entry, so taking a copy stops no role. The new session replays them as after the loss of
//! an agent. It keeps the seed, and so the roles' random numbers and idempotency keys.

use rekindle_protocol::network::Network;

use super::Session;
use super::flow::Flow;
use super::label_origins::Labels;
use super::lineage::EarlierCopy;
use super::provenance::Provenance;
use super::steps::StepSummary;
use crate::cluster::features::Feature;
use crate::ids::EntryTime;
use crate::interactions::inbox::Inbox;
use crate::interactions::timers::Timers;
use crate::journal::{Event, Journal, Question, Signal};
use crate::reply::Refusal;
use crate::revision::RevisionSpec;
use crate::revision::workflows::qualified;
use crate::rollback::Rollbacks;
use crate::rollback::rewind::Rewind;
use crate::shared::Shared;
use crate::values::payload::Payload;

#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent, and each is stored by its name")]
pub struct Saved {
    pub app: String,
    pub network: Shared<Network>,
    pub seed: [u8; 16],
    pub input: Payload,
    /// The time at which the roles' logical clocks started.
    pub started: EntryTime,
    pub roles: Vec<(Journal, Option<Box<Question>>)>,
    pub timers: Timers,
    pub signals: Vec<Signal>,
    pub signalled: u64,
    pub steps: u64,
    pub past_steps: Vec<StepSummary>,
    /// Counts the resizes of role families, to distinguish a member that is added again from its predecessor.
    pub version: u64,
    /// The external roles, whose journals differ in kind from those of roles with code.
    pub external: Vec<String>,
    /// See [`Session::stable_keys`].
    pub stable_keys: bool,
    /// See [`Session::has_unchecked_past`].
    pub has_unchecked_past: bool,
    /// Absent in a copy from before level 6.
    pub rollbacks: Option<Box<Rollbacks>>,
    pub workflow: String,
    pub inbox: Option<Box<Inbox>>,
    pub flow: Flow,
    /// See [`Session::start_labels`]. `None` if the session has not run at feature level 12, so that no role has read them.
    pub labels: Option<Labels>,
    /// See [`Session::apps`].
    pub apps: String,
    /// See [`Start::sessions`](super::Start::sessions).
    pub sessions: String,
    /// Empty unless the copy is for forks.
    pub earlier: Vec<EarlierCopy>,
    /// The history keeps the blobs that it refers to.
    pub keeps_blobs: bool,
    /// It is the initial state of a fork, and its last rollback is the fork's.
    pub starts_fork: bool,
    /// That of the fork which it starts.
    pub provenance: Option<Box<Provenance>>,
    /// See [`Provenance::scheduled_at`].
    pub scheduled_at: Option<EntryTime>,
}

impl Saved {
    pub fn of(session: &Session, spec: &RevisionSpec) -> Result<Self, Refusal> {
        let id = &session.id;
        if session.lifecycle.stop.is_some() {
            return Err(Refusal::Invalid(format!("session `{id}` is stopping, so no session could continue from it")));
        }
        if !session.children.unfinished.is_empty() {
            return Err(Refusal::Invalid(format!(
                "session `{id}` has unfinished child sessions, which a snapshot cannot include\n\
                 hint: retry when they have finished, or use `rekindle cluster snapshot save`"
            )));
        }
        Ok(Saved::copy(session, spec))
    }

    /// Copies a session without its children. A role that was waiting for one requests it again.
    pub fn copy(session: &Session, spec: &RevisionSpec) -> Self {
        Saved {
            app: spec.app.clone(),
            network: session.network(spec).clone(),
            seed: session.seed,
            input: session.past.input.clone(),
            started: session.lifecycle.not_before,
            roles: session.past.roles.iter().map(|role| (role.journal.clone(), role.question.clone())).collect(),
            timers: session.timers.clone(),
            signals: session.signals.buffered.clone(),
            signalled: session.signals.count,
            steps: session.steps,
            past_steps: session.past.activity.past_steps.clone(),
            version: session.version,
            external: spec.external_roles(),
            workflow: session.workflow.clone(),
            inbox: session.signals.inbox.clone(),
            apps: session.apps.clone(),
            sessions: session.session_prefix().to_owned(),
            stable_keys: session.stable_keys,
            has_unchecked_past: session.has_unchecked_past,
            rollbacks: session
                .placement
                .level
                .has(Feature::Extensions)
                .then(|| session.rollbacks().unwrap_or_default()),
            flow: session.flow.options(),
            labels: session.placement.rules().inheritance.then(|| session.start_labels()),
            earlier: Vec::new(),
            keeps_blobs: false,
            starts_fork: false,
            scheduled_at: session.scheduled_at(),
            provenance: None,
        }
    }

    /// Copies a session with the checkpoints that its app keeps for forks, and that its code can replay.
    pub fn for_forks(session: &Session, spec: &RevisionSpec) -> Self {
        let is_kept = |copy: &&EarlierCopy| spec.kept_checkpoints > 0 && copy.revision == session.revision;
        let earlier = session.past.earlier.iter().filter(is_kept).cloned().collect();
        Saved { earlier, keeps_blobs: true, ..Saved::copy(session, spec) }
    }

    /// The result of `copy` for a session that has finished. Its journals and its ledger are moved instead of copied.
    pub fn take(session: &mut Session, copy: impl FnOnce(&Session) -> Saved) -> Self {
        let (roles, rollbacks) = (std::mem::take(&mut session.past.roles), session.take_rollbacks());
        let saved = copy(session);
        Saved {
            roles: roles.into_iter().map(|role| (role.journal, role.question)).collect(),
            rollbacks: saved.rollbacks.map(|blank| rollbacks.unwrap_or(blank)),
            ..saved
        }
    }

    pub fn journals(&self) -> impl Iterator<Item = &Journal> {
        self.roles.iter().map(|(journal, _)| journal)
    }

    /// The name by which clients start its workflow.
    pub fn name(&self) -> String {
        qualified(&self.app, &self.workflow)
    }

    /// Each role with the number of its events so far.
    pub fn positions(&self) -> impl Iterator<Item = (&str, u64)> {
        self.network.roles.iter().zip(&self.roles).map(|(role, (journal, _))| (role.name.as_str(), journal.end()))
    }

    /// The state in each role's checkpoint.
    pub fn checkpoints_mut(&mut self) -> impl Iterator<Item = Option<&mut Payload>> {
        self.roles.iter_mut().map(|(journal, _)| journal.checkpoint.as_mut().map(|checkpoint| &mut checkpoint.state))
    }

    /// The values that may be in the blob store.
    pub fn values_mut(&mut self) -> Vec<&mut Payload> {
        let mut values = vec![&mut self.input];
        values.extend(self.signals.iter_mut().map(|signal| &mut signal.payload));
        values.extend(self.timers.results_mut());
        values.extend(self.earlier.iter_mut().flat_map(|copy| &mut copy.blobs));
        values.extend(self.rollbacks.iter_mut().flat_map(|rollbacks| rollbacks.values_mut()));
        for (journal, _) in &mut self.roles {
            values.extend(journal.checkpoint.as_mut().map(|checkpoint| &mut checkpoint.state));
            values.extend(journal.stored.iter_mut().map(|stored| &mut stored.message.payload));
            values.extend(journal.events.iter_mut().filter_map(|event| match event {
                Event::Step(outcome) => Some(&mut outcome.value),
                Event::Signal(signal) => Some(&mut signal.payload),
                Event::Taken(taken) => Some(&mut taken.payload),
                Event::Fired(timer) => Some(&mut timer.outcome.as_mut()?.result),
                Event::Sent { .. }
                | Event::Received { .. }
                | Event::Output
                | Event::Cancelled
                | Event::Shown
                | Event::Stopped(_)
                | Event::Withdrawn(_)
                | Event::Elapsed(_) => None,
            }));
        }
        values
    }
}

impl Saved {
    /// Gives this copy the request of a fork, and makes its steps the original's.
    pub fn fork(&mut self, rewind: Rewind) {
        let (request, inherited, history, held) = (Some(rewind), self.steps, Vec::new(), Vec::new());
        let rollbacks =
            Rollbacks { request, inherited, held, replies: Vec::new(), history, refusal: None, ..self.rollbacks() };
        self.rollbacks = Some(Box::new(rollbacks));
        self.keeps_blobs = false;
    }

    pub fn rollbacks(&self) -> Rollbacks {
        let unrecorded = || Rollbacks { unrecorded: self.steps, ..Rollbacks::default() };
        self.rollbacks.as_deref().cloned().unwrap_or_else(unrecorded)
    }
}
