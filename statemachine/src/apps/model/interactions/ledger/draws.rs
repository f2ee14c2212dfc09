//! Renews the values of `ctx.uuid()` past a line, except those that an uncompensated effect may hold.
//!
//! An SDK numbers its draws, and reports the first of each *batch*: the draws between two calls, answers or checkpoints.

use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use super::{Class, Standing, round_of};
use crate::apps::model::interactions::effects::Displaced;
use crate::apps::model::{AffectedStep, Call, Cut, Fate, Origin, Rollbacks};

/// Beyond this, the middle one is dropped. A restored role repeats only its first draws and its recent ones.
const MAX_RENEWALS: usize = 1024;

/// For each role, the number of a batch.
pub(crate) type Holdings = BTreeMap<RoleId, u64>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Draws {
    /// From each of these numbers on, the values derive from that execution.
    pub renewals: Vec<(u64, String)>,
    /// The role of a fork has yet to draw past its line. Only its SDK can tell the number of that draw.
    is_forked: bool,
    /// Those in the journal and the last one before it, in order.
    batches: Vec<Batch>,
    /// Those past a line, until the pivot.
    displaced: Vec<Batch>,
    /// The last batch that an effect may hold which has left the ledger without a compensation.
    held: u64,
    /// The compensated steps whose UUIDs could not be renewed.
    spent: Vec<SpentCall>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    pub number: u64,
    pub position: u64,
    /// The number of messages that the role had sent.
    pub sent: u64,
    /// A member that joins again counts from the start.
    pub joined: u64,
    /// A checkpoint follows at the same position, so a line there leaves it as it is.
    pub is_saved: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SpentCall {
    name: String,
    arguments: Option<u64>,
    /// The last round that its role had reached.
    round: u64,
}

impl Draws {
    /// In a fork that has yet to draw past its line, the number of the last batch that it is known to borrow.
    pub fn borrowed(&self) -> Option<u64> {
        self.is_forked.then(|| self.batches.last().map_or(0, |batch| batch.number))
    }

    /// Whether a report adds nothing, as in a replay.
    pub fn knows(&self, batch: &Batch) -> bool {
        if batch.is_saved {
            let last = self.batches[..self.batches.partition_point(|it| it.number <= batch.number)].last();
            return last.is_none_or(|it| it.is_saved || it.position < batch.position);
        }
        let next = self.batches.get(self.batches.partition_point(|it| it.number < batch.number));
        next.is_some_and(|it| it.position <= batch.position && it.joined == batch.joined)
    }

    fn note(&mut self, batch: Batch) {
        let is_outdated = |it: &mut Batch| {
            it.number >= batch.number
                || it.joined != batch.joined
                || it.position > batch.position
                || (it.position == batch.position && batch.is_saved)
        };
        while self.batches.pop_if(is_outdated).is_some() {}
        // Of the batches at one position, only the first and the last matter.
        if matches!(self.batches[..], [.., first, _] if first.position == batch.position && !first.is_saved) {
            self.batches.pop();
        }
        self.batches.push(batch);
    }

    pub(super) fn pass_checkpoint(&mut self, position: u64, round: u64) {
        self.batches.drain(..self.batches.partition_point(|it| it.position < position).saturating_sub(1));
        self.spent.retain(|call| call.round >= round);
    }

    pub(super) fn cut(&mut self, cut: &Cut, origin: Origin) {
        let stays =
            |it: &Batch| it.position < cut.to || (it.position == cut.to && it.is_saved && origin != Origin::Fork);
        let past = self.batches.split_off(self.batches.partition_point(stays));
        self.displaced.splice(..0, past);
    }

    /// Renews none of the draws that the last cut has displaced.
    pub(super) fn keep_displaced(&mut self) {
        self.displaced.clear();
    }

    fn last_displaced(&self, is_earlier: impl Fn(&Batch) -> bool) -> Option<u64> {
        self.displaced[..self.displaced.partition_point(is_earlier)].last().map(|batch| batch.number)
    }

    fn renew(&mut self, number: u64, execution: &str) {
        self.renewals.retain(|(from, _)| *from < number);
        if self.renewals.len() >= MAX_RENEWALS {
            self.renewals.remove(MAX_RENEWALS / 2);
        }
        self.renewals.push((number, execution.to_owned()));
    }
}

impl Rollbacks {
    pub fn draws_of(&self, role: RoleId) -> Option<&Draws> {
        self.effects_of(role)?.draws.as_deref()
    }

    fn all_draws(&self) -> impl Iterator<Item = (RoleId, &Draws)> {
        self.effects.iter().filter_map(|(role, effects)| Some((*role, effects.draws.as_deref()?)))
    }

    fn draws_mut(&mut self, role: RoleId) -> &mut Draws {
        self.of(role).draws.get_or_insert_default()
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
    pub(crate) fn fork_draws(&mut self, role: RoleId) {
        let Draws { renewals, batches, .. } = std::mem::take(self.draws_mut(role));
        *self.draws_mut(role) = Draws { renewals, batches, is_forked: true, ..Draws::default() };
    }

    /// Notes which of the displaced draws had reached each effect that the last cut has displaced.
    pub(super) fn trace_draws(&mut self) {
        if !self.awaits_renewal() {
            return;
        }
        for id in self.select(|_, it| it.cut == self.count && it.call.is_effect()) {
            let Some(Displaced { call, .. }) = self.leftover(&id) else { continue };
            let last = |(role, draws): (RoleId, &Draws)| {
                let sends = call.after.as_ref().map_or(0, |after| after.last_send(role));
                let is_earlier = |it: &Batch| if role == id.0 { it.position <= call.position } else { it.sent < sends };
                Some((role, draws.last_displaced(is_earlier)?))
            };
            let holdings = self.all_draws().filter_map(last).collect();
            if let Some(leftover) = self.leftover_mut(&id) {
                leftover.holdings = holdings;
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
        let mut held: Holdings = self.all_draws().map(|(role, draws)| (role, draws.held)).collect();
        for (role, number) in self.leftovers().filter(|(.., it)| it.keeps_draws()).flat_map(|(.., it)| &it.holdings) {
            held.entry(*role).and_modify(|last| *last = (*last).max(*number));
        }
        held
    }

    pub(super) fn renew_draws(&mut self) {
        for (role, held) in self.held_draws() {
            let execution = self.of(role).execution.clone();
            let draws = self.draws_mut(role);
            if let Some(first) = std::mem::take(&mut draws.displaced).into_iter().find(|it| it.number > held) {
                draws.renew(first.number, &execution);
            }
        }
    }

    /// Notes the steps that are compensated although their roles draw the same UUIDs again.
    pub(super) fn note_spent_calls(&mut self, held: &Holdings) {
        for id in self.select(|_, it| it.standing == Standing::Undoing && it.repeats_draws(held)) {
            let Some(Displaced { call, round, holdings, .. }) = self.leftover_mut(&id) else { continue };
            holdings.clear();
            let spent = SpentCall { name: call.name.clone(), arguments: call.arguments, round: *round };
            self.draws_mut(id.0).spent.push(spent);
        }
    }

    /// Lists a new call that equals such a step, because its provider may answer with the effect that no longer exists.
    pub(crate) fn report_spent_call(&mut self, role: RoleId, key: &str, call: &Call) {
        let Some(draws) = &mut self.of(role).draws else { return };
        let is_equal =
            |it: &SpentCall| it.name == call.name && it.arguments == call.arguments && it.round >= round_of(key);
        if let Some(at) = draws.spent.iter().position(is_equal) {
            let name = draws.spent.remove(at).name;
            self.list(AffectedStep {
                role,
                key: key.to_owned(),
                name,
                fate: Fate::Compensated,
                arguments: call.shown.clone(),
            });
        }
    }
}

impl Displaced {
    /// Whether its role must be able to make the same request again. An equal request retries a failed step under its old key.
    fn keeps_draws(&self) -> bool {
        match self.class() {
            Class::Irreversible => true,
            Class::Reversible => self.standing == Standing::Kept,
            Class::Inert => self.call.is_child || !self.is_discarded,
            Class::ReadOnly => false,
        }
    }

    /// Whether it may hold UUIDs from past the line, and none of those can be renewed.
    pub(super) fn repeats_draws(&self, held: &Holdings) -> bool {
        !self.holdings.is_empty() && self.holdings.iter().all(|(role, number)| held.get(role) >= Some(number))
    }

    /// Whether it is kept for that reason: after a compensation, an equal request would name the effect that no longer exists.
    pub(super) fn is_kept_for_draws(&self, held: &Holdings) -> bool {
        self.standing == Standing::Pending
            && self.class() == Class::Reversible
            && !self.is_discarded
            && self.call.callbacks.is_empty()
            && self.repeats_draws(held)
    }
}
