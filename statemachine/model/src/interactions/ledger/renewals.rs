//! Decides which values of `ctx.uuid()` change after a rollback: those drawn after the recovery line, except any that a step may have
//! passed to its provider without being compensated.
//!
//! The standard library's UUIDs and random numbers follow the same rule, but `ctx.random` always keeps its values.
//! Claimed steps return in their earlier order, so concurrent tasks get the same UUIDs again. Tasks that wait for
//! anything else, or that run in a pool's member, may swap them, which is a discrepancy: draw their UUIDs before they
//! start.

use std::collections::BTreeSet;

use rekindle_protocol::image::RoleId;

use super::draws::{Batch, Draws, Holdings};
use super::{Class, Disposition, Doubt, LeftoverId, Standing, Validity};
use crate::interactions::effects::Displaced;
use crate::rollback::{Cut, Origin, Rollbacks};

impl Draws {
    pub fn cut(&mut self, cut: &Cut, origin: Origin) {
        let stays =
            |it: &Batch| it.position < cut.to || (it.position == cut.to && it.is_saved && origin != Origin::Fork);
        let past = self.batches.split_off(self.batches.partition_point(stays));
        self.displaced.splice(..0, past);
        // The leftovers of an open repair also hold the draws that the role has not repeated yet. No newer call has seen those.
        let last = self.displaced.last().or(self.batches.last()).map_or(0, |it| it.number);
        let undrawn = self.kept.drain(..).filter(|it| it.number > last && it.position >= cut.to);
        self.displaced.extend(undrawn.map(|it| Batch { position: u64::MAX, sent: u64::MAX, ..it }));
    }
}

impl Rollbacks {
    pub fn draws_of(&self, role: RoleId) -> Option<&Draws> {
        self.effects_of(role)?.draws.as_deref()
    }

    fn all_draws(&self) -> impl Iterator<Item = (RoleId, &Draws)> {
        self.effects.pairs().filter_map(|(role, effects)| Some((*role, effects.draws.as_deref()?)))
    }

    pub(super) fn draws_mut(&mut self, role: RoleId) -> &mut Draws {
        self.of(role).draws.get_or_insert_default()
    }

    /// Whether any role has drawn a UUID.
    pub fn has_draws(&self) -> bool {
        self.all_draws().any(|(_, draws)| !draws.is_empty())
    }

    /// Whether any role has drawn a UUID that no cut has displaced.
    pub(super) fn has_standing_draws(&self) -> bool {
        self.all_draws().any(|(_, draws)| !draws.batches.is_empty())
    }

    /// Whether a cut has displaced draws, which need a pivot even if there is no leftover.
    pub fn awaits_renewal(&self) -> bool {
        self.all_draws().any(|(_, draws)| !draws.displaced.is_empty())
    }

    pub(super) fn note_draw(&mut self, role: RoleId, batch: Batch, begins_fork: bool) {
        let execution = self.originals.last().filter(|_| begins_fork).map(|it| it.next_execution.clone());
        let draws = self.draws_mut(role);
        if let Some(execution) = execution.filter(|_| std::mem::take(&mut draws.is_forked)) {
            draws.renew(batch.number, &execution);
        }
        draws.note(batch);
    }

    /// Makes a fork renew all of a role's draws past its line.
    pub fn fork_draws(&mut self, role: RoleId) {
        let Draws { renewals, batches, mut spent, .. } = std::mem::take(self.draws_mut(role));
        spent.retain(|call| call.counts_in(u64::MAX));
        *self.draws_mut(role) = Draws { renewals, batches, spent, is_forked: true, ..Draws::default() };
    }

    /// Notes which of the displaced draws had reached each effect that the last cut has displaced, or that follows a message of its roles.
    pub(super) fn trace_draws(&mut self) {
        if !self.awaits_renewal() {
            return;
        }
        for id in self.select(|_, it| it.call.is_effect()) {
            let Some(Displaced { call, cut, .. }) = self.leftover(&id) else { continue };
            let is_untraced =
                |role| *cut == self.count || call.place.after.as_ref().is_some_and(|it| it.uncut.contains(&role));
            let last = |(role, draws): (RoleId, &Draws)| {
                let sends = call.place.after.as_ref().map_or(0, |after| after.last_send(role));
                let is_earlier = |it: &Batch| if role == id.0 { it.position <= call.position } else { it.sent < sends };
                Some((role, draws.last_displaced(is_earlier)?))
            };
            let holdings: Holdings = self.all_draws().filter(|(role, _)| is_untraced(*role)).filter_map(last).collect();
            if let Some(leftover) = self.leftover_mut(&id) {
                leftover.holdings.extend(holdings);
            }
        }
    }

