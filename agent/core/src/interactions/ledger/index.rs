//! Indexes the calls that a rollback has removed from the journals, so that a restarted role which repeats many of them does not take
//! quadratic time to find them.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::interactions::effects::{Call, Consent, Displaced};
use rekindle_model::interactions::ledger::{Class, Kind, LeftoverId, Predecessors, Standing, Validity};
use rekindle_model::rollback::Rollbacks;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;

use crate::interactions::claims::repairs::Claimable;

/// Leftovers in causal order.
pub(crate) type Ranked = BTreeSet<(u64, LeftoverId)>;
pub(crate) type ByRole = BTreeMap<RoleId, Ranked>;

/// An id here may be that of a leftover which has been claimed or has expired since, except in `owed`.
#[derive(Debug, Default)]
pub(crate) struct Index {
    /// The roles with leftovers that wait for the pivot.
    pub(crate) pending: BTreeSet<RoleId>,
    /// The steps that would be compensated if their outcomes were known.
    pub(crate) unsettled: Vec<LeftoverId>,
    pub(crate) detached: Vec<LeftoverId>,
    /// The steps to compensate, oldest first.
    pub(crate) undoing: Vec<LeftoverId>,
    /// The kept effects whose discrepancy an operator has accepted.
    pub(crate) consented: Vec<LeftoverId>,
    /// The steps that accepted code has not claimed, and that a stop can compensate.
    pub(crate) removed: Vec<LeftoverId>,
    /// The kept effects. No set is empty.
    pub(crate) owed: ByRole,
    /// The same, by the role among whose outcomes each is ranked.
    pub(crate) owed_in_order: ByRole,
    /// By the role among whose outcomes each is ranked.
    pub(crate) orphans: ByRole,
    /// By sender, the effects of other roles that follow a rolled-back message, with the number of that message.
    followers: ByRole,
    /// The read-only steps on which kept effects rest, unless one of those is claimed.
    pub(crate) needed_reads: ByRole,
    /// The roles with a read-only leftover.
    pub(crate) readers: BTreeSet<RoleId>,
    /// The roles with an orphan whose report a claim would still remove.
    pub(crate) undisturbed: BTreeSet<RoleId>,
    /// Whether a new effect would outdate a read-only leftover.
    pub(crate) has_loose_reads: bool,
    /// The predecessors of the effects that are claimed.
    pub(crate) claimed: Predecessors,
    /// The number of leftovers that a repair has yet to decide about.
    pub(crate) in_repair: usize,
    pub(crate) claimable: Claimable,
    by_request: BTreeMap<(Kind, String, Option<u64>), ByRole>,
    by_key: BTreeMap<(RoleId, String), Vec<LeftoverId>>,
    /// The leftovers that are compared by their signatures, by role and name.
    loose: BTreeMap<(RoleId, String), Ranked>,
}

impl Index {
    pub(crate) fn of(state: &Rollbacks) -> Self {
        let mut index = Index::default();
        if state.leftovers().next().is_none() {
            return index;
        }
        let (foundation, mut undoing) = (state.foundation(), Ranked::new());
        for (role, id, it) in state.leftovers() {
            let id = (role, id.clone());
            if let Some(outcome) = it.to_compensate() {
                let order = it.call.place.first_order.unwrap_or(outcome.order);
                undoing.insert((if Mutant::OldestUndoneFirst.is_injected() { !order } else { order }, id.clone()));
            }
            if let Some(repair) = it.open_repair() {
                index.in_repair += 1;
                if repair.validity == Validity::Valid {
                    index.claimable.insert(&id, it);
                }
            }
            match it.standing {
                Standing::Unsorted | Standing::Pending => {
                    index.pending.insert(role);
                    // A role needs the same failure again to arrive at a kept effect that follows it.
                    let is_due = it.needs_settling() && (it.is_discarded || !it.precedes(role, &foundation));
                    index.unsettled.extend((is_due || (it.open.is_some() && it.call.has_compensation())).then_some(id));
                }
                Standing::Kept | Standing::Orphaned => {
                    if it.class() == Class::ReadOnly && !it.is_loose {
                        if !it.precedes(role, &foundation) {
                            index.has_loose_reads = true;
                        } else if it.call.kind() == Kind::Step {
                            index.needed_reads.entry(role).or_default().insert((rank(it), id.clone()));
                        }
                    }
                    index.offer(id, it);
                }
                Standing::Undoing => index.unsettled.extend((it.is_in_doubt() && it.needs_settling()).then_some(id)),
                Standing::Detached => index.detached.push(id),
            }
        }
        index.undoing = undoing.into_iter().map(|(_, id)| id).collect();
        let effects = state.calls().filter(|call| call.is_effect());
        effects.filter_map(|call| call.place.after.as_deref()).for_each(|after| index.claimed.merge(after));
        index.drop_passed_reads();
        index
    }

