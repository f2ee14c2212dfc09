//! Handles a session's inputs from the cluster: directives, replies to reports, and roles that move between agents.

use std::time::Instant;

use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::recovery::policy::FailureKind;
use rekindle_statemachine::command::{AgentReport, FailureCause, Hold, Rejection, Reply};
use rekindle_statemachine::effect::{Goal, Order, Place, RestartOrder, Restore, RoleOrder};
use rekindle_statemachine::ids::Incarnation;

use super::Session;
use super::config::Config;
use super::effects::{Effect, ReplyHandling};
use super::migrations::{self, ArrivingRole};
use super::processes::Processes;
use super::restart::{Restart, floors_for};
use super::rules::{Scope, checkpoints, reports, waits};
use crate::role::steps::ClusterRequest;
use crate::role::{Departure, Stage, Wait};
use crate::store::StoredRole;

impl Session {
    /// Applies an order from the leader.
    pub fn apply_order(&mut self, order: Order, now: Instant) {
        let config = &mut self.config;
        if order.generation != config.generation || order.revision < config.revision {
            return;
        }
        let (is_new, moved) = (order.revision > config.revision, config.places != order.places);
        (config.revision, config.runs) = (order.revision, matches!(order.goal, Goal::Run));
        (config.places, config.outlived) = (order.places, order.outlived.into_iter().collect());
        (config.level, config.save_every, config.save_at) =
            (config.level.max(order.level), order.save_every, order.save_at);
        self.forget_before(&order.stable);
        for (id, role) in &mut self.roles {
            role.borders.save_every(order.save_every);
            if let Some(border) = self.config.save_at.get(id) {
                role.borders.ask(*border);
            }
        }
        self.ready.extend(self.migrations.set_moving(order.leaving, &self.config, &mut self.roles));
        match order.goal {
            Goal::Freeze { recovery, roles } => {
                for id in roles {
                    if let Some(mut scope) = self.scope(id) {
                        reports::freeze(&mut scope, recovery);
                    }
                }
            }
            Goal::Restore(restore) => self.restore(&restore, now),
            Goal::Run => self.run(now),
            Goal::End => {
                self.roles.clear();
                self.migrations.drop_all();
                self.processes = Processes::default();
                self.effects.push(Effect::End);
            }
        }
        for (id, known) in order.blobs {
            if let Some(mut scope) = self.scope(id) {
                checkpoints::clean_up_blobs(&mut scope, known);
            }
        }
        if moved {
            self.router().mark_all_dirty();
        }
        self.settle(now);
        if self.config.runs && is_new {
            // A new revision asks whether the reported waits still last.
            self.for_each_role(|scope| {
                if waits::is_reported(scope.role) {
                    waits::report(scope);
                }
            });
        }
    }

    fn run(&mut self, now: Instant) {
        self.migrations.drop_confirmed();
        let Config { places, setup, .. } = &self.config;
        let is_elsewhere = |place: &Place| !place.agent.0.is_empty() && place.agent != setup.me;
        self.disk.delete_moved(|id| places.get(id.index()).is_some_and(is_elsewhere));
        if std::mem::take(&mut self.config.transferring) {
            self.router().mark_all_dirty();
        }
        self.router().release_outlived();
        // A role that has asked to leave waits for the answer, because this order may be older than the request.
        for (&id, role) in self.roles.iter_mut().filter(|(_, role)| role.departure != Departure::Asked) {
            if std::mem::take(&mut role.held) {
                (role.idle_since, role.waits_since, role.report_delay) = (now, now, waits::REPORT_DELAY);
            }
            self.ready.insert(id);
        }
    }

    /// Garbage-collects what lies below the stable line.
    fn forget_before(&mut self, stable: &[u64]) {
        let mut has_risen = false;
        for (&id, role) in &mut self.roles {
            if !stable.get(id.index()).is_some_and(|position| role.forget_before(*position)) {
                continue;
            }
            has_risen = true;
            self.disk.forget(id, role);
            if role.steps.request == ClusterRequest::Full {
                role.steps.request = ClusterRequest::None;
            }
            Scope { id, role, config: &self.config, effects: &mut self.effects }.release(Hold::is_at_limit);
        }
        if has_risen {
            self.router().mark_all_dirty();
        }
    }

