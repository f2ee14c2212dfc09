//! Handles a session's timeouts: backoffs, unreachable agents, long waits and stalled workers.

use std::time::{Duration, Instant};

use rekindle_statemachine::command::FailureCause;

use super::Session;
use super::rules::{Scope, borders, checkpoints, waits};
use crate::channel::outbox::Outbox;
use crate::role::Stage;

/// How long a role at its `max_rollback` waits for the checkpoints of other roles, which may be waiting for its next event.
const GO_AHEAD_TIMEOUT: Duration = Duration::from_secs(10);

impl Session {
    /// When [`Session::on_time`] has something to do.
    pub fn next_deadline(&self) -> Option<Instant> {
        let config = &self.config;
        let retries = self
            .roles
            .values()
            .flat_map(|role| role.outboxes.values().filter_map(Outbox::retry_at).chain(role.checkpoints.retry_at()));
        let of_workers = self.roles.iter().flat_map(|(&id, role)| {
            [
                role.stalls_at(config.stall_timeout(id)),
                waits::reported_at(config, role),
                role.exit_warning_at(),
                borders::idle_checkpoint_at(config, id, role),
                role.goes_ahead_at(GO_AHEAD_TIMEOUT),
                role.migration.retry_at,
            ]
        });
        let of_workers = of_workers.flatten().chain(self.processes.deadline()).filter(|_| !self.suspended);
        retries.chain(self.links.deadline()).chain(of_workers).min()
    }

    /// Restarts the workers' timeouts, because they or this agent were frozen.
    pub fn reset_timeouts(&mut self, now: Instant) {
        for role in self.roles.values_mut() {
            (role.idle_since, role.waits_since) = (now, now);
        }
        self.processes.restart_timeouts(now);
    }

    /// Sets whether the workers are frozen because the lease cannot be renewed.
    pub fn suspend(&mut self, suspended: bool, now: Instant) {
        self.suspended = suspended;
        self.reset_timeouts(now);
    }

    /// Ends backoffs, reports unreachable agents and long waits, and kills stalled workers.
    pub fn on_time(&mut self, now: Instant) {
        self.router().report_unreachable(now);
        self.for_each_role(|scope| {
            if scope.role.checkpoints.resume(now) {
                checkpoints::store(scope);
            }
        });
        self.router().resume(now);
        if self.suspended {
            return;
        }
        self.processes.cut_steps_short(&mut self.effects, now);
        self.for_each_role(|scope| {
            if is_due(waits::reported_at(scope.config, scope.role), now) {
                waits::report(scope);
            }
        });
        self.checkpoint_idle_roles(now);
        self.stop_stalled_workers(now);
    }

    fn checkpoint_idle_roles(&mut self, now: Instant) {
        for (&id, role) in &mut self.roles {
            let rests = is_due(borders::idle_checkpoint_at(&self.config, id, role), now);
            if role.migration.retry_at.take_if(|at| *at <= now).is_some() {
                self.ready.insert(id);
            }
            let mut scope = Scope { id, role, config: &self.config, effects: &mut self.effects };
            if rests && scope.has_no_state() {
                borders::report_progress(&mut scope, now);
            } else if rests {
                // A worker that does not ask at borders is not told to checkpoint.
                scope.role.rested = true;
                self.ready.insert(id);
            } else if is_due(scope.role.goes_ahead_at(GO_AHEAD_TIMEOUT), now) {
                borders::go_ahead(&mut scope);
                self.ready.insert(id);
            }
        }
        self.settle(now);
    }

    fn stop_stalled_workers(&mut self, now: Instant) {
        for (&id, role) in &mut self.roles {
            if is_due(role.exit_warning_at(), now) {
                role.warned.lingers = true;
                self.effects
                    .warn(id, "has finished its last event but has not exited: the session waits for its process");
            }
            let timeout = self.config.stall_timeout(id);
            let Some(timeout) = timeout.filter(|_| is_due(role.stalls_at(timeout), now)) else { continue };
            if role.has_finished_events() {
                // A process that hangs after its last event has not failed.
                role.idle_since = now;
            } else {
                let timeout_ms = u64::try_from(role.silence_timeout(timeout).as_millis()).unwrap_or(u64::MAX);
                role.stage = Stage::Dying(FailureCause::Silent { timeout_ms, next: role.next() });
                role.lines.clear();
            }
            self.processes.stop(&mut self.effects, id, false);
        }
    }
}

fn is_due(deadline: Option<Instant>, now: Instant) -> bool {
    deadline.is_some_and(|deadline| deadline <= now)
}
