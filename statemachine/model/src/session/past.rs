//! Defines a session's *past*: its input, journals, record of calls (*ledger*) and activity, which are nearly all of its size. A trait
//! gives access to the facts about it that are known even while it is on disk.

use std::fmt::Debug;

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use super::RoleState;
use super::offloaded::OffloadedPast;
use super::packing::PackedRollbacks;
use crate::journal::{Failures, LogLine, Question};
use crate::rollback::{Resolution, Rollbacks};
use crate::session::activity::Activity;
use crate::session::lineage::EarlierCopy;
use crate::session::timeline::Entry;
use crate::values::blobs::Reference;
use crate::values::payload::Payload;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Past {
    pub input: Payload,
    pub roles: Vec<RoleState>,
    pub rollbacks: Option<PackedRollbacks>,
    /// See [`RevisionSpec::kept_checkpoints`](crate::revision::RevisionSpec::kept_checkpoints). Oldest first.
    pub earlier: Vec<EarlierCopy>,
    pub activity: Activity,
}

/// A change of a past whose result no rule reads, so that it can wait until an offloaded past is loaded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PastChange {
    Timeline(Entry),
    Log(LogLine),
    /// A pause has ended, so the roles' failures are counted from zero.
    PauseLifted,
    /// The ledger's deadlines move by this many milliseconds.
    Postponed(u64),
}

/// What is known of a past, whether it is in memory or offloaded.
pub trait AnyPast: Debug + Send + Sync {
    fn loaded(&self) -> Option<&Past>;
    fn loaded_mut(&mut self) -> Option<&mut Past>;
    fn offloaded(&self) -> Option<&OffloadedPast>;
    fn role_count(&self) -> usize;
    /// The open question of an external role.
    fn question(&self, role: RoleId) -> Option<&Question>;
    /// The number of a role's events so far.
    fn position(&self, role: RoleId) -> Option<u64>;
    /// The number of a role's outputs that are in chunks of the history store.
    fn spilled_outputs(&self, role: RoleId) -> Option<u64>;
    /// Whether a role's cleanup waits for its calls, as from edition 3 on.
    fn settles_calls(&self, role: RoleId) -> bool;
    /// Whether a role has paused the session by breaking the protocol or by differing from its journal.
    fn has_violation(&self) -> bool;
    /// The number of listed steps that no operator has resolved.
    fn open_step_count(&self) -> u64;
    fn resolutions(&self) -> &[Resolution];
    /// The values in the blob store, without the outputs that have moved to the history store. Some may be repeated.
    fn references(&self) -> Vec<Reference>;
    /// Applies or defers a change, and returns by how many bytes the past has grown.
    fn change(&mut self, change: PastChange) -> i64;
}

impl Past {
    /// Unpacks the ledger, if the session has one.
    pub fn ledger(&self) -> Option<&Rollbacks> {
        self.rollbacks.as_ref().map(PackedRollbacks::unpacked)
    }

    pub fn ledger_mut(&mut self) -> Option<&mut Rollbacks> {
        self.rollbacks.as_mut().map(PackedRollbacks::unpacked_mut)
    }
}

impl AnyPast for Past {
    fn loaded(&self) -> Option<&Past> {
        Some(self)
    }

    fn loaded_mut(&mut self) -> Option<&mut Past> {
        Some(self)
    }

    fn offloaded(&self) -> Option<&OffloadedPast> {
        None
    }

    fn role_count(&self) -> usize {
        self.roles.len()
    }

    fn question(&self, role: RoleId) -> Option<&Question> {
        self.roles.get(role.index())?.question.as_deref()
    }

    fn position(&self, role: RoleId) -> Option<u64> {
        let journal = &self.roles.get(role.index())?.journal;
        Some(journal.start().saturating_add(journal.events.len() as u64))
    }

    fn spilled_outputs(&self, role: RoleId) -> Option<u64> {
        Some(self.roles.get(role.index())?.outputs.before())
    }

    fn settles_calls(&self, role: RoleId) -> bool {
        self.ledger().is_some_and(|ledger| ledger.edition_rules(role).settles_calls)
    }

    fn has_violation(&self) -> bool {
        self.roles.iter().any(|role| role.journal.failures.is_violation)
    }

    fn open_step_count(&self) -> u64 {
        let ledger = self.rollbacks.as_ref().and_then(PackedRollbacks::with_listed_steps);
        ledger.map_or(0, |it| it.open_steps().len() as u64)
    }

    fn resolutions(&self) -> &[Resolution] {
        self.rollbacks.as_ref().and_then(PackedRollbacks::with_listed_steps).map_or(&[], |it| &it.resolutions)
    }

    fn references(&self) -> Vec<Reference> {
        let ledger = self.rollbacks.as_ref().map(PackedRollbacks::peek);
        let of_roles = self.roles.iter().flat_map(|role| role.journal.values().chain(&role.outputs.recent));
        let values = [&self.input].into_iter().chain(of_roles).chain(self.earlier.iter().flat_map(|copy| &copy.blobs));
        values.chain(ledger.iter().flat_map(|it| it.values())).filter_map(Reference::of).collect()
    }

    fn change(&mut self, change: PastChange) -> i64 {
        match change {
            PastChange::Timeline(entry) => {
                let timeline = &mut self.activity.timeline;
                let before = timeline.bytes() as u64;
                timeline.push(&entry);
                return (timeline.bytes() as u64).wrapping_sub(before).cast_signed();
            }
            PastChange::Log(line) => return self.activity.log.push(line).cast_signed(),
            PastChange::PauseLifted => {
                self.ledger_mut().into_iter().for_each(Rollbacks::give_consent);
                self.roles.iter_mut().for_each(|role| role.journal.failures = Failures::default());
            }
            PastChange::Postponed(lag_ms) => {
                let deadlines = self.ledger_mut().into_iter().flat_map(Rollbacks::deadlines_mut);
                deadlines.for_each(|time| time.0 = time.0.saturating_add(lag_ms));
            }
        }
        0
    }
}