    fn restore(&mut self, restore: &Restore, now: Instant) {
        self.config.recovery = restore.recovery;
        // The settings of workers may have changed while the session was paused.
        self.config.spec.clone_from(&restore.spec);
        let incarnations = restore.roles.iter().map(|role| role.incarnation).collect();
        let before = std::mem::replace(&mut self.config.incarnations, incarnations);
        self.learn_floors(&restore.roles);
        for (id, order) in (0u16..).map(RoleId).zip(&restore.roles) {
            let me = &self.config.setup.me;
            let was_here = order.restart.as_ref().is_some_and(|restart| restart.former.agent == *me);
            if self.config.places.get(id.index()).is_none_or(|place| place.agent != *me) {
                self.hand_off(id, order, was_here);
                continue;
            }
            if self.migrations.has_left_since(id, order.incarnation) {
                continue;
            }
            // A role that comes back before another agent has had its messages finds them here.
            if let Some(role_data) = self.migrations.take_back(id).filter(|_| was_here) {
                self.accept_handover(id, role_data);
            }
            if restore.paused {
                self.pause(id, order, now);
                continue;
            }
            match (&order.restart, self.scope(id)) {
                (Some(restart), known) if known.as_ref().is_none_or(|it| it.role.incarnation < order.incarnation) => {
                    self.restart(id, order.incarnation, restart, &restore.roles, now);
                }
                (_, Some(mut scope)) if scope.role.reached => reports::acknowledge(&mut scope),
                // It acknowledges when it has reached its position.
                (_, Some(_)) => {}
                (_, None) => self.effects.fault(id, "should continue unaffected, but does not run on this agent"),
            }
        }
        let mut restarts = restore.roles.iter().filter_map(|role| role.restart.as_ref());
        self.config.transferring = self.config.durable && restarts.any(|restart| !restart.former.agent.0.is_empty());
        self.router().send_again(&restore.roles, &before);
        if !restore.paused {
            self.miss_lost_messages(&restore.roles);
        }
        self.router().mark_all_dirty();
    }

    /// The order places the role on another agent.
    fn hand_off(&mut self, id: RoleId, order: &RoleOrder, was_here: bool) {
        self.depart(id, was_here.then_some(order.incarnation));
        self.migrations.confirm(id);
        if order.confirm_release {
            // The next agent waits for the end of this process, so it gets no grace period.
            self.processes.stop(&mut self.effects, id, false);
            let (agent, revision) = (self.config.setup.me.clone(), self.config.revision);
            let command = |session, generation, role, _| AgentReport::ConfirmRelease {
                session,
                generation,
                role,
                agent,
                revision,
            };
            self.effects.push(Effect::ReportOnceGone(self.effects.draft(
                id,
                order.incarnation,
                ReplyHandling::Never,
                command,
            )));
        }
    }

    /// Holds a role of a paused session. A role that is to restart is only stopped; the order that resumes the session starts it.
    fn pause(&mut self, id: RoleId, order: &RoleOrder, now: Instant) {
        let Some(role) = self.roles.get_mut(&id) else { return };
        role.held = true;
        if order.restart.is_some() && role.incarnation < order.incarnation && role.stage != Stage::Over {
            self.processes.retire(&mut self.effects, &self.config, &mut self.roles, id, false, now);
            if let Some(role) = self.roles.get_mut(&id) {
                role.stage = Stage::Over;
                role.lines.clear();
            }
        }
    }

