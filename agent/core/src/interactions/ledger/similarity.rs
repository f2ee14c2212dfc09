//! Computes an index key from a call's role, kind, name and arguments, so that the search for an equal earlier call compares only few.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::interactions::effects::Call;
use rekindle_model::interactions::ledger::Kind;
use rekindle_model::rollback::Rollbacks;
use rekindle_protocol::image::RoleId;

/// Equal calls have the same value.
pub(crate) type Similarity = (RoleId, Kind, String, u64);

pub(crate) fn similarity(role: RoleId, call: &Call) -> Similarity {
    let signature = call.signature.as_deref().filter(|_| call.kind() == Kind::Step);
    let values =
        signature.map(|it| it.arguments.iter().filter(|it| !it.2).fold(0_u64, |sum, it| sum.wrapping_add(it.1)));
    let name = if call.is_child() { String::new() } else { call.name.clone() };
    (role, call.kind(), name, values.or(call.arguments).unwrap_or(0))
}

/// The keys of the steps that have had an offer, so that a new call need not search the journal.
#[derive(Debug, Default)]
pub(crate) struct Offers(BTreeMap<Similarity, BTreeSet<String>>);

impl Offers {
    pub(crate) fn of(state: &Rollbacks) -> Self {
        let mut offers = Offers::default();
        for (role, effects) in state.effects.pairs() {
            effects.offering().for_each(|(key, call)| offers.note(*role, key, call));
        }
        offers
    }

    pub(crate) fn note(&mut self, role: RoleId, key: &str, call: &Call) {
        if call.offer.is_some() {
            self.0.entry(similarity(role, call)).or_default().insert(key.to_owned());
        }
    }

    /// Forgets the steps that are no longer in doubt.
    pub(crate) fn prune(&mut self, state: &Rollbacks) {
        if !self.0.is_empty() {
            *self = Offers::of(state);
        }
    }

    /// The keys of the role's steps that have had an offer and may equal `call`.
    pub(crate) fn similar_to(&self, role: RoleId, call: &Call) -> Option<&BTreeSet<String>> {
        if self.0.is_empty() { None } else { self.0.get(&similarity(role, call)) }
    }
}
