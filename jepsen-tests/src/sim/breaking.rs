//! Injects and heals faults.

use std::time::Duration;

use rekindle_deployment_core::Exit;
use rekindle_protocol::history::History;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::recovery::policy::FailureKind;
use rekindle_statemachine::command::{AgentReport, Command, Duty, FailureCause, Reply};
use rekindle_statemachine::ids::Generation;

use super::disk::Disk;
use super::faults::{Fault, PlannedFault};
use super::world::{World, session_id};

/// An operator removes a permanently lost agent after this long.
const AGENT_REMOVAL_DELAY: Duration = Duration::from_secs(4);

impl World {
    /// Injects a fault. Returns whether it had an effect.
    pub(super) fn do_fault(&mut self, planned: &PlannedFault) -> bool {
        let drawn = |bound: usize| usize::try_from(planned.draw % bound.max(1) as u64).unwrap_or_default();
        let at = drawn(self.agents.len());
        let role = RoleId(u16::try_from(drawn(self.setting.characters.len())).unwrap_or_default());
        let until = self.now + Duration::from_millis(planned.lasts_ms);
        self.trace.tell(self.now, "FAULT", || planned.to_string());
        self.checks.limits.delayed |= matches!(planned.fault, Fault::CutOff | Fault::Slow | Fault::Freeze);
        let agent = &mut self.agents[at];
        match planned.fault {
            Fault::KillWorker => self.kill_worker(planned.draw),
            Fault::Stall | Fault::Misbehave => {
                let Some((at, role)) = self.some_process(planned.draw) else { return false };
                let Some(program) = self.agents[at].programs.get_mut(&role) else { return false };
                if planned.fault == Fault::Stall {
                    program.stalled = true;
                } else {
                    program.misbehave(drawn(64) / 4);
                }
                true
            }
            Fault::KillAgent => self.kill(at, Some(until), drawn(3)),
            Fault::KillAllAgents => {
                let killed = (0..self.agents.len()).filter(|at| self.kill(*at, Some(until), drawn(3))).count();
                killed > 0
            }
            Fault::EmptyFolder => {
                let killed = self.kill(at, Some(until), 0);
                if killed {
                    self.agents[at].disk = Disk::new(self.next_number());
                }
                killed
            }
            Fault::CopyDisk => {
                self.copies.insert(at, agent.disk.copy());
                true
            }
            Fault::OldDisk => self.play_back(at, until),
            Fault::LoseAgent => self.lose(at),
            Fault::Apart => {
                let other = (at + 1 + drawn(self.agents.len() - 1)) % self.agents.len();
                self.apart.insert((at.min(other), at.max(other)), until);
                self.cut_streams(|one, there| (one, there) == (at, Some(other)) || (one, there) == (other, Some(at)));
                at != other
            }
            Fault::CutOff => {
                agent.until.cut_off = until;
                self.lose_link(at)
            }
            Fault::Freeze => {
                agent.until.frozen = until;
                self.lose_link(at)
            }
            Fault::Reconnect => {
                self.cut_streams(|one, there| one == at || there == Some(at));
                self.lose_link(at)
            }
            Fault::Slow => {
                agent.until.slow = until;
                agent.runs
            }
            Fault::NewLeader => {
                for at in 0..self.agents.len() {
                    self.lose_link(at);
                }
                self.change_leader();
                true
            }
            Fault::Echo => {
                let Some((request, command)) = self.reports.get(drawn(self.reports.len())).cloned() else {
                    return false;
                };
                self.echoes.push((until, request, command));
                true
            }
            Fault::Unfit => {
                agent.until.unfit = until;
                agent.runs
            }
            Fault::Drain => {
                agent.until.drained = Some(until);
                let agent = agent.name.clone();
                self.apply(None, Command::CordonAgent { agent, duty: Duty::Draining });
                true
            }
            Fault::Restart => {
                let (session, generation) = (session_id(), Generation::UNNAMED);
                if planned.draw.is_multiple_of(2) {
                    self.checks.versions.change(role);
                }
                self.apply(None, Command::RestartRole { session, generation, role }) == Reply::Done
            }
            Fault::Move => {
                let to = planned.draw.is_multiple_of(2).then(|| self.agents[at].name.clone());
                let (session, generation) = (session_id(), Generation::UNNAMED);
                self.apply(None, Command::MoveRole { session, generation, role, to }) == Reply::Done
            }
            Fault::LoseBlob => self.blobs.lose(drawn(1_000)),
            Fault::Save => self.save((drawn(3) == 0).then_some(role), planned.draw % 4),
            Fault::Namesake => self.report_of_before(role),
        }
    }

