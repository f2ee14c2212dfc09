//! A trial replays a copy of a session's journals against other code, to find out whether the session could move to that code.
//!
//! A trial ends when each role has handled its last answers, and has shown its next action or waits. A role that never
//! blocks gets 5 s for those answers, or 30 s without a pending request. After two minutes without progress, the
//! verdict is `unchecked`. A trial cannot see past the end of the journal. Under `"report"`, a changed request runs
//! under the key of an interrupted one, and a later request may still stop the session when it fits a taken record
//! better. So the verdict "changed" does not promise that the session completes.
//!
//! Invariant: a trial has no effect. No step runs, and nothing is reported or streamed.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::directive::{Finding, Prognosis};
use rekindle_model::ids::EntryTime;
use rekindle_model::revision::Policy;
use rekindle_model::session::absence::Need;
use rekindle_model::values::payload::truncated;
use rekindle_protocol::image::RoleId;

use super::review;
use crate::interactions::{CallLog, Decoding, Findings};
use crate::journal::{Env, Track};
use crate::supervisor::effects::compensation;
use crate::supervisor::{Failure, Gate, Lifecycle, NEVER, Role, Slot, coded_roles};

/// How long a role that never blocks gets to handle its last answers.
const HANDLING_TIMEOUT_MS: u64 = 5_000;
/// How long such a role gets if it has no request pending, and so may be computing.
const SILENCE_TIMEOUT_MS: u64 = 30_000;
/// A trial gives up on replays that have begun, and that make no progress for this long.
const STANDSTILL_TIMEOUT_MS: u64 = 120_000;

/// The moment at which a role was first seen at the end of its journal.
#[derive(Debug)]
struct End {
    position: u64,
    /// Set if it had already requested a step, which then does not show that it has handled its last answers.
    deadline: Option<EntryTime>,
    /// When it counts as waiting, although it has not blocked. Set once its code has started.
    limit: Option<EntryTime>,
}

#[derive(Debug, Default)]
pub(super) struct Trial {
    difference: Option<Finding>,
    ends: BTreeMap<RoleId, End>,
    /// The roles that fail at the same point as with their original code.
    failing: BTreeSet<RoleId>,
    /// Set while all roles wait. The dry run of a repair gives up then, because no timer fires and no child ends in a trial.
    idle_deadline: Option<EntryTime>,
    /// The sum of the roles' positions, and when the trial gives up unless that has changed.
    standstill: Option<(u64, EntryTime)>,
}

impl Trial {
    pub(super) fn note_failure(&mut self, slot: &mut Slot, env: &Env, failure: Failure) {
        let Slot { track, role: Some(role), .. } = slot else { return };
        role.restart_at(NEVER);
        let is_replayed = track.recorded().is_none() && role.instance.matcher.dispute.is_none();
        if is_replayed && (role.failures.count > 0 || track.was_ended()) {
            self.failing.insert(track.role);
            return;
        }
        let (name, event) = (env.network.role_name(track.role), track.progress.position);
        let rolls_back = track.policy == Policy::ReplayOrRollBack && matches!(failure, Failure::Violation(_));
        let difference = truncated(match failure {
            Failure::Exception { error, .. } => format!("role `{name}` raises {error} after event {event}"),
            Failure::Violation(what) => format!("role `{name}`: {what}"),
            Failure::Process { cause, .. } => format!("the worker of role `{name}` {cause}"),
        });
        self.difference.get_or_insert(if rolls_back {
            Finding::Unchecked(format!("it would roll back, because of {difference}"))
        } else if env.spec.has_candidate() && env.spec.candidate_for(name).is_none() {
            Finding::Unchecked(format!("another service has failed: {difference}"))
        } else {
            Finding::Differs(difference)
        });
    }

    /// Notes the roles that have reached the ends of their journals. Returns when to look again.
    pub(super) fn observe(&mut self, slots: &[Slot], env: &Env) -> Option<EntryTime> {
        for Slot { track, role, .. } in slots {
            let Some(role) = role.as_ref().filter(|role| is_replayed(track, role, env)) else { continue };
            let deadline = (!role.instance.steps.is_empty()).then_some(EntryTime(env.now.0 + HANDLING_TIMEOUT_MS));
            let end = End { position: track.progress.position, deadline, limit: None };
            let end = self.ends.entry(track.role).or_insert(end);
            let timeout_ms = if role.instance.pending() > 0 { HANDLING_TIMEOUT_MS } else { SILENCE_TIMEOUT_MS };
            let limit = role.instance.has_shown_edition.then_some(EntryTime(env.now.0 + timeout_ms));
            end.limit = end.limit.into_iter().chain(limit).min();
        }
        let progress = slots.iter().map(|slot| slot.track.progress.position).sum();
        let running = coded_roles(slots).filter(|role| role.lifecycle == Lifecycle::Running);
        let has_begun = running.map(|role| role.instance.has_shown_edition).min() == Some(true);
        let unchanged = self.standstill.filter(|(before, _)| *before == progress);
        self.standstill =
            has_begun.then(|| unchanged.unwrap_or((progress, EntryTime(env.now.0 + STANDSTILL_TIMEOUT_MS))));
        let is_idle = coded_roles(slots).all(|role| only_waits(role) || role.instance.runs_a_step());
        self.idle_deadline = is_idle.then(|| self.idle_deadline.unwrap_or(EntryTime(env.now.0 + HANDLING_TIMEOUT_MS)));
        let ends = self.ends.values().flat_map(|end| [end.deadline, end.limit]);
        ends.chain([self.idle_deadline, self.standstill.map(|(_, at)| at)]).flatten().filter(|at| *at > env.now).min()
    }

