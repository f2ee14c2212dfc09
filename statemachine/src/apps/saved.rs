//! A copy of an unfinished session, from which another session continues.
//!
//! The journals are consistent after every entry, so taking a copy stops no role. The new session replays them as after the loss of
//! an agent. It keeps the seed, and so the roles' random numbers and idempotency keys.

use std::collections::BTreeMap;

use rekindle_protocol::network::Network;
use serde::{Deserialize, Serialize};

use super::command::{AppReply, Refusal, Start};
use super::flow::Flow;
use super::inbox::Inbox;
use super::journal::{Event, Journal, Question, Signal};
use super::payload::Payload;
use super::revision::{RevisionId, RevisionSpec};
use super::rollback::Rollbacks;
use super::session::{AppSession, Outputs, RoleState, Timer};
use super::summary::StepSummary;
use super::workflows::qualified;
use super::{ApplyContext, scheduling};
use crate::features::Feature;
use crate::ids::{EntryTime, Epoch, SessionId};
use crate::shared::Shared;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Saved {
    pub app: String,
    pub network: Shared<Network>,
    pub(crate) seed: [u8; 16],
    pub(crate) input: Payload,
    /// The time at which the roles' logical clocks started.
    pub(crate) started: EntryTime,
    pub(crate) roles: Vec<(Journal, Option<Box<Question>>)>,
    pub(crate) timers: Vec<Timer>,
    pub(crate) signals: Vec<Signal>,
    pub(crate) signalled: u64,
    pub(crate) steps: u64,
    pub(crate) past_steps: Vec<StepSummary>,
    /// Counts the resizes of role families, to distinguish a member that is added again from its predecessor.
    pub(crate) version: u64,
    /// The external roles, whose journals differ in kind from those of roles with code.
    pub(crate) external: Vec<String>,
    /// See [`AppSession::stable_keys`].
    pub stable_keys: bool,
    /// Absent in a copy from before level 6.
    pub rollbacks: Option<Box<Rollbacks>>,
    pub workflow: String,
    pub inbox: Option<Box<Inbox>>,
    pub flow: Flow,
    /// See [`AppSession::apps`].
    pub apps: String,
}

/// Starts a session from a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub id: SessionId,
    /// The revision to run. The leader has checked that its protocol matches the saved session's.
    pub revision: RevisionId,
    pub timeout_ms: Option<u64>,
    pub labels: BTreeMap<String, String>,
    pub saved: Saved,
}

impl Saved {
    pub fn of(session: &AppSession, spec: &RevisionSpec) -> Result<Self, Refusal> {
        let id = &session.id;
        if session.stop.is_some() {
            return Err(Refusal::Invalid(format!("session `{id}` is stopping, so no session could continue from it")));
        }
        if !session.children.is_empty() {
            return Err(Refusal::Invalid(format!(
                "session `{id}` has unfinished child sessions, which a snapshot cannot include\n\
                 hint: retry when they have finished, or use `rekindle cluster snapshot save`"
            )));
        }
        Ok(Saved::copy(session, spec))
    }

    /// Copies a session without its children. A role that was waiting for one requests it again.
    pub fn copy(session: &AppSession, spec: &RevisionSpec) -> Self {
        Saved {
            app: spec.app.clone(),
            network: session.network(spec).clone(),
            seed: session.seed,
            input: session.input.clone(),
            started: session.not_before,
            roles: session.roles.iter().map(|role| (role.journal.clone(), role.question.clone())).collect(),
            timers: session.timers.clone(),
            signals: session.signals.clone(),
            signalled: session.signalled,
            steps: session.steps,
            past_steps: session.past_steps.clone(),
            version: session.version,
            external: spec.external_roles(),
            workflow: session.workflow.clone(),
            inbox: session.inbox.clone(),
            apps: session.apps.clone(),
            stable_keys: session.stable_keys,
            rollbacks: session.level.has(Feature::Extensions).then(|| session.rollbacks().unwrap_or_default()),
            flow: session.flow(),
        }
    }

    pub(super) fn journals(&self) -> impl Iterator<Item = &Journal> {
        self.roles.iter().map(|(journal, _)| journal)
    }

    pub(super) fn steps(&self) -> u64 {
        self.steps
    }

    /// The name by which clients start its workflow.
    pub fn name(&self) -> String {
        qualified(&self.app, &self.workflow)
    }