    fn drop_passed_reads(&mut self) {
        for (role, own) in &mut self.needed_reads {
            while own.first().is_some_and(|(rank, _)| *rank <= self.claimed.rank_of(*role)) {
                own.pop_first();
            }
        }
    }

    fn offer(&mut self, id: LeftoverId, it: &Displaced) {
        let (role, entry) = (id.0, (rank(it), id.clone()));
        let ranked_as = it.call.place.ranked_as.unwrap_or(role);
        if it.is_owed() {
            self.owed_in_order.entry(ranked_as).or_default().insert(entry.clone());
            self.owed.entry(role).or_default().insert(entry.clone());
            self.consented.extend((it.consent == Consent::Given && it.repair.is_none()).then(|| id.clone()));
        } else if it.standing == Standing::Orphaned {
            self.orphans.entry(ranked_as).or_default().insert(entry.clone());
            self.undisturbed.extend((!it.is_disturbed && !it.is_loose).then_some(role));
        }
        if it.is_loose && it.class() == Class::Reversible && it.success().is_some_and(|it| it.value.describes_undo()) {
            self.removed.push(id.clone());
        }
        if it.is_loose && it.call.signature.is_some() {
            self.loose.entry((role, request_of(&it.call).1)).or_default().insert(entry.clone());
        }
        self.by_request.entry(request_of(&it.call)).or_default().entry(role).or_default().insert(entry);
        self.readers.extend((it.class() == Class::ReadOnly && !it.is_loose).then_some(role));
        for (sender, number) in
            it.call.place.after.iter().filter(|_| it.class().is_effect()).flat_map(|after| &after.sends)
        {
            self.followers.entry(*sender).or_default().insert((*number, id.clone()));
        }
        self.by_key.entry((role, it.key.clone())).or_default().push(id);
    }

    pub(crate) fn note_claim(&mut self, id: &LeftoverId, leftover: &Displaced) {
        if leftover.open_repair().is_some() {
            self.in_repair -= 1;
            self.claimable.remove(id, leftover);
        }
        let entry = (rank(leftover), id.clone());
        if let Some(loose) = self.loose.get_mut(&(id.0, request_of(&leftover.call).1)) {
            loose.remove(&entry);
        }
        let equal = self.by_request.get_mut(&request_of(&leftover.call));
        let ranked_as = leftover.call.place.ranked_as.unwrap_or(id.0);
        let all = [
            (&mut self.owed, id.0),
            (&mut self.owed_in_order, ranked_as),
            (&mut self.orphans, ranked_as),
            (&mut self.needed_reads, id.0),
        ];
        for (sets, role) in all.into_iter().chain(equal.map(|sets| (sets, id.0))) {
            if sets.get_mut(&role).is_some_and(|own| own.remove(&entry) && own.is_empty()) {
                sets.remove(&role);
            }
        }
        if let Some(after) = leftover.call.place.after.as_deref().filter(|_| leftover.class().is_effect()) {
            self.claimed.merge(after);
            self.drop_passed_reads();
        }
    }

    /// Whether some leftover may be claimed.
    pub(crate) fn has_offers(&self) -> bool {
        !self.by_key.is_empty()
    }

    pub(crate) fn owed(&self) -> impl DoubleEndedIterator<Item = &LeftoverId> {
        self.owed.values().flatten().map(|(_, id)| id)
    }

    /// The effects of other roles that follow a message which this role has yet to send again.
    pub(crate) fn followers(&self, role: RoleId, sent: u64) -> impl Iterator<Item = &LeftoverId> {
        let latest_first = self.followers.get(&role).into_iter().flatten().rev();
        latest_first.take_while(move |(number, _)| *number > sent).map(|(_, id)| id)
    }

    /// The leftovers that may equal a call.
    pub(crate) fn similar(&self, call: &Call) -> Option<&ByRole> {
        self.by_request.get(&request_of(call))
    }

    pub(crate) fn loose<'a>(&'a self, role: RoleId, call: &Call) -> impl Iterator<Item = &'a LeftoverId> + use<'a> {
        self.loose.get(&(role, request_of(call).1)).into_iter().flatten().map(|(_, id)| id)
    }

    pub(crate) fn at_key(&self, role: RoleId, key: &str) -> &[LeftoverId] {
        self.by_key.get(&(role, key.to_owned())).map_or(&[], Vec::as_slice)
    }
}

pub(crate) fn rank(leftover: &Displaced) -> u64 {
    leftover.call.place.rank.unwrap_or(u64::MAX)
}

/// A call of an earlier release has no `request`, so only its key finds it.
fn request_of(call: &Call) -> (Kind, String, Option<u64>) {
    if call.is_child() {
        (Kind::Child, String::new(), call.arguments)
    } else {
        (call.kind(), call.name.clone(), call.request.or(call.arguments))
    }
}
