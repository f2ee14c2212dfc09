//! Virtual time. It advances a little with each step, and jumps ahead when everything is idle.

use std::time::Duration;

use rekindle_deployment_core::Session;
use rekindle_statemachine::command::{Command, Duty, ResumeFrom};
use rekindle_statemachine::ids::Generation;

use super::invariants::memory;
use super::leader::LEASE_DURATION;
use super::world::{World, session_id};

/// Workers are stopped when this much of a lease has passed without renewal.
const LEASE_STOP_AFTER: Duration = Duration::from_millis(2_400);
/// The simulated operator resumes a paused session after this long.
const OPERATOR_DELAY: Duration = Duration::from_secs(1);
/// An agent whose timer fires this late was stalled, and its workers may have been too.
const STALL_THRESHOLD: Duration = Duration::from_secs(1);

impl World {
    /// Whether an agent is running and not frozen.
    pub(super) fn is_awake(&self, at: usize) -> bool {
        let agent = &self.agents[at];
        agent.runs && agent.until.frozen <= self.now
    }

    /// Whether an agent's keeper lets its workers run.
    pub(super) fn keeps_running(&self, at: usize) -> bool {
        let agent = &self.agents[at];
        agent.runs && (self.is_renewed(at) || self.now < agent.link.renewed + LEASE_STOP_AFTER)
    }

    /// Whether an agent's lease is being renewed continuously.
    pub(super) fn is_renewed(&self, at: usize) -> bool {
        let link = &self.agents[at].link;
        link.up && !link.revoked && self.is_awake(at)
    }

    /// Advances the time to `now` and runs everything that is due.
    pub(super) fn pass(&mut self, now: Duration) {
        self.now = now.max(self.now);
        for at in 0..self.agents.len() {
            self.pass_at(at);
        }
        self.lead();
        self.operate();
        while let Some(at) = self.echoes.iter().position(|(due, ..)| *due <= self.now) {
            let (_, request, command) = self.echoes.swap_remove(at);
            self.apply(Some(request), command);
        }
    }

    fn pass_at(&mut self, at: usize) {
        let now = self.now;
        if self.agents[at].back_at.is_some_and(|back| back <= now) {
            self.boot(at);
        }
        if !self.is_awake(at) {
            return;
        }
        let renewed = self.is_renewed(at);
        let link = &mut self.agents[at].link;
        let lapsed = !renewed && link.renewed + LEASE_STOP_AFTER <= now;
        if renewed {
            link.renewed = now;
        } else if lapsed && link.held.is_some() && !link.suspended {
            link.suspended = true;
            self.tell(at, || "its workers are stopped: no leader renews the lease".to_owned());
            self.with(at, |session, now| session.suspend(true, now));
        }
        let deadline = self.agents[at].session.as_ref().and_then(Session::next_deadline);
        if let Some(late) = deadline.and_then(|deadline| self.instant().checked_duration_since(deadline)) {
            self.with(at, |session, now| {
                if late > STALL_THRESHOLD {
                    session.reset_timeouts(now);
                }
                session.on_time(now);
            });
        }
        let roles = self.agents[at].session.as_ref().map(|session| session.describe(self.instant()));
        if let Some(roles) = roles {
            let remembered = roles.iter().map(|role| role.remembered).max().unwrap_or_default();
            self.checks.remembered = self.checks.remembered.max(remembered);
            if self.setting.long {
                memory::check(&roles);
            }
        }
    }

    /// Simulates an operator, who declares agents lost, ends drains and resumes paused sessions.
    fn operate(&mut self) {
        while let Some(at) = self.to_give_up.iter().position(|(due, _)| *due <= self.now) {
            let (_, agent) = self.to_give_up.swap_remove(at);
            let agent = self.agents[agent].name.clone();
            self.apply(None, Command::LoseAgent { agent });
        }
        for at in 0..self.agents.len() {
            if self.agents[at].until.drained.take_if(|until| *until <= self.now).is_some() {
                self.apply(None, Command::CordonAgent { agent: self.agents[at].name.clone(), duty: Duty::Open });
            }
        }
        // With other recovery strategies, the test itself decides when to resume.
        if self.session().paused.is_none() || !self.setting.follows_protocol() {
            self.paused = None;
            return;
        }
        let since = *self.paused.get_or_insert(self.now);
        if since + OPERATOR_DELAY <= self.now {
            self.paused = None;
            self.blobs.find();
            let (session, generation) = (session_id(), Generation::UNNAMED);
            let from = if self.dice.below(4) == 0 { ResumeFrom::Stable } else { ResumeFrom::Line };
            self.apply(None, Command::ResumeSession { session, generation, from });
        }
    }

    /// The time of the next scheduled event.
    pub(super) fn next_moment(&self) -> Option<Duration> {
        let mut moments = vec![self.next_look(), self.paused.map(|since| since + OPERATOR_DELAY)];
        moments.extend(self.echoes.iter().map(|(due, ..)| Some(*due)));
        moments.extend(self.to_give_up.iter().map(|(due, _)| Some(*due)));
        moments.extend(self.apart.values().map(|until| Some(*until)));
        for (at, agent) in self.agents.iter().enumerate() {
            let until = &agent.until;
            moments.extend([agent.back_at, until.drained]);
            moments.extend([until.frozen, until.cut_off, until.slow, until.unfit].map(Some));
            moments.extend(agent.launches.values().map(|(due, _)| Some(*due)));
            moments.push(agent.awaiting.as_ref().map(|(_, _, since)| *since + Duration::from_secs(10)));
            if !self.is_renewed(at) && agent.runs {
                moments
                    .extend([Some(agent.link.renewed + LEASE_STOP_AFTER), Some(agent.link.renewed + LEASE_DURATION)]);
            }
            if self.is_awake(at) {
                let deadline = agent.session.as_ref().and_then(Session::next_deadline);
                moments.push(deadline.map(|deadline| self.since_start(deadline)));
            }
        }
        moments.into_iter().flatten().filter(|moment| *moment > self.now && *moment < Duration::MAX).min()
    }
}