    /// Each role with the number of its events so far.
    pub fn positions(&self) -> impl Iterator<Item = (&str, u64)> {
        self.network.roles.iter().zip(&self.roles).map(|(role, (journal, _))| {
            let base = journal.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.progress.position);
            (role.name.as_str(), base + journal.events.len() as u64)
        })
    }

    /// The values that may be in the blob store.
    pub fn values_mut(&mut self) -> Vec<&mut Payload> {
        let mut values = vec![&mut self.input];
        values.extend(self.signals.iter_mut().map(|signal| &mut signal.payload));
        values.extend(self.timers.iter_mut().filter_map(|timer| Some(&mut timer.outcome.as_mut()?.result)));
        values.extend(self.rollbacks.iter_mut().flat_map(|rollbacks| rollbacks.values_mut()));
        for (journal, _) in &mut self.roles {
            values.extend(journal.checkpoint.as_mut().map(|checkpoint| &mut checkpoint.state));
            values.extend(journal.stored.iter_mut().map(|stored| &mut stored.message.payload));
            values.extend(journal.events.iter_mut().filter_map(|event| match event {
                Event::Step(outcome) => Some(&mut outcome.value),
                Event::Signal(signal) => Some(&mut signal.payload),
                Event::Taken(taken) => Some(&mut taken.payload),
                Event::Fired(timer) => Some(&mut timer.outcome.as_mut()?.result),
                Event::Sent { .. } | Event::Received { .. } | Event::Output | Event::Cancelled => None,
            }));
        }
        values
    }

    fn is_consistent(&self) -> bool {
        let mut named = self.timers.iter().map(|timer| timer.role).chain(self.signals.iter().map(|signal| signal.role));
        let rollbacks = self.rollbacks.iter();
        let mut affected =
            rollbacks.flat_map(|it| it.effects.keys().copied().chain(it.held_outputs().map(|(role, _)| role)));
        self.roles.len() == self.network.roles.len()
            && affected.all(|role| role.index() < self.roles.len())
            && named.all(|role| role.index() < self.roles.len())
            && self.version < u64::MAX / 2
    }

    /// Gives a new session this progress. Its outputs are numbered from 1, and its roles' failures are counted from zero.
    pub(super) fn copy_into(&self, session: &mut AppSession, now: EntryTime) {
        let role = |(journal, question): &(Journal, Option<Box<Question>>)| RoleState {
            journal: Journal { failures: <_>::default(), ..journal.clone() },
            question: question.clone(),
            outputs: Outputs::default(),
        };
        session.roles = self.roles.iter().map(role).collect();
        session.timers.clone_from(&self.timers);
        session.signals.clone_from(&self.signals);
        session.inbox.clone_from(&self.inbox);
        session.past_steps.clone_from(&self.past_steps);
        (session.signalled, session.steps, session.version) = (self.signalled, self.steps, self.version);
        session.not_before = self.started.min(now);
        if self.rollbacks.is_some() {
            session.rollbacks.clone_from(&self.rollbacks);
            session.level = Feature::Extensions.since();
            session.separate_from_original();
        }
        // The session counts as having run, so that a cancellation compensates its steps.
        session.epoch = Epoch(1);
        session.measure();
    }
}

pub(super) fn restore(context: &mut ApplyContext<'_>, restore: &Restore) -> Result<AppReply, Refusal> {
    let Restore { id, revision, timeout_ms, labels, saved } = restore;
    if !saved.is_consistent() {
        return Err(Refusal::Invalid("the snapshot is damaged: its roles are not those of its protocol".to_owned()));
    }
    let spec = context.state.revision(*revision).and_then(|it| it.spec.workflow(&saved.workflow));
    if spec.is_some_and(|spec| spec.external_roles() != saved.external) {
        return Err(Refusal::Invalid(format!(
            "the latest revision of app `{}` has other external roles than the snapshot\nhint: deploy the roles that the session had",
            saved.app
        )));
    }
    let mut start = Start {
        app: saved.name(),
        id: id.clone(),
        input: saved.input.clone(),
        timeout_ms: *timeout_ms,
        labels: labels.clone(),
        seed: saved.seed,
        network: Some((*revision, saved.network.clone())),
        flow: saved.flow.clone(),
        ..Start::default()
    };
    start.apps.clone_from(&saved.apps);
    scheduling::start_from(context, &start, Some(saved))
}