    /// Lets a repair renew the UUIDs of the reversible steps that run again or follow one that does, as a rewind would. With
    /// `is_for_all`, that applies to all reversible steps past its line.
    pub(super) fn release_draws(&mut self, is_for_all: bool) {
        let wrong = self.select(|_, it| it.repair.is_some_and(|it| it.validity == Validity::Wrong));
        let mut redone: BTreeSet<LeftoverId> = self.successors(wrong.iter()).into_iter().chain(wrong).collect();
        redone.retain(|id| self.leftover(id).is_some_and(|it| it.cut == self.count && it.is_reversible_success()));
        redone.extend(self.select(|_, it| is_for_all && it.open_repair().is_some() && it.is_reversible_success()));
        let others = self.leftovers().filter(|(role, id, _)| !redone.contains(&(*role, (*id).clone())));
        let held = self.draws_held_by(others.map(|(.., it)| it));
        let has_older = self.has_standing_draws() || held.values().any(|number| *number > 0);
        for id in &redone {
            if let Some(leftover) = self.leftover_mut(id).filter(|it| !it.repeats_draws(&held)) {
                leftover.holdings.clear();
                leftover.call.is_unkeyed &= has_older;
            }
        }
    }

    /// Remembers the draws of an effect that leaves the ledger without a compensation.
    pub(super) fn hold_draws(&mut self, leftover: &Displaced) {
        for (role, number) in leftover.holdings.iter().filter(|_| leftover.keeps_draws()) {
            let held = &mut self.draws_mut(*role).held;
            *held = (*held).max(*number);
        }
    }

    /// For each role, the last batch that cannot be renewed.
    pub(super) fn held_draws(&self) -> Holdings {
        self.draws_held_by(self.leftovers().map(|(.., it)| it).filter(|it| it.keeps_draws()))
    }

    fn draws_held_by<'a>(&self, leftovers: impl Iterator<Item = &'a Displaced>) -> Holdings {
        let mut held: Holdings = self.all_draws().map(|(role, draws)| (role, draws.held)).collect();
        for (role, number) in leftovers.flat_map(|it| &it.holdings) {
            held.entry(*role).and_modify(|last| *last = (*last).max(*number));
        }
        held
    }

    pub(super) fn renew_draws(&mut self) {
        let is_repairing = self.is_repairing();
        for (role, held) in self.held_draws() {
            let execution = self.of(role).execution.clone();
            let draws = self.draws_mut(role);
            draws.kept.extend(draws.displaced.iter().filter(|it| is_repairing && it.number <= held));
            if let Some(first) = std::mem::take(&mut draws.displaced).into_iter().find(|it| it.number > held) {
                draws.renew(first.number, &execution);
            }
        }
    }
}

impl Displaced {
    pub(super) fn is_reversible_success(&self) -> bool {
        self.class() == Class::Reversible && self.success().is_some()
    }

    /// Whether its provider may know it by a UUID that a repair keeps, and so may answer a repeat with the compensated effect.
    pub fn may_rely_on_uuid(&self) -> bool {
        self.is_reversible_success()
            && (self.call.is_unkeyed || !(self.holdings.is_empty() || self.call.is_idempotent()))
    }

    /// Whether its role must be able to make the same request again. An equal request retries a failed step under its old key.
    fn keeps_draws(&self) -> bool {
        match self.class() {
            _ if self.disposition == Some(Disposition::Undone) => false,
            Class::Inert | Class::Reversible if self.keeps_key() && self.is_void() => true,
            Class::Irreversible => true,
            Class::Reversible => self.standing == Standing::Kept,
            Class::Inert => self.call.is_child() || !(self.is_discarded || self.call.doubt == Some(Doubt::Detached)),
            Class::ReadOnly => false,
        }
    }

    /// Whether it may hold UUIDs from past the line, and none of those can be renewed.
    pub(super) fn repeats_draws(&self, held: &Holdings) -> bool {
        !self.holdings.is_empty() && self.holdings.iter().all(|(role, number)| held.get(role) >= Some(number))
    }

    /// Whether it is kept for that reason, or because its key may be a UUID from before the line: after a compensation, an equal request
    /// would name the effect that no longer exists.
    pub(super) fn is_kept_for_draws(&self, held: &Holdings) -> bool {
        self.standing == Standing::Pending
            && self.class() == Class::Reversible
            && !self.is_discarded
            && self.call.callbacks.is_empty()
            && (self.repeats_draws(held)
                || (self.call.is_unkeyed && self.holdings.is_empty() && !self.call.is_opaque()))
    }
}