    /// The trial's result. `None` until every role has replayed its journal and has shown its next action.
    pub(super) fn finding(&mut self, slots: &[Slot], env: &Env, calls: &CallLog) -> Option<Finding> {
        let decoding = &calls.findings.decoding;
        if let Decoding::Failed(why) = decoding {
            return Some(Finding::Differs(why.clone()));
        }
        if self.difference.is_some() {
            return self.difference.take();
        }
        if self.standstill.is_some_and(|(_, at)| at <= env.now) {
            return Some(Finding::Unchecked(format!(
                "its replay has made no progress for {} s",
                STANDSTILL_TIMEOUT_MS / 1000
            )));
        }
        let is_missed = |slot: &&Slot| slot.role.as_ref().is_some_and(|it| it.absence.need == Some(Need::Messages));
        if let Some(Slot { track, .. }) = slots.iter().find(is_missed) {
            let name = env.network.role_name(track.role);
            return Some(Finding::Unchecked(format!("its replay needs the messages of `{name}`, which has no worker")));
        }
        if calls.state.is_rehearsal {
            return self.prognosis(slots, env, calls);
        }
        let decoder = calls.state.role_on_trial();
        let mut is_settled = *decoding != Decoding::Running;
        for Slot { track, role, .. } in slots {
            let Some(role) = role.as_ref().filter(|_| !self.failing.contains(&track.role)) else { continue };
            if decoder == Some(track.role) && role.lifecycle == Lifecycle::Running {
                // Its request may follow those of other steps.
                is_settled &= *decoding == Decoding::Done
                    || (is_replayed(track, role, env)
                        && (only_waits(role) || role.instance.outbox.is_idle_without_runs()));
                continue;
            }
            let continues = self.ends.get(&track.role).filter(|_| is_replayed(track, role, env)).is_some_and(|end| {
                let has_handled =
                    end.deadline.is_none_or(|at| at <= env.now) || role.instance.outbox.is_idle_without_runs();
                only_waits(role)
                    || end.limit.is_some_and(|at| at <= env.now)
                    || (has_handled && (end.position < track.progress.position || role.instance.runs_a_step()))
            });
            let is_skipped = role.lacks_worker() && track.recorded().is_none();
            is_settled &= continues || is_skipped || role.is_dormant() || role.lifecycle == Lifecycle::Finished;
        }
        is_settled.then_some(Finding::Compatible)
    }

    /// The result of a repair's dry run. `None` while the roles are claiming their calls.
    fn prognosis(&self, slots: &[Slot], env: &Env, calls: &CallLog) -> Option<Finding> {
        if !calls.is_repairing() {
            return Some(Finding::Rehearsed(Prognosis::default()));
        }
        let is_stuck = matches!(compensation::gate(slots, calls), Gate::Only(..))
            || self.idle_deadline.is_some_and(|at| at <= env.now)
            || !self.failing.is_empty();
        let stuck = || is_stuck.then(|| Finding::Unchecked("it waits for something that has to run".to_owned()));
        calls.findings.prognosis.clone().map(Finding::Rehearsed).or_else(stuck)
    }
}

/// A trial does not wait for a timeout of the role's language, which may be long.
fn only_waits(role: &Role) -> bool {
    role.is_blocked() || role.instance.outbox.awaits_only_timeouts()
}

fn is_replayed(track: &Track, role: &Role, env: &Env) -> bool {
    track.recorded().is_none() && review::is_complete(track, &role.instance, env)
}

/// Adds what the replays have reported, or could not compare, to the result of a trial that has passed.
pub(super) fn qualify(finding: Finding, calls: &CallLog, env: &Env) -> Finding {
    let Findings { changed, unchecked, decoding, .. } = &calls.findings;
    if finding == Finding::Compatible && *decoding != Decoding::Done && calls.state.role_on_trial().is_some() {
        return Finding::Unchecked("its role does not reach that call without running another step".to_owned());
    }
    let describe =
        |(role, text): &(RoleId, String)| truncated(format!("role `{}`: {text}", env.network.role_name(*role)));
    match (finding, changed, unchecked) {
        (Finding::Compatible, Some(change), _) => Finding::Changed(describe(change)),
        (Finding::Compatible, None, Some(call)) => {
            Finding::Unverified(format!("{} cannot be compared completely with its record", describe(call)))
        }
        (finding, ..) => finding,
    }
}
