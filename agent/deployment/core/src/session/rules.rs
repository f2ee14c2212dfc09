//! The rules for one role. Each takes a [`Scope`], so it can change that role and emit effects, and nothing else.

pub(super) mod borders;
pub(super) mod checkpoints;
pub(super) mod departure;
pub(super) mod lines;
pub(super) mod messages;
pub(super) mod outputs;
pub(super) mod pressure;
pub(super) mod replay;
pub(super) mod reports;
pub(super) mod steps;
pub(super) mod waits;

use std::collections::BTreeMap;

use rekindle_protocol::image::RoleId;
use rekindle_statemachine::command::{AgentReport, FailureCause, Hold, Warning};
use rekindle_statemachine::ids::{Generation, Incarnation, SessionId};
use rekindle_wire::json_lines::WorkerLine;

use super::config::Config;
use super::effects::{Effect, Effects, ReplyHandling};
use crate::role::{Role, Wait};

/// The roles that run on this agent.
pub(super) type Roles = BTreeMap<RoleId, Role>;

/// Why a line of a worker was not processed.
pub(super) enum Halt {
    /// The line has to wait.
    Later(Wait, WorkerLine),
    /// The process has failed.
    Fail(FailureCause),
}

pub(super) struct Scope<'a> {
    pub(super) id: RoleId,
    pub(super) role: &'a mut Role,
    pub(super) config: &'a Config,
    pub(super) effects: &'a mut Effects,
}

impl<'a> Scope<'a> {
    pub(super) fn of(id: RoleId, roles: &'a mut Roles, config: &'a Config, effects: &'a mut Effects) -> Option<Self> {
        Some(Scope { id, role: roles.get_mut(&id)?, config, effects })
    }

    pub(super) fn has_no_state(&self) -> bool {
        self.config.has_no_state(self.id)
    }

    /// Whether the worker reads its input. One that only sends and checkpoints does not have to.
    pub(super) fn reads(&self) -> bool {
        self.role.unwritten < self.config.setup.limits.unread_lines
    }

    pub(super) fn write(&mut self, line: Vec<u8>) {
        self.role.unwritten += 1;
        self.effects.push(Effect::Write { role: self.id, incarnation: self.role.incarnation, line });
    }

    pub(super) fn log(&mut self, text: String) {
        self.effects.push(Effect::Log { role: self.id, incarnation: self.role.incarnation, text });
    }

    pub(super) fn violation(&self, got: &str) -> Halt {
        Halt::Fail(self.role.monitor.violation(got))
    }

    pub(super) fn report(
        &mut self,
        answer: ReplyHandling,
        command: impl FnOnce(SessionId, Generation, RoleId, Incarnation) -> AgentReport,
    ) {
        self.effects.report(self.id, self.role.incarnation, answer, command);
    }

    pub(super) fn report_warning(&mut self, warning: Warning) {
        self.report(ReplyHandling::Never, |session, generation, role, incarnation| AgentReport::Warn {
            session,
            generation,
            role,
            incarnation,
            warning,
        });
    }

    /// Reports that the role waits for something outside its control, unless the cluster knows that.
    pub(super) fn hold(&mut self, hold: Hold) {
        if self.role.hold.as_ref() != Some(&hold) {
            self.set_hold(Some(hold));
        }
    }

    /// Reports that a role waits at a limit, unless the cluster knows that in more detail.
    pub(super) fn hold_at_limit(&mut self, hold: Hold) {
        if !self.role.hold.as_ref().is_some_and(Hold::is_at_limit) {
            self.hold(hold);
        }
    }

    /// Ends the role's hold if it matches.
    pub(super) fn release(&mut self, matches: impl FnOnce(&Hold) -> bool) {
        if self.role.hold.as_ref().is_some_and(matches) {
            self.set_hold(None);
        }
    }

    /// Reports the hold even if it has not changed.
    pub(super) fn set_hold(&mut self, hold: Option<Hold>) {
        self.role.hold.clone_from(&hold);
        self.report(ReplyHandling::Never, |session, generation, role, incarnation| AgentReport::ReportHold {
            session,
            generation,
            role,
            incarnation,
            hold,
        });
    }
}
