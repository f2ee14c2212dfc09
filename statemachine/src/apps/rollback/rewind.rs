//! Rewinds and forks: rollbacks that an operator asks for.
//!
//! The session holds the request until its agent performs it, so a rewind takes the same path as the rollback after a failure. A fork
//! is a session that starts from a copy with such a request.

use std::collections::BTreeSet;

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::Network;
use serde::{Deserialize, Serialize};

use super::plan::Bound;
use super::{Cut, Origin, Reason, Rollback, Rollbacks, Timeline, Trace};
use crate::apps::command::{AppReply, Refusal};
use crate::apps::directive::Assignment;
use crate::apps::journal::{Attempt, Event, Journal, Verdict};
use crate::apps::revision::{RevisionId, RevisionSpec, unknown_role};
use crate::apps::saved::Saved;
use crate::apps::session::{AppSession, Phase};
use crate::apps::{ApplyContext, control, limits, reshaping};
use crate::ids::{EntryTime, Generation, SessionId};
use crate::printable::excerpt;
use crate::shared::Shared;

/// How many steps an error message lists.
const LISTED_STEPS: usize = 12;
/// The `order` of an attempt without an outcome.
const OPEN: u64 = u64::MAX;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rewind {
    /// Distinguishes this request from the session's earlier ones.
    pub number: u64,
    /// A fork without a target continues from the point that its original has reached, or at which it was stopped.
    pub target: Option<Target>,
    pub is_fork: bool,
    /// The session first moves to this revision, with this protocol.
    pub upgrade: Option<(RevisionId, Shared<Network>)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub role: RoleId,
    /// The key of the step before which the role resumes. With `None`, it resumes at its checkpoint.
    pub step: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewindRequest {
    pub id: SessionId,
    pub rewind: Rewind,
}

impl Rewind {
    /// The positions to which roles must roll back. `is_open` returns whether the target role has begun the step with this key.
    pub fn bounds(&self, trace: &Trace<'_>, is_open: impl Fn(RoleId, &str) -> bool) -> Result<Vec<Bound>, String> {
        let stopped = trace.network.role_ids().zip(&trace.timelines).filter_map(|(role, timeline)| {
            let (position, _) = timeline.numbered().find(|(_, event)| **event == Event::Cancelled)?;
            Some(Bound { role, position, reason: Reason::Stopped })
        });
        let mut bounds: Vec<Bound> = stopped.collect();
        if let Some(Target { role, step }) = &self.target {
            let timeline = trace.timelines.get(role.index()).ok_or("the protocol no longer has the role")?;
            let position = match step {
                Some(key) => first_attempt(timeline, key).or(is_open(*role, key).then(|| timeline.end())),
                None => Some(timeline.base.position),
            };
            let name = trace.network.role_name(*role);
            if timeline.base.down {
                return Err(format!("role `{name}` has crashed or was removed, and cannot run again"));
            }
            let position = position.ok_or_else(|| format!("role `{name}` has saved a checkpoint after the step"))?;
            bounds.push(Bound { role: *role, position, reason: Reason::Requested { step: step.clone() } });
        }
        Ok(bounds)
    }

    /// The origin and the cause of its rollback.
    pub fn describe(&self) -> (Origin, String) {
        let (origin, cause) = if self.is_fork {
            (Origin::Fork, "the session is a fork")
        } else {
            (Origin::Rewind, "a client asked for a rewind")
        };
        (origin, cause.to_owned())
    }
}

fn first_attempt(timeline: &Timeline<'_>, key: &str) -> Option<u64> {
    let is_its = |event: &Event| event.outcome().is_some_and(|outcome| outcome.attempt.step() == key);
    timeline.numbered().find(|(_, event)| is_its(event)).map(|(position, _)| position)
}

/// The attempts in a journal before any cleanup, oldest first, each with its `order` and whether it failed.
fn attempts(journal: &Journal) -> impl Iterator<Item = (&Attempt, u64, bool)> {
    let outcomes = journal.events.iter().take_while(|event| **event != Event::Cancelled).filter_map(Event::outcome);
    let ended = outcomes.map(|outcome| (&outcome.attempt, outcome.order, outcome.verdict != Verdict::Ok));
    ended.chain(journal.begun.iter().map(|attempt| (attempt, OPEN, false)))
}

impl Saved {
    /// Resolves the rewind target that an operator has named. `step` is a key, or a step name that stands for its last call. With neither a
    /// role nor a step, the target is the latest failed step after which no step of its role has ended.
    pub fn target(&self, role: Option<&str>, step: Option<&str>) -> Result<Option<Target>, Refusal> {
        let names: Vec<&str> = self.network.roles.iter().map(|role| role.name.as_str()).collect();
        let only = role.map(|name| self.network.role(name).ok_or_else(|| unknown_role(name, &names))).transpose()?;
        let journals = self.network.role_ids().zip(self.journals());
        let journals = journals.filter(|(id, _)| only.is_none_or(|only| only == *id));
        let mut all: Vec<_> = journals.flat_map(|(id, it)| attempts(it).map(move |attempt| (id, attempt))).collect();
        all.sort_by_key(|(_, (_, order, _))| *order);
        let target = |role: RoleId, attempt: &Attempt| Target { role, step: Some(attempt.step().to_owned()) };
        let Some(step) = step else {
            let mut seen = BTreeSet::new();
            let mut last = all.iter().rev().filter(|(id, (_, order, _))| *order != OPEN && seen.insert(*id));
            let failed = last.find(|(_, (.., has_failed))| *has_failed).map(|(id, (it, ..))| target(*id, it));
            return Ok(only.map(|role| Target { role, step: None }).or(failed));
        };
        all.dedup_by_key(|(id, (attempt, ..))| (*id, attempt.step()));
        let mut found = all.iter().rev().filter(|(_, (attempt, ..))| attempt.step() == step || attempt.name == step);
        let shown = excerpt(step, limits::NAME_BYTES);
        let Some((role, (attempt, ..))) = found.next() else {
            let describe = |(id, (attempt, ..)): &(RoleId, (&Attempt, u64, bool))| {
                format!("`{}` of `{}`", excerpt(attempt.step(), limits::NAME_BYTES), names[id.index()])
            };
            let kept: Vec<String> = all[all.len().saturating_sub(LISTED_STEPS)..].iter().map(describe).collect();
            let kept = if kept.is_empty() { "none".to_owned() } else { kept.join(", ") };
            return Err(Refusal::Invalid(format!(
                "no step `{shown}` has run since the last checkpoint; the steps that are available: {kept}"
            )));
        };
        if let Some((other, _)) = found.find(|(other, _)| other != role) {
            let (one, other) = (names[other.index()], names[role.index()]);
            return Err(Refusal::Invalid(format!(
                "roles `{one}` and `{other}` both have a step `{shown}`: name a role"
            )));
        }
        Ok(Some(target(*role, attempt)))
    }

    /// Previews a rewind of the session as recorded in the log. Unless `is_running`, nondeterministic roles have lost their instances.
    pub fn plan(
        &self,
        spec: &RevisionSpec,
        rewind: &Rewind,
        is_running: bool,
        now: EntryTime,
    ) -> Result<Rollback, Refusal> {
        let journals: Vec<&Journal> = self.journals().collect();
        let trace = Trace::of(spec, &self.network, &journals);
        let is_open = |role: RoleId, key: &str| journals[role.index()].begun.iter().any(|it| it.step() == key);
        let refuse = |why: String| Refusal::Invalid(format!("the session cannot go back that far: {why}"));
        let mut bounds = rewind.bounds(&trace, is_open).map_err(refuse)?;
        let cannot_replay = |role| spec.policy(self.network.role_name(role)) == super::Policy::Checkpoint;
        let lost = self
            .network
            .role_ids()
            .zip(&trace.timelines)
            .filter(|(role, timeline)| !is_running && cannot_replay(*role) && !timeline.events.is_empty());
        bounds.extend(lost.map(|(role, timeline)| Bound { role, position: timeline.end(), reason: Reason::Lost }));
        let (origin, cause) = rewind.describe();
        let planned = trace.plan(&bounds, |role| cannot_replay(role).then(Vec::new), (origin, cause, now));
        let mut rollback = planned.map_err(|why| refuse(format!("{why}\nhint: name a later step")))?;
        let cut_journal = |cut: &Cut| {
            let journal = journals[cut.role.index()];
            (journal.events[journal.index_of(cut.to)..].to_vec(), journal.begun.clone())
        };
        self.rollbacks().cut(&mut rollback, "", cut_journal);
        Ok(rollback)
    }

    /// Turns this copy into the initial state of a fork.
    pub fn fork(&mut self, rewind: Rewind) {
        let (request, inherited, history, held) = (Some(rewind), self.steps(), Vec::new(), Vec::new());
        let rollbacks = Rollbacks { request, inherited, held, replies: Vec::new(), history, ..self.rollbacks() };
        self.rollbacks = Some(Box::new(rollbacks));
    }

    fn rollbacks(&self) -> Rollbacks {
        let unrecorded = || Rollbacks { unrecorded: self.steps(), ..Rollbacks::default() };
        self.rollbacks.as_deref().cloned().unwrap_or_else(unrecorded)
    }
}

impl Assignment {
    /// Changes a copy for a trial replay to the state that the session would have after these cuts and their compensations.
    pub fn cut(&mut self, cuts: &[Cut]) {
        for cut in cuts {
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

impl AppSession {
    /// Gives the new steps of a fork idempotency keys that differ from those of its original and of other forks.
    pub(in crate::apps) fn separate_from_original(&mut self) {
        let (execution, roles) = (format!("{}.0", self.generation), self.roles.len());
        let rollbacks = self.rollbacks_mut();
        if rollbacks.request.as_ref().is_some_and(|request| request.is_fork) {
            (0..).map(RoleId).take(roles).for_each(|role| rollbacks.of(role).execution.clone_from(&execution));
        }
    }
}

pub(in crate::apps) fn request(context: &mut ApplyContext<'_>, request: &RewindRequest) -> Result<AppReply, Refusal> {
    let (session, id) = (control::unfinished(context, &request.id)?, &request.id);
    if session.stop.is_some() {
        return Err(Refusal::Invalid(format!("session `{id}` is stopping\nhint: fork it when it has finished")));
    }
    if session.rollbacks.as_ref().is_some_and(|it| it.request.is_some()) || session.reshape.is_some() {
        return Err(Refusal::QueueFull(format!("session `{id}` has a rewind, resize or upgrade pending")));
    }
    let (generation, number) = (session.generation, context.entry);
    context.change(generation, |session, _, effects| {
        session.rollbacks_mut().request = Some(Rewind { number, is_fork: false, ..request.rewind.clone() });
        session.lift_pause();
        if session.phase == Phase::Paused {
            session.phase = if session.admitted { Phase::Ready } else { Phase::Delayed };
        }
        session.notify(effects);
    })?;
    upgrade(context, generation);
    Ok(AppReply::Done)
}

/// Moves an unassigned session to the revision that its pending rewind names.
pub(super) fn upgrade(context: &mut ApplyContext<'_>, generation: Generation) {
    let session = context.state.session(generation).filter(|session| session.host().is_none());
    let pending = session.and_then(|session| session.rollbacks.as_ref()?.request.as_ref()?.upgrade.clone());
    let Some((revision, network)) = pending else { return };
    let outcome = reshaping::request(context, generation, revision, &network);
    let now = context.now;
    // The session exists: it was found above.
    drop(context.change(generation, |session, _, _| match outcome {
        Ok(_) => session.rollbacks_mut().request.iter_mut().for_each(|rewind| rewind.upgrade = None),
        Err(refusal) => {
            session.rollbacks_mut().request = None;
            session.log_error(format!("the rewind was dropped, because its upgrade failed: {refusal}"), now);
        }
    }));
}
