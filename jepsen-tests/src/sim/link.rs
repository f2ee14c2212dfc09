//! An agent's link to the cluster: a non-blocking model of `agent/src/link/mod.rs` and `node/src/services/cluster/agents.rs`.

use rekindle_deployment_core::{ReplyHandling, Session, Setup};
use rekindle_protocol::recovery::policy::Retention;
use rekindle_statemachine::command::{AgentReport, Command, Duty, Reply};
use rekindle_statemachine::effect::{Goal, Order};
use rekindle_statemachine::ids::RequestId;
use rekindle_wire::limits::Limits;

use super::agent::{Agent, LeaderMessage};
use super::disk::Disk;
use super::invariants::broken;
use super::world::{World, session_id};

/// Number of reports that are kept for duplicate delivery later.
const MAX_REPLAYED_REPORTS: usize = 8;

impl World {
    /// Starts a new instance of an agent.
    pub(super) fn boot(&mut self, at: usize) {
        let (instance, number) = (self.next_instance(), self.next_number());
        let agent = &mut self.agents[at];
        (agent.runs, agent.back_at, agent.instance) = (true, None, instance);
        agent.address = format!("{}:{number}", agent.name);
        self.tell(at, || "starts".to_owned());
    }

    pub(super) fn holds_lease(&self, at: usize) -> bool {
        let agent = &self.agents[at];
        self.machine.agent(&agent.name).is_some_and(|known| known.instance == agent.instance)
    }

    /// Attaches an agent to the leader.
    pub(super) fn attach(&mut self, at: usize) -> bool {
        let agent = &self.agents[at];
        if agent.link.up || agent.until.cut_off > self.now {
            return false;
        }
        if agent.link.held == Some(agent.instance) && (agent.link.revoked || !self.holds_lease(at)) {
            self.start_anew(at);
            return true;
        }
        if agent.link.held.is_none() && self.has_older_disk(at) {
            self.tell(at, || "discards an outdated copy of its disk".to_owned());
            self.checks.older_disks += 1;
            self.agents[at].disk = Disk::new(self.next_number());
        }
        if !self.holds_lease(at) {
            let Agent { name, instance, address, disk, .. } = &self.agents[at];
            let (agent, instance, address, store) = (name.clone(), *instance, address.clone(), disk.id);
            let traits = self.setting.traits(at);
            self.apply(None, Command::RegisterAgent { agent, instance, address, store, traits });
            if !self.holds_lease(at) {
                // The agent has to retry.
                return true;
            }
        }
        let name = self.agents[at].name.clone();
        self.checks.orders.check_outstanding(&self.machine, &name);
        let standing: Vec<Order> = self.machine.outstanding(&name).collect();
        let draining = self.machine.duty(&name) == Duty::Draining;
        let (now, agent) = (self.now, &mut self.agents[at]);
        agent.link.cut();
        (agent.link.up, agent.link.held, agent.link.renewed) = (true, Some(agent.instance), now);
        agent.link.roll_call = Some((standing.len(), false));
        agent.link.down.extend(standing.into_iter().map(|order| LeaderMessage::Order(Box::new(order))));
        if draining || agent.link.draining {
            agent.link.down.push_back(LeaderMessage::Drain(draining));
        }
        self.tell(at, || "is attached".to_owned());
        self.call_roll(at);
        true
    }

    fn has_older_disk(&self, at: usize) -> bool {
        let agent = &self.agents[at];
        let Some(session) = self.machine.session(&session_id()) else { return false };
        let reached = agent.disk.reached(&session.id, session.generation);
        self.machine.missing_on_disk(&agent.name, agent.disk.id, &reached).is_some()
    }

    /// Resets an agent whose lease has expired. Its roles now belong to other agents.
    fn start_anew(&mut self, at: usize) {
        self.tell(at, || "is notified that its lease has expired".to_owned());
        let instance = self.next_instance();
        let agent = &mut self.agents[at];
        agent.drop_session();
        let draining = agent.link.draining;
        agent.link = super::agent::Link { draining, ..Default::default() };
        (agent.ended, agent.instance) = (None, instance);
    }

    /// Delivers the leader's next message to an agent.
    pub(super) fn hear(&mut self, at: usize) -> bool {
        let agent = &mut self.agents[at];
        if agent.until.slow > self.now {
            return false;
        }
        let Some(word) = agent.link.down.pop_front() else { return false };
        match word {
            LeaderMessage::Order(order) => {
                if let Some((missing, standing)) = &mut agent.link.roll_call {
                    (*missing, *standing) = (missing.saturating_sub(1), true);
                }
                self.order(at, *order);
                self.call_roll(at);
            }
            LeaderMessage::Reply(request, reply) => self.hear_reply(at, request, &reply),
            LeaderMessage::Dismissed => self.start_anew(at),
            LeaderMessage::Drain(draining) => {
                agent.link.draining = draining;
                self.with(at, |session, now| session.drain(draining, now));
            }
        }
        true
    }

