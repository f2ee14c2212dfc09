//! Delays a call that could reuse its outcome from before a rollback until the role's other tasks have repeated their earlier calls, if
//! overtaking them could pause the session later.
//!
//! Reusing an effect's outcome invalidates the read-only steps before it, which a slower task may yet request. And concurrent tasks draw
//! their UUIDs in the order of their outcomes.

use rekindle_model::interactions::effects::Displaced;
use rekindle_model::interactions::ledger::Kind;
use rekindle_model::shared::{Listing, Place};
use rekindle_protocol::image::RoleId;

use super::rules::{Request, Turn, is_ordered};
use crate::interactions::CallLog;
use crate::interactions::instance::{Step, StepTag};
use crate::journal::Env;

impl CallLog {
    pub(crate) fn turn(&self, request: &Request, leftover: &Displaced, env: &Env) -> Option<Turn> {
        if leftover.open_repair().is_some() && env.stop.is_none() {
            return self.turn_in_repair(request.role, leftover);
        }
        if self.disordered_cut == Some(self.state.count) || leftover.is_loose {
            return None;
        }
        let has_draws = self.state.draws_of(request.role).is_some() && is_ordered(request.role, env);
        let rank = leftover.call.place.rank.filter(|_| has_draws && leftover.call.kind() == Kind::Step);
        rank.filter(|rank| self.has_step_below(request.role, *rank)).map(Turn::Rank).or_else(|| {
            let after = leftover.call.place.after.as_deref().filter(|_| leftover.class().is_effect())?;
            let reads = self.index().needed_reads.iter().filter(|(role, _)| is_ordered(**role, env));
            let mut oldest = reads.filter_map(|(_, own)| own.first());
            let (_, id) = oldest.find(|(_, id)| self.state.leftover(id).is_some_and(|it| it.precedes(id.0, after)))?;
            Some(Turn::Read(id.0))
        })
    }

    /// Takes the role's first step out of the queue, if its turn has come.
    pub(crate) fn dequeue(&self, role: RoleId, steps: &mut Listing<Step>) -> Option<Place> {
        let at = steps.lowest(StepTag::Queued(0)..=StepTag::Queued(u64::MAX))?;
        let rank = steps[at].queued_at?;
        let has_to_wait = if self.is_repairing() {
            !self.due_turns.contains(&(role, rank))
        } else {
            self.disordered_cut != Some(self.state.count) && self.has_step_below(role, rank)
        };
        if has_to_wait {
            return None;
        }
        steps.get_mut(at).queued_at = None;
        Some(at)
    }

    fn has_step_below(&self, role: RoleId, rank: u64) -> bool {
        let index = self.index();
        [&index.needed_reads, &index.owed_in_order]
            .into_iter()
            .filter_map(|sets| sets.get(&role)?.first())
            .any(|(oldest, _)| *oldest < rank)
    }

    /// Ends all waits for a turn until the next cut, because the roles have gone another way. Returns whether that is new.
    pub(crate) fn give_up_turns(&mut self) -> bool {
        self.disordered_cut.replace(self.state.count) != self.disordered_cut
    }
}
