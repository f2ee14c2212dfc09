//! Tracks the steps and child sessions that have succeeded after their callers stopped waiting, so that they are listed for an operator.
//!
//! It applies from feature level 9 on.
//!
//! A call that succeeds without a caller has `is_unreceived` in the ledger, until an equal call claims it or its
//! compensation succeeds. A fork of a stopped session borrows such a step.

use rekindle_protocol::image::RoleId;

use crate::interactions::effects::{Call, Fate};
use crate::rollback::{AffectedStep, Rollbacks};

impl Call {
    fn as_unreceived(&self, role: RoleId, key: &str) -> AffectedStep {
        AffectedStep { name: self.listed_name().to_owned(), fate: Fate::Unreceived, ..self.as_uncompensated(role, key) }
    }
}

impl Rollbacks {
    /// The unreceived successes since the roles' checkpoints.
    pub fn unreceived(&self) -> impl Iterator<Item = AffectedStep> {
        self.effects.pairs().flat_map(|(role, effects)| {
            effects.calls().filter(|(_, call)| call.is_unreceived).map(|(key, call)| call.as_unreceived(*role, key))
        })
    }

    /// Whether the call with this key is listed as unreceived. A checkpoint may have passed it.
    pub fn is_unreceived(&self, role: RoleId, key: &str) -> bool {
        self.effects_of(role).and_then(|it| it.call(key)).is_some_and(|it| it.is_unreceived)
            || self.reports.iter().any(|it| is_its(it, role, key))
    }

    pub(super) fn note_receipt(&mut self, role: RoleId, key: &str, is_unreceived: bool) {
        let untaken = &mut self.of(role).untaken;
        if !is_unreceived && untaken.get(key).is_some_and(|step| !step.is_decided()) {
            untaken.remove(key);
        }
        if let Some(call) = self.of(role).calls.get_mut(key) {
            call.is_unreceived = is_unreceived;
        } else if !is_unreceived {
            self.reports.retain(|it| !is_its(it, role, key));
        }
    }

    /// Keeps the reports of the calls that a checkpoint deletes.
    pub(super) fn pass_receipts(&mut self, role: RoleId, passed: &[(String, Box<Call>)]) {
        for (key, call) in passed.iter().filter(|(_, call)| call.is_unreceived) {
            self.list(call.as_unreceived(role, key));
        }
    }
}

fn is_its(report: &AffectedStep, role: RoleId, key: &str) -> bool {
    (report.role, report.fate) == (role, Fate::Unreceived) && report.key == key
}