    /// Runs first, so that no message that the recovery has undone is received, replayed, or counted as held.
    fn learn_floors(&mut self, orders: &[RoleOrder]) {
        for (&id, role) in &mut self.roles {
            for (&peer, inbox) in &mut role.inboxes {
                let Some(sender) = orders.get(peer.index()) else { continue };
                let held = inbox.held();
                inbox.learn(sender.incarnation, floors_for(id, sender));
                if inbox.held() < held {
                    self.disk.undo(id, peer, Direction::Receive, inbox.held());
                }
            }
        }
    }

    fn restart(
        &mut self,
        id: RoleId,
        incarnation: Incarnation,
        order: &RestartOrder,
        orders: &[RoleOrder],
        now: Instant,
    ) {
        self.processes.retire(&mut self.effects, &self.config, &mut self.roles, id, order.gently, now);
        let draining = self.migrations.is_draining();
        let is_new_here = migrations::comes_from_elsewhere(&self.config, self.roles.get(&id), order);
        let restart = Restart { config: &self.config, id, incarnation, order, orders, draining };
        let role = restart.role(&mut self.roles, &mut self.disk.kept, &mut self.links, now);
        let Some((launch, role)) = role.and_then(|role| Some((restart.launch(&role)?, role))) else {
            return self.effects.fault(id, "ignored a directive that does not match its protocol");
        };
        if is_new_here {
            self.disk.adopt(id, &role);
        }
        self.disk.restart(id, &role);
        self.processes.launch(&mut self.effects, Box::new(launch));
        self.roles.insert(id, role);
    }

    /// The log assumes that a receiver has the messages that their sender has lost with its disk. If the receiver's disk is an older
    /// copy it may not: then both disks count as lost, and the sender rolls back to send them again.
    fn miss_lost_messages(&mut self, orders: &[RoleOrder]) {
        for (&id, role) in self.roles.iter_mut().filter(|(_, role)| role.stage != Stage::Over) {
            let lost = |peer: &RoleId| orders.get(peer.index()).map_or(0, |sender| sender.lost.get(id));
            let Some((peer, _)) = role.inboxes.iter().find(|(peer, inbox)| inbox.held() < lost(peer)) else { continue };
            let peer = self.config.image.role_name(*peer);
            let text =
                format!("lacks messages that {peer} has lost with its disk: is the data directory an outdated copy?");
            self.effects.warn(id, text);
            let mut scope = Scope { id, role, config: &self.config, effects: &mut self.effects };
            self.processes.end(&mut scope);
            reports::disk_lost(&mut scope);
        }
    }

    /// The cluster has rejected a report permanently.
    pub fn refused(&mut self, id: RoleId, incarnation: Incarnation, rejection: &Rejection, now: Instant) {
        if let Some(mut scope) = self.current(id, incarnation) {
            reports::refused(&mut scope, rejection, now);
        }
    }

    /// The cluster's answer to a checkpoint.
    pub fn answered(&mut self, id: RoleId, incarnation: Incarnation, position: u64, reply: &Reply, now: Instant) {
        let Some(mut scope) = self.current(id, incarnation) else { return };
        if !checkpoints::answered(&mut scope, position, reply, now) {
            return;
        }
        if matches!(scope.role.wait, Some(Wait::Stored | Wait::Outside)) || self.migrations.is_to_leave(id) {
            self.ready.insert(id);
        }
        self.settle(now);
    }

    /// The cluster's answer to an output.
    pub fn output_answered(&mut self, id: RoleId, incarnation: Incarnation, number: u64, reply: &Reply, now: Instant) {
        self.effects.output_answered(id, incarnation, number);
        let Some(mut scope) = self.current(id, incarnation) else { return };
        match reply {
            Reply::Rejected(rejection) if rejection.is_stale() => {}
            Reply::Rejected(rejection) => reports::refused(&mut scope, rejection, now),
            _ => {
                scope.role.outputs.commit(number);
                checkpoints::store(&mut scope);
                self.wake(id, now);
            }
        }
    }

