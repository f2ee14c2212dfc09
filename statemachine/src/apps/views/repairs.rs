//! Finds how far a repair has to go back, and prepares and reads the trial of its dry run.

use std::borrow::Cow;
use std::collections::BTreeSet;

use rekindle_protocol::image::RoleId;

use super::directive::Prognosis;
use super::rewinds::attempts;
use crate::apps::model::revision::unknown_role;
use crate::apps::model::{AppSession, Change, Fate, RevisionSpec, Rewind, Rollback, Saved, Target, limits};
use crate::apps::rules::lifecycle::scheduling::lift_pause;
use crate::apps::rules::supervision::cuts;
use crate::apps::rules::supervision::trace::Trace;
use crate::cluster::features::Feature;
use crate::ids::EntryTime;
use crate::printable::excerpt;
use crate::reply::Refusal;

/// Instead of a step, a repair may name this: the roles then replay from the checkpoint before their last one.
const CHECKPOINT: &str = "checkpoint";
pub const KEPT_JOURNALS_HINT: &str = "hint: a repair passes each role's last checkpoint if the journals are small, more with \
                                      `keep_checkpoints`, and none from before an upgrade or a resize";

impl AppSession {
    /// Resolves the step of a repair, and returns the session with the kept journals that it needs. [`CHECKPOINT`] has no target.
    pub fn aim_repair(
        &self,
        spec: &RevisionSpec,
        role: Option<&str>,
        step: &str,
    ) -> Result<(Cow<'_, AppSession>, Option<Target>), Refusal> {
        let network = self.network(spec);
        let names: Vec<&str> = network.roles.iter().map(|role| role.name.as_str()).collect();
        let only = role.map(|name| network.role(name).ok_or_else(|| unknown_role(name, &names))).transpose()?;
        let name_in = |session: &AppSession| {
            let roles = network.role_ids().zip(&session.roles).filter(|(id, _)| only.is_none_or(|only| only == *id));
            let mut all = roles.flat_map(|(_, role)| attempts(&role.journal));
            all.find(|(it, ..)| it.step() == step || it.name == step).map(|(it, ..)| it.name.clone())
        };
        if step == CHECKPOINT && name_in(self).is_none() && self.activity.past_steps.iter().all(|it| it.name != step) {
            return Ok((self.before_checkpoint(spec, only)?, None));
        }
        let session =
            self.reopened_until(spec, |it| name_in(it).is_some() && Saved::copy(it, spec).reaches(spec, role, step));
        let name = name_in(&session);
        let target = match Saved::copy(&session, spec).target(role, Some(step)) {
            Err(why) if name.is_none() && self.checkpoint_positions().iter().any(|position| *position > 0) => {
                return Err(Refusal::Invalid(format!("{why}\n{KEPT_JOURNALS_HINT}")));
            }
            target => target?,
        };
        // Which role is meant must not depend on the order of their checkpoints.
        let mut namesakes = session.activity.past_steps.iter().filter(|it| Some(&it.name) == name.as_ref());
        if only.is_none() && namesakes.any(|it| target.as_ref().is_some_and(|target| target.role != it.role)) {
            let step = excerpt(step, limits::NAME_BYTES);
            return Err(Refusal::Invalid(format!("several roles have a step `{step}`: name a role")));
        }
        Ok((session, target))
    }

    /// The checkpoints to which a repair returns, if it was planned with the journals of `reopened`. None if it needs no kept journal.
    pub fn checkpoints_for(&self, spec: &RevisionSpec, reopened: &AppSession) -> Vec<u64> {
        // The session may save another checkpoint before it goes back. Leaving its agent would cost a nondeterministic role its state.
        let keeps_copies = spec.kept_checkpoints > 0 || !self.earlier.is_empty();
        let may_move_on = keeps_copies && !spec.has_nondeterministic_role();
        Some(reopened.checkpoint_positions())
            .filter(|positions| may_move_on || *positions != self.checkpoint_positions())
            .unwrap_or_default()
    }

    /// The session from before the last checkpoint of this role, or else of those that have failed, or else of any.
    fn before_checkpoint(&self, spec: &RevisionSpec, only: Option<RoleId>) -> Result<Cow<'_, AppSession>, Refusal> {
        let failures = self.roles.iter().map(|role| role.journal.failures).enumerate();
        let failed = failures.filter(|(_, it)| it.count > 0 || it.is_violation).map(|(at, _)| at);
        let meant: Vec<usize> = only.map_or_else(|| failed.collect(), |role| vec![role.index()]);
        let last = self.checkpoint_positions();
        let is_enough = |session: &AppSession| {
            let earlier = session.checkpoint_positions();
            earlier != last && meant.iter().all(|at| earlier[*at] < last[*at])
        };
        let session = self.reopened_until(spec, is_enough);
        if is_enough(&session) {
            return Ok(session);
        }
        Err(Refusal::Invalid(format!("the session has no earlier checkpoint\n{KEPT_JOURNALS_HINT}")))
    }

    /// A copy for the trial of a dry run, just after the cut of this repair. `None` if no call past the line can be kept.
    pub fn rehearsal(&self, spec: &RevisionSpec, plan: &Rollback) -> Option<AppSession> {
        let mut copy = self.clone();
        copy.placement.level = Feature::Repairs.since();
        copy.rollbacks_mut().withdraw_questions();
        lift_pause(&mut copy);
        for cut in &plan.cuts {
            let journal = &self.roles.get(cut.role.index())?.journal;
            let changes = copy.rollbacks_mut().release_callbacks(cut, journal.start(), &journal.events);
            for change in &changes {
                cuts::apply(&mut copy, spec, change, &mut Vec::new());
            }
        }
        let execution = format!("{}.{}", self.generation, copy.rollbacks_mut().count + 1);
        cuts::apply(&mut copy, spec, &Change::Cut { rollback: plan.clone(), execution }, &mut Vec::new());
        copy.rollbacks_mut().is_rehearsal = true;
        copy.rollbacks_mut().is_repairing().then_some(copy)
    }
}

impl Saved {
    /// Whether no checkpoint stands in the way of a repair of this step.
    fn reaches(&self, spec: &RevisionSpec, role: Option<&str>, step: &str) -> bool {
        let Ok(target) = self.target(role, Some(step)) else { return true };
        let (rewind, journals) = (Rewind { target, ..Rewind::default() }, self.journals().collect::<Vec<_>>());
        let trace = Trace::of(spec, &self.network, &journals);
        let Ok(bounds) = self.bounds(spec, &trace, &rewind, false) else { return true };
        self.line(spec, &trace, &bounds, (&rewind, EntryTime::default())).is_ok()
    }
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
