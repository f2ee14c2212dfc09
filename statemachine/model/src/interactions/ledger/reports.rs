//! Builds a session's list of `orphaned_steps`: side effects that have happened, but that a rollback or a cancellation has separated from
//! the session and could not undo.

use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;

use super::{Disposition, LeftoverId, Standing, Transition};
use crate::interactions::effects::{Displaced, Fate};
use crate::limits;
use crate::rollback::{AffectedStep, Rollbacks};

impl Rollbacks {
    /// The reported effects, oldest first.
    pub fn orphaned(&self) -> impl Iterator<Item = AffectedStep> {
        let unsorted = self.leftovers().filter(|(.., it)| {
            it.standing == Standing::Unsorted && !it.call.is_child() && (it.open.is_some() || !it.outcomes.is_empty())
        });
        let unsorted = unsorted.take(limits::SUMMARY_ENTRIES).map(|(role, key, it)| AffectedStep {
            key: key.clone(),
            arguments: String::new(),
            ..entry(role, it)
        });
        let orphans = self.leftovers().filter(|(.., it)| it.standing == Standing::Orphaned && is_unlisted(it));
        let retries = self.retries().filter(|(_, it)| is_unlisted(it) && it.disposition != Some(Disposition::Supplied));
        self.reports
            .iter()
            .cloned()
            .chain(retries.map(|(role, it)| entry(role, it)))
            .chain(orphans.map(|(role, _, it)| entry(role, it)))
            .chain(unsorted)
            .chain(self.unreceived())
            .chain(self.listed_passed_doubts())
            .take(limits::DISPLACED_CALLS)
            .chain(self.unclear(false))
    }

    /// The further effects that would stay if the session were terminated now.
    pub fn unresolved(&self) -> impl Iterator<Item = AffectedStep> {
        let is_open =
            |it: &Displaced| !matches!(it.standing, Standing::Unsorted | Standing::Orphaned) && is_unlisted(it);
        let open = self.leftovers().filter(move |(.., it)| is_open(it) && !Mutant::EndsWithLeftovers.is_injected());
        let replaced =
            self.retries().filter(|(_, it)| is_unlisted(it) && it.disposition == Some(Disposition::Supplied));
        open.map(|(role, _, it)| (role, it)).chain(replaced).map(|(role, it)| entry(role, it))
    }

    /// Lists something that no request can claim.
    pub fn list(&mut self, step: AffectedStep) {
        self.discrepancies += 1;
        if self.reports.len() < limits::DISPLACED_CALLS {
            self.reports.push(step);
        }
    }

    pub(super) fn list_skipped(&mut self, role: RoleId, key: &str) {
        if let Some(call) = self.effects_of(role).and_then(|it| it.calls.get(key)) {
            let (name, arguments) = (call.listed_name().to_owned(), call.shown.clone());
            self.list(AffectedStep { role, key: key.to_owned(), name, fate: Fate::Uncompensated, arguments, count: 0 });
        }
    }

    pub(super) fn list_undone(&mut self, id: &LeftoverId) {
        self.orphan(id);
        let undone = self.leftover(id).map(|it| AffectedStep { fate: Fate::Compensated, ..entry(id.0, it) });
        self.reports.extend(undone.filter(|_| self.reports.len() < limits::DISPLACED_CALLS));
    }

    pub(super) fn orphan(&mut self, id: &LeftoverId) {
        if let Some(leftover) = self.leftover_mut(id).filter(|it| it.standing != Standing::Orphaned) {
            leftover.standing.apply(Transition::Orphan);
            self.discrepancies += 1;
        }
    }

    /// Keeps the report of an orphan that leaves the ledger.
    pub fn report(&mut self, role: RoleId, orphan: &Displaced) {
        if self.reports.len() < limits::DISPLACED_CALLS && is_unlisted(orphan) {
            self.reports.push(entry(role, orphan));
        }
    }
}

impl Displaced {
    /// Whether it may have changed the outside world.
    pub(super) fn may_stand(&self) -> bool {
        match self.disposition {
            Some(Disposition::Undone) => false,
            Some(_) if self.call.is_child() => true,
            _ => self.class().is_effect() || self.is_in_doubt(),
        }
    }
}

pub(super) fn is_unlisted(leftover: &Displaced) -> bool {
    leftover.may_stand() && !leftover.call.is_reported
}

fn entry(role: RoleId, it: &Displaced) -> AffectedStep {
    let stays = it.has_effect() || it.is_in_doubt() || it.disposition.is_some();
    let fate = if stays { Fate::Uncompensated } else { Fate::Kept };
    AffectedStep {
        role,
        key: it.key.clone(),
        name: it.call.listed_name().to_owned(),
        fate,
        arguments: it.call.shown.clone(),
        count: 0,
    }
}