    /// The cluster's answer to the start or the result of a step.
    pub fn step_answered(&mut self, id: RoleId, incarnation: Incarnation, reply: Reply, now: Instant) {
        if self.processes.finishing(id) == Some(incarnation) {
            return self.processes.last_answer(&mut self.effects, id, &reply);
        }
        let Some(mut scope) = self.current(id, incarnation) else { return };
        scope.role.steps.request = match reply {
            // The process is about to be replaced.
            Reply::Rejected(rejection) if rejection.is_stale() => return,
            Reply::Rejected(Rejection::Limit { .. }) => ClusterRequest::Full,
            Reply::Rejected(rejection) => return reports::refused(&mut scope, &rejection, now),
            reply => ClusterRequest::Answered(reply),
        };
        self.wake(id, now);
    }

    /// Sets whether all roles are to leave this agent.
    pub fn drain(&mut self, draining: bool, now: Instant) {
        self.migrations.drain(draining, &mut self.roles);
        self.ready.extend(self.roles.keys());
        self.settle(now);
    }

    /// How many roles may still leave or may still need their messages; `None` unless the agent is draining.
    pub fn leaving(&self) -> Option<usize> {
        self.migrations.remaining(&self.roles)
    }

    /// The cluster's answer to a role that has asked to leave. If it may, an order follows.
    pub fn may_leave(&mut self, id: RoleId, incarnation: Incarnation, reply: &Reply, now: Instant) {
        let role = self.roles.get_mut(&id).filter(|role| role.incarnation == incarnation);
        let (Some(role), Reply::Rejected(rejection)) = (role, reply) else { return };
        role.departure = Departure::Possible;
        if matches!(rejection, Rejection::NoOtherAgent { .. }) {
            role.departure = Departure::Impossible;
            self.migrations.stay(id);
        }
        // A role that was frozen meanwhile resumes at the end of that recovery, and then asks again.
        if self.config.runs {
            role.held = false;
            self.wake(id, now);
        }
    }

    /// The messages that incarnation `next` of a role needs on another agent. The role accepts no more messages here.
    pub fn start_handover(&mut self, id: RoleId, next: Incarnation) -> Option<StoredRole> {
        if self.roles.get(&id).is_some_and(|role| role.incarnation < next) {
            self.depart(id, Some(next));
        }
        self.migrations.role_data(id).cloned()
    }

    /// The roles that an order moves here. The owner must pass their messages to [`Self::accept_handover`] before it
    /// applies the order.
    pub fn arriving_roles(&self, order: &Order) -> Vec<ArrivingRole> {
        migrations::arriving(&self.config, &self.roles, order)
    }

    /// Takes the messages of a role that is about to move here.
    pub fn accept_handover(&mut self, id: RoleId, role_data: StoredRole) {
        self.disk.kept.roles.insert(id, role_data);
    }

    /// The messages of a role that moves here cannot be fetched. They count as lost with their agent.
    pub fn handover_failed(&mut self, arriving: ArrivingRole) {
        let ArrivingRole { role, incarnation, history, former } = arriving;
        self.effects.warn(
            role,
            format!("was moved from agent `{}`, and its messages cannot be fetched from there", former.agent),
        );
        let (kind, cause, stderr_tail) = (FailureKind::Supervisor, FailureCause::SupervisorLost, String::new());
        self.effects.report(role, incarnation, ReplyHandling::Never, |session, generation, role, incarnation| {
            AgentReport::ReportFailure {
                session,
                generation,
                role,
                incarnation,
                kind,
                cause,
                history,
                age_ms: 0,
                stderr_tail,
            }
        });
    }

    /// The role runs elsewhere from now on. Its messages are kept for its incarnation `next`, if there is one.
    fn depart(&mut self, id: RoleId, next: Option<Incarnation>) {
        let Some(role) = self.roles.remove(&id) else { return };
        self.processes.stop(&mut self.effects, id, next.is_some());
        if self.config.durable {
            // This disk may still be the role's home: if the transfer is aborted, the role restarts here.
            self.disk.kept.roles.insert(id, migrations::role_data(&role));
        }
        if let Some(next) = next {
            self.migrations.keep(id, &role, next);
        }
    }
}
