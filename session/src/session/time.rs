//! What a session does because time passes.

use std::time::{Duration, Instant};

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::command::FailureCause;

use super::Session;
use super::finishing::TO_FINISH;
use crate::channel::outbox::Outbox;
use crate::role::replay::Replay;
use crate::role::{Role, Stage};

/// How long another agent may be out of reach before the cluster is told.
pub(super) const PATIENCE: Duration = Duration::from_secs(3);

/// How long a role waits for others to save their states, if a failure may take no more from it. They may wait for what it does next.
const GOES_AHEAD: Duration = Duration::from_secs(10);

impl Session {
    /// When [`Session::on_time`] has something to do.
    pub fn next_deadline(&self) -> Option<Instant> {
        let stalls = self.roles.iter().filter_map(|(&id, role)| role.stalls_at(self.stall_timeout(id)));
        let waits = self.roles.values().filter_map(|role| self.tells_wait_at(role));
        let steps = self.finishing.values().map(|finishing| finishing.until);
        let stalls = stalls.chain(waits).chain(steps).filter(|_| !self.suspended);
        let retries = self.roles.values().flat_map(|role| role.outboxes.values()).filter_map(Outbox::retry_at);
        let unreached = self.unreached.values().filter_map(|since| *since).map(|since| since + PATIENCE);
        let lingering = self.roles.values().filter(|_| !self.suspended).filter_map(Role::lingers_at);
        let rests = self.roles.iter().filter_map(|(&id, role)| self.rests_at(id, role));
        let ahead = self.roles.values().filter_map(|role| role.goes_ahead_at(GOES_AHEAD));
        let moves = self.roles.values().filter_map(|role| role.migration.retry_at);
        let saving = rests.chain(ahead).chain(moves).filter(|_| !self.suspended);
        let saving = saving.chain(self.roles.values().filter_map(|role| role.checkpoints.retry_at()));
        stalls.chain(retries).chain(unreached).chain(lingering).chain(saving).min()
    }

    /// Workers could not act for a time, though it was not their fault: this agent, or all of them, were stopped.
    pub fn excuse(&mut self, now: Instant) {
        for role in self.roles.values_mut() {
            (role.idle_since, role.waits_since) = (now, now);
        }
        for finishing in self.finishing.values_mut() {
            finishing.until = now + TO_FINISH;
        }
    }

    /// The lease cannot be renewed, so that the workers are stopped, or it stands, and they go on.
    pub fn suspend(&mut self, suspended: bool, now: Instant) {
        self.suspended = suspended;
        self.excuse(now);
    }

    /// Ends pauses that are over, says who cannot be reached and who waits for others, and kills workers that are stuck.
    pub fn on_time(&mut self, now: Instant) {
        self.tell_unreached(now);
        self.ask_for_room(now);
        for (&from, role) in &mut self.roles {
            for (&to, outbox) in &mut role.outboxes {
                if outbox.resume(now) {
                    self.stirred.insert((from, to));
                }
            }
        }
        if self.suspended {
            return;
        }
        self.cut_steps_short(now);
        self.tell_waits(now);
        self.mind_saving(now);
        let ids: Vec<RoleId> = self.roles.keys().copied().collect();
        for id in ids {
            self.tell_lingering(id, now);
            let timeout = self.stall_timeout(id);
            let Some(role) = self.roles.get_mut(&id) else { continue };
            if role.stalls_at(timeout).is_some_and(|at| at <= now) {
                if role.is_through() {
                    // It is done, and only has not ended: that is no failure.
                    role.idle_since = now;
                    self.stop(id, false);
                    continue;
                }
                let patience = timeout.map(|timeout| role.patience(timeout)).unwrap_or_default();
                let timeout_ms = u64::try_from(patience.as_millis()).unwrap_or(u64::MAX);
                let next = role.monitor.next(role.replay.as_ref().map_or(role.monitor.state(), Replay::state));
                role.stage = Stage::Dying(FailureCause::Silent { timeout_ms, next });
                role.lines.clear();
                self.stop(id, false);
            }
        }
    }

    /// Whoever rests saves its state, and nobody waits for ever for others to save theirs.
    fn mind_saving(&mut self, now: Instant) {
        for id in self.roles.keys().copied().collect::<Vec<_>>() {
            let stateless = self.has_no_state(id);
            let rests = self.roles.get(&id).and_then(|role| self.rests_at(id, role)).is_some_and(|at| at <= now);
            let Some(role) = self.roles.get_mut(&id) else { continue };
            if role.migration.retry_at.take_if(|at| *at <= now).is_some() {
                self.ready.insert(id);
            }
            if rests && stateless {
                self.report_progress(id, now);
            } else if rests {
                // A worker that does not ask at borders is not told to save.
                role.rested = true;
                self.ready.insert(id);
            } else if role.goes_ahead_at(GOES_AHEAD).is_some_and(|at| at <= now) {
                self.go_ahead(id);
            }
        }
        self.settle(now);
    }

    /// When an idle role checkpoints, or reports its progress if it has no state.
    fn rests_at(&self, id: RoleId, role: &Role) -> Option<Instant> {
        if self.has_no_state(id) {
            self.reports_progress_at(id, role)
        } else {
            role.rests_at(self.rest(), self.most_ahead())
        }
    }

    /// It may have its reasons, but the session waits for it.
    fn tell_lingering(&mut self, id: RoleId, now: Instant) {
        if let Some(role) = self.roles.get_mut(&id).filter(|role| role.lingers_at().is_some_and(|at| at <= now)) {
            role.warned.lingers = true;
            self.complain(id, "has done its last event and does not end: the session waits for its process");
        }
    }

    pub(super) fn stall_timeout(&self, role: RoleId) -> Option<Duration> {
        self.spec.roles.get(role.index())?.stall_timeout_ms.map(Duration::from_millis)
    }
}