    /// Once all initial directives have arrived, drops the session if none was for it, and resumes the workers.
    fn call_roll(&mut self, at: usize) {
        let agent = &mut self.agents[at];
        let Some((_, standing)) = agent.link.roll_call.take_if(|(missing, _)| *missing == 0) else { return };
        if !standing {
            agent.drop_session();
            agent.ended = None;
            if self.machine.has_settled(&agent.name) {
                agent.disk.forget();
            }
        }
        if std::mem::take(&mut agent.link.suspended) {
            self.with(at, |session, now| session.suspend(false, now));
        }
    }

    /// Commits an agent's next report and queues the reply.
    pub(super) fn send_report(&mut self, at: usize) -> bool {
        let link = &mut self.agents[at].link;
        if !link.up {
            return false;
        }
        let Some((request, report)) = link.pending.get(link.sent).cloned() else { return false };
        link.sent += 1;
        let mut command = Command::Report(report.command);
        if let (Command::Report(AgentReport::ReportFailure { age_ms, .. }), Some(since)) = (&mut command, report.since)
        {
            *age_ms = u64::try_from(self.now.saturating_sub(self.since_start(since)).as_millis()).unwrap_or_default();
        }
        self.reports.push_back((request, command.clone()));
        if self.reports.len() > MAX_REPLAYED_REPORTS {
            self.reports.pop_front();
        }
        let reply = self.apply(Some(request), command);
        let link = &mut self.agents[at].link;
        if link.up {
            link.down.push_back(LeaderMessage::Reply(request, reply));
        }
        true
    }

    fn hear_reply(&mut self, at: usize, request: RequestId, reply: &Reply) {
        let link = &mut self.agents[at].link;
        let Some(place) = link.pending.iter().position(|(waiting, _)| *waiting == request) else { return };
        link.sent -= usize::from(place < link.sent);
        let Some((_, report)) = link.pending.remove(place) else { return };
        let (role, incarnation) = (report.role, report.incarnation);
        match (report.answer, reply) {
            (ReplyHandling::Stored(position), _) => {
                self.with(at, |session, now| session.answered(role, incarnation, position, reply, now));
            }
            (ReplyHandling::IfRefused, Reply::Rejected(rejection)) if !rejection.is_stale() => {
                self.with(at, |session, now| session.refused(role, incarnation, rejection, now));
            }
            (ReplyHandling::ToLeave, _) => {
                self.with(at, |session, now| session.may_leave(role, incarnation, reply, now));
            }
            (ReplyHandling::Output(number), _) => {
                self.with(at, |session, now| session.output_answered(role, incarnation, number, reply, now));
            }
            (ReplyHandling::Step, _) => {
                self.with(at, |session, now| session.step_answered(role, incarnation, reply.clone(), now));
            }
            (ReplyHandling::IfRefused | ReplyHandling::Never, _) => {}
        }
    }

    /// Passes a directive to its session, which the first `Restore` creates on this agent.
    pub(super) fn order(&mut self, at: usize, order: Order) {
        self.tell(at, || super::trace::order(&order));
        if self.agents[at].session.is_none() && !self.begin_session(at, &order) {
            return;
        }
        let arriving =
            self.agents[at].session.as_ref().map(|session| session.arriving_roles(&order)).unwrap_or_default();
        if arriving.is_empty() {
            return self.apply_order(at, order);
        }
        let awaiting = &mut self.agents[at].awaiting;
        if awaiting.as_ref().is_none_or(|(awaited, ..)| awaited.revision != order.revision) {
            *awaiting = Some((order, arriving, self.now));
        }
    }

    /// Creates the session for a directive if possible. Returns whether it now exists.
    fn begin_session(&mut self, at: usize, order: &Order) -> bool {
        let (setting, agent) = (&self.setting, &mut self.agents[at]);
        let Goal::Restore(restore) = &order.goal else {
            if order.goal == Goal::End {
                agent.disk.forget();
                return false;
            }
            let positions = agent.disk.positions(order);
            if let Goal::Freeze { roles, .. } = &order.goal
                && setting.spec.retention == Retention::Durable
                && positions.len() < roles.len()
            {
                broken("orders", format!("an agent is asked for {roles:?}, which are not on its disk"));
            }
            self.checks.asked_of_disks += positions.len();
            for report in positions {
                self.report(at, report);
            }
            return false;
        };
        if agent.ended.is_some_and(|revision| revision >= order.revision) {
            return false;
        }
        let checkpoint_bytes = if setting.blobs { 0 } else { Limits::default().checkpoint_bytes };
        let limits = Limits { checkpoint_bytes, ..setting.limits.clone() };
        let setup = Setup { me: agent.name.clone(), limits, faults: vec![], blobs: setting.blobs };
        let mut session = Session::new(setup, order.session.clone(), order.generation, restore);
        if session.is_durable() {
            session.load_stored(agent.disk.kept());
        }
        agent.session = Some(session);
        let (suspended, draining) = (agent.link.suspended, agent.link.draining);
        if suspended || draining {
            self.with(at, |session, now| {
                session.suspend(suspended, now);
                session.drain(draining, now);
            });
        }
        true
    }

    pub(super) fn apply_order(&mut self, at: usize, order: Order) {
        self.agents[at].awaiting = None;
        self.with(at, |session, now| session.apply_order(order, now));
        let super::agent::Agent { session, streams, .. } = &mut self.agents[at];
        if let Some(session) = session {
            streams.0.retain(|address, _| session.involves(address));
        }
    }
}
