//! Checks the invariants that every change of a session must keep. Debug builds and the simulations do so; release builds do not.
//!
//! Those that span many sessions are checked against models in `tests/it/rules/flow/`. Those that rest on an agent's reports, such as the
//! stable line, are checked in `agent/core/tests/it/`.

use std::collections::BTreeSet;

use rekindle_model::cluster::leases::Host;
use rekindle_model::session::SessionHead;
use rekindle_model::session::placement::{DelegationId, Seat, Stage};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_state::tables::Apps;

/// The values of a session that the invariants constrain.
#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    epoch: u64,
    host: Option<Host>,
    reports: u64,
    roles: usize,
    released_outputs: u64,
    delegations: Vec<(DelegationId, Stage)>,
    /// The seats of the session's delegations, and the seats that wait for an agent.
    remote_seats: Vec<Seat>,
    signals: u64,
    /// The last signal names a question that its role does not have.
    has_stray_answer: bool,
}

impl Facts {
    /// `None` in a release build.
    pub(crate) fn before_change(session: &SessionHead) -> Option<Self> {
        cfg!(debug_assertions).then(|| Facts::of(session))
    }

    fn of(session: &SessionHead) -> Self {
        let delegations = session.placement.delegations().iter();
        let answer = session.signals.buffered.last().and_then(|signal| Some((signal.role, signal.question?)));
        let loaded_roles = session.past.loaded().into_iter().flat_map(|past| &past.roles);
        Facts {
            epoch: session.placement.epoch.0,
            host: session.host().cloned(),
            reports: session.placement.sequence,
            roles: session.past.role_count(),
            released_outputs: loaded_roles.fold(0, |sum, role| role.outputs.count.saturating_add(sum)),
            remote_seats: delegations
                .clone()
                .flat_map(|it| &it.share.seats)
                .copied()
                .chain(session.placement.unplaced())
                .collect(),
            delegations: delegations.map(|it| (it.id(session.generation), it.stage)).collect(),
            signals: session.signals.count,
            has_stray_answer: answer.is_some_and(|(role, number)| !has_question(session, role, number)),
        }
    }

    /// # Panics
    /// If the change has broken an invariant.
    pub(crate) fn check_change(&self, session: &SessionHead, apps: &Apps) {
        let id = &session.id;
        let is_finished_too = apps.history.in_state(id).is_some() && !Mutant::IdRunsTwice.is_injected();
        assert!(apps.ids.get(id) == Some(&session.generation) && !is_finished_too, "the id `{id}` has two sessions");
        let after = Facts::of(session);
        assert_eq!(self.broken_by(&after), None, "session `{id}` changed from {self:?} to {after:?}");
    }

    fn broken_by(&self, after: &Facts) -> Option<&'static str> {
        let is_reassigned = after.epoch != self.epoch;
        let stage_before = |id| self.delegations.iter().find(|(known, _)| known == id).map(|(_, stage)| *stage);
        let agents: BTreeSet<_> = after.delegations.iter().map(|(id, _)| &id.agent).collect();
        let seats: BTreeSet<_> = after.remote_seats.iter().collect();
        let invariants = [
            ("an epoch is never used again", after.epoch >= self.epoch),
            ("each assignment has a new epoch", is_reassigned || after.host.is_none() || after.host == self.host),
            ("reports are applied once each, in order", is_reassigned || after.reports.wrapping_sub(self.reports) <= 1),
            ("a role keeps its id", self.epoch == 0 || after.roles >= self.roles),
            ("a released output stays", after.released_outputs >= self.released_outputs),
            ("a signal answers only an open question", after.signals == self.signals || !after.has_stray_answer),
            ("a delegation only moves forward", after.delegations.iter().all(|(id, it)| stage_before(id) <= Some(*it))),
            ("an agent has one delegation of a session", agents.len() == after.delegations.len()),
            ("a seat is in one place", seats.len() == after.remote_seats.len()),
            (
                "a new home agent finds only open delegations",
                !is_reassigned || self.delegations.iter().all(|(_, stage)| *stage == Stage::Open),
            ),
        ];
        invariants.into_iter().find(|(_, holds)| !holds).map(|(invariant, _)| invariant)
    }
}

/// Whether the role has a question or a wait with this number, answered or not.
fn has_question(session: &SessionHead, role: RoleId, number: u64) -> bool {
    let mut waits = session.signals.waits();
    let question = session.past.question(role);
    question.is_some_and(|it| it.number == number) || waits.any(|wait| wait.role == role && wait.number == number)
}

#[cfg(test)]
mod tests {
    use rekindle_model::ids::{AgentId, AgentInstance, Generation};
    use rekindle_protocol::image::RoleId;

    use super::*;

    type Change = fn(&mut Facts);

    fn delegation(entry: u64, stage: Stage) -> (DelegationId, Stage) {
        (DelegationId { session: Generation(1), agent: AgentId("west".to_owned()), entry }, stage)
    }

    #[test]
    fn each_invariant_can_be_broken() {
        let before = Facts {
            epoch: 2,
            host: Some(Host { agent: AgentId("east".to_owned()), instance: AgentInstance(1) }),
            reports: 5,
            roles: 2,
            released_outputs: 1,
            delegations: vec![delegation(7, Stage::Closing)],
            remote_seats: vec![Seat { role: RoleId(1), copy: 0 }],
            ..Facts::default()
        };
        assert_eq!(before.broken_by(&Facts { reports: 6, host: None, ..before.clone() }), None);
        let changes: [(Change, &str); 10] = [
            (|it| it.epoch = 1, "an epoch"),
            (|it| it.host.iter_mut().for_each(|host| host.instance.0 = 2), "each assignment"),
            (|it| it.reports = 7, "reports"),
            (|it| it.roles = 1, "a role"),
            (|it| it.released_outputs = 0, "a released output"),
            (|it| (it.signals, it.has_stray_answer) = (1, true), "a signal"),
            (|it| it.delegations[0].1 = Stage::Open, "a delegation"),
            (|it| it.delegations.push(delegation(8, Stage::Open)), "an agent"),
            (|it| it.remote_seats.extend_from_within(..), "a seat"),
            (|it| it.epoch = 3, "a new home"),
        ];
        for (change, expected) in changes {
            let mut after = before.clone();
            change(&mut after);
            assert!(before.broken_by(&after).is_some_and(|broken| broken.starts_with(expected)), "{expected}");
        }
    }
}