    /// Requests a checkpoint `ahead` borders after the last border that any role has passed.
    fn save(&mut self, role: Option<RoleId>, ahead: u64) -> bool {
        let sessions = self.agents.iter().filter_map(|agent| agent.session.as_ref());
        let passed = sessions.flat_map(|session| session.describe(self.instant())).map(|now| now.border).max();
        let (session, generation, border) = (session_id(), Generation::UNNAMED, passed.unwrap_or(0) + ahead);
        self.apply(None, Command::SaveSession { session, generation, border, role }) == Reply::Done
    }

    /// Reports a failure from the previous generation of the session, with the role's current incarnation number.
    fn report_of_before(&mut self, role: RoleId) -> bool {
        let now = self.session();
        let report = Command::Report(AgentReport::ReportFailure {
            session: session_id(),
            generation: Generation(now.generation.0 - 1),
            role,
            incarnation: now.roles[role.index()].incarnation,
            kind: FailureKind::Worker,
            cause: FailureCause::Signalled { signal: 9 },
            history: History::default(),
            age_ms: 0,
            stderr_tail: String::new(),
        });
        self.apply(None, report);
        true
    }

    /// Kills a worker. Returns whether there was one.
    pub(super) fn kill_worker(&mut self, draw: u64) -> bool {
        let exit = if draw.is_multiple_of(5) { Exit::Status(1) } else { Exit::Signal(9) };
        let Some((at, role)) = self.some_process(draw) else { return false };
        self.end_process(at, role, exit);
        true
    }

    fn some_process(&self, draw: u64) -> Option<(usize, RoleId)> {
        let there = self.agents.iter().enumerate();
        let all: Vec<_> = there.flat_map(|(at, agent)| agent.programs.keys().map(move |role| (at, *role))).collect();
        all.get(usize::try_from(draw % all.len().max(1) as u64).ok()?).copied()
    }

    /// Breaks an agent's stream to the leader. Returns whether it was connected.
    fn lose_link(&mut self, at: usize) -> bool {
        let now = self.now;
        let link = &mut self.agents[at].link;
        let was_up = link.up;
        if was_up && !link.revoked {
            link.renewed = now;
        }
        link.cut();
        was_up
    }

    /// Kills an agent with all its workers. The first `survive` unsynced batches still reach its disk.
    fn kill(&mut self, at: usize, back_at: Option<Duration>, survive: usize) -> bool {
        if !self.agents[at].runs {
            return false;
        }
        self.lose_link(at);
        self.tell(at, || "dies".to_owned());
        self.cut_streams(|one, there| one != at && there == Some(at));
        let renewed = self.agents[at].link.renewed;
        let agent = &mut self.agents[at];
        agent.die();
        agent.disk.crash(survive);
        // The leader counts the lease from the agent's last renewal.
        agent.link.renewed = renewed;
        agent.back_at = back_at;
        true
    }

    /// Kills an agent, which restarts with an older copy of its disk.
    fn play_back(&mut self, at: usize, back_at: Duration) -> bool {
        let killed = self.copies.contains_key(&at) && self.kill(at, Some(back_at), 0);
        if let Some(copy) = self.copies.remove(&at).filter(|_| killed) {
            self.agents[at].disk = copy;
            self.checks.played_back = true;
        }
        killed
    }

    /// Kills an agent permanently, if another one is left.
    fn lose(&mut self, at: usize) -> bool {
        let left = self.agents.iter().filter(|agent| agent.runs || agent.back_at.is_some()).count();
        if left < 2 || !(self.agents[at].runs || self.agents[at].back_at.is_some()) {
            return false;
        }
        self.kill(at, None, 0);
        self.agents[at].back_at = None;
        self.to_give_up.push((self.now + AGENT_REMOVAL_DELAY, at));
        true
    }

    /// Ends fault injection, and heals a random subset of the world. The rest stays as it is, or is permanently lost.
    pub(super) fn heal(&mut self) {
        self.healed = true;
        // Reset the idle counter, so that the healed agents get a chance to act.
        self.idle = 0;
        self.trace.tell(self.now, "HEAL", || "fault injection ends".to_owned());
        self.faults.clear();
        self.apart.clear();
        let needed = |at: usize, world: &World| world.setting.pinned && at < world.setting.characters.len();
        for at in 0..self.agents.len() {
            let now = self.now;
            if !needed(at, self) && self.dice.below(4) == 0 {
                self.lose(at);
            }
            let until = &mut self.agents[at].until;
            for moment in [&mut until.frozen, &mut until.cut_off, &mut until.slow, &mut until.unfit] {
                *moment = (*moment).min(now);
            }
            until.drained = until.drained.map(|until| until.min(now));
            self.agents[at].back_at = self.agents[at].back_at.map(|back| back.min(now));
        }
        if self.setting.spec.roles.iter().all(|role| role.stall_timeout_ms.is_none()) {
            // Without stall timeouts, nothing would ever detect a stalled worker.
            self.agents.iter_mut().flat_map(|agent| agent.programs.values_mut()).for_each(|it| it.stalled = false);
        }
    }
}
