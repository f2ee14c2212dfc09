//! Stores what one replay of a role leaves for the next: the values that its SDK has asked to keep (*memos*), and the differences from the
//! journal that were reported or wait for an operator's decision.

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use super::{EditionRules, Standing, Transition};
use crate::interactions::effects::{Call, Consent, Fate};
use crate::interactions::signature::Deviation;
use crate::limits;
use crate::rollback::{AffectedStep, Rollbacks};
use crate::shared::SmallMap;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Replays {
    pub memos: SmallMap<String, Memo>,
    /// The difference for which the session is paused.
    pub(crate) dispute: Option<Dispute>,
    /// An operator has accepted [`Dispute::Order`], and the role's journal is not cut yet.
    pub may_reorder: bool,
}

/// A fact that an SDK needs in later replays, such as the place at which a patch took effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memo {
    pub value: String,
    /// A checkpoint past this position deletes it.
    pub position: Option<u64>,
}

/// The part of a stopped replay that an operator can accept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Dispute {
    /// The keys of calls, each with its differences.
    Changes(Vec<(String, Vec<Deviation>)>),
    Order,
    /// The SDK has stopped the replay, and continues once it finds this memo.
    Memo {
        key: String,
        value: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplayNote {
    Memo {
        key: String,
        memo: Memo,
    },
    Dispute(Dispute),
    /// The replay has continued although the call with this key differs.
    Changed {
        key: String,
        name: String,
        description: String,
    },
    /// The leftovers of the last cut stay, and can be claimed in any order.
    Reordered,
    /// Like `Memo`, but it replaces an earlier value. It needs `Feature::SkippedWaits`.
    Replace {
        key: String,
        memo: Memo,
    },
}

impl ReplayNote {
    pub fn bytes(&self) -> usize {
        match self {
            ReplayNote::Memo { key, memo: Memo { value, .. } }
            | ReplayNote::Replace { key, memo: Memo { value, .. } }
            | ReplayNote::Dispute(Dispute::Memo { key, value })
            | ReplayNote::Changed { key, description: value, .. } => key.len() + value.len(),
            ReplayNote::Dispute(Dispute::Changes(calls)) => calls
                .iter()
                .flat_map(|(key, deviations)| deviations.iter().map(Deviation::bytes).chain([key.len()]))
                .sum(),
            ReplayNote::Dispute(Dispute::Order) | ReplayNote::Reordered => 0,
        }
    }
}

impl Rollbacks {
    pub fn edition_rules(&self, role: RoleId) -> EditionRules {
        EditionRules::by_memos(|key| self.replays_of(role).is_some_and(|it| it.memos.contains_key(key)))
    }

    pub fn replays_of(&self, role: RoleId) -> Option<&Replays> {
        self.effects_of(role)?.replays.as_deref()
    }

    /// Whether a changed call of this name is listed.
    pub fn lists_change(&self, role: RoleId, name: &str) -> bool {
        self.reports.iter().any(|it| (it.role, it.fate) == (role, Fate::Changed) && it.name == name)
    }

    /// Whether it holds anything that level 7 does not have.
    pub(crate) fn uses_matching(&self) -> bool {
        self.calls().chain(self.leftovers().map(|(.., it)| &it.call)).any(Call::uses_matching)
            || self.effects.values().any(|it| {
                it.replays.is_some() || !it.passed_doubts.is_empty() || it.draws.is_some() || !it.deadlines.is_empty()
            })
            || self.reports.iter().any(|it| it.fate == Fate::Changed)
            || self.effects.values().any(|it| !it.listed_doubts.is_empty())
            || self
                .history
                .iter()
                .flat_map(|it| &it.steps)
                .any(|it| matches!(it.fate, Fate::Unsettled | Fate::Withdrawn))
    }

    pub(super) fn note_replay(&mut self, role: RoleId, note: ReplayNote) {
        match note {
            ReplayNote::Memo { key, memo } => _ = self.replays_mut(role).memos.get_or_insert_with(key, || memo),
            ReplayNote::Replace { key, memo } => {
                let memos = &mut self.replays_mut(role).memos;
                memos.remove(&key);
                memos.get_or_insert_with(key, || memo);
            }
            ReplayNote::Dispute(dispute) => self.replays_mut(role).dispute = Some(dispute),
            ReplayNote::Changed { key, name, description } if self.reports.len() < limits::DISPLACED_CALLS => {
                self.reports.push(AffectedStep {
                    role,
                    key,
                    name,
                    fate: Fate::Changed,
                    arguments: description,
                    count: 0,
                });
                self.discrepancies += 1;
            }
            ReplayNote::Changed { .. } => {}
            ReplayNote::Reordered => {
                self.replays_mut(role).may_reorder = false;
                self.loosen();
            }
        }
    }

    fn replays_mut(&mut self, role: RoleId) -> &mut Replays {
        self.of(role).replays.get_or_insert_default()
    }

    /// An effect counts as an orphan until it is claimed, so one that the new code omits stays listed.
    fn loosen(&mut self) {
        self.effects.values_mut().flat_map(|it| &mut it.draws).for_each(|draws| draws.keep_displaced());
        for id in self.select(|_, it| it.standing == Standing::Pending) {
            let Some(leftover) = self.leftover_mut(&id) else { continue };
            leftover.is_loose = true;
            leftover.call.place.after = None;
            leftover.call.moment = None;
            leftover.consent = Consent::Given;
            leftover.standing.apply(Transition::Keep);
            // An interrupted step that records no start may have acted too.
            if leftover.call.signature.is_some() && leftover.call.is_idempotent() && leftover.outcomes.is_empty() {
                leftover.open.get_or_insert(format!("{}/1", leftover.key));
            }
            if leftover.class().is_effect() {
                self.orphan(&id);
            }
        }
    }

    /// Accepts what the session's pause has named.
    pub fn accept_disputes(&mut self) {
        for effects in self.effects.values_mut() {
            let Some(replays) = &mut effects.replays else { continue };
            match replays.dispute.take() {
                Some(Dispute::Changes(calls)) => {
                    for (key, differences) in calls {
                        if let Some(signature) = effects.calls.get_mut(&key).and_then(|it| it.signature.as_mut()) {
                            signature.accepted.extend(differences);
                        }
                    }
                }
                Some(Dispute::Order) => replays.may_reorder = true,
                Some(Dispute::Memo { key, value }) => {
                    replays.memos.remove(&key);
                    replays.memos.get_or_insert_with(key, || Memo { value, position: None });
                }
                None => {}
            }
        }
    }

    pub fn all_replays(&mut self) -> impl Iterator<Item = &mut Replays> {
        self.effects.values_mut().filter_map(|effects| effects.replays.as_deref_mut())
    }
}
