//! Roles that leave this agent for another one: their messages are kept until that one has them.
//!
//! A role that is to leave asks the cluster where it stands well for that: where it would go on if it failed. It does no event
//! from then on, and goes on here if it is told that no other agent can have it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rekindle_protocol::history::History;
use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::recovery::policy::{FailureKind, Mode};
use rekindle_statemachine::command::{Command, FailureCause, Rejection, Reply};
use rekindle_statemachine::effect::{Goal, Order, Place, RestartOrder};
use rekindle_statemachine::ids::Incarnation;

use super::{Session, Wanted};
use crate::role::{Departure, Migration, Role, Stage, Wait};
use crate::store::{KeptRole, Messages};
use crate::worker_api::WorkerLine;

/// A role that has waited this long for a message in the middle of its round leaves from there, if its mode allows that.
const BLOCKED: Duration = Duration::from_secs(1);
/// How long a role that could leave from anywhere waits for its worker to reach a border.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

impl Session {
    /// Says whether roles are to leave this agent.
    pub fn drain(&mut self, draining: bool, now: Instant) {
        self.draining = draining;
        for (&id, role) in &mut self.roles {
            if role.departure == Departure::Impossible {
                role.departure = Departure::Possible;
            }
            self.ready.insert(id);
        }
        self.settle(now);
    }

    /// These roles are to leave this agent, which keeps the others.
    pub(super) fn ask_to_move(&mut self, roles: Vec<RoleId>) {
        let moving: BTreeSet<RoleId> = roles.into_iter().collect();
        for id in moving.difference(&self.moving) {
            // It may have been told that there was no other agent.
            if let Some(role) = self.roles.get_mut(id).filter(|role| role.departure == Departure::Impossible) {
                role.departure = Departure::Possible;
            }
            self.ready.insert(*id);
        }
        // Whoever has asked, and is to leave no more, stays, unless it has left: that order is from before, and comes again.
        let has_left = |id: &RoleId| self.places.get(id.index()).is_some_and(|place| place.agent != self.setup.me);
        for id in self.moving.difference(&moving).filter(|id| self.runs && !has_left(id)) {
            if let Some(role) = self.roles.get_mut(id).filter(|role| role.departure == Departure::Asked) {
                role.departure = Departure::Possible;
            }
        }
        self.moving = moving;
    }

    pub(super) fn is_to_leave(&self, id: RoleId) -> bool {
        self.draining || self.moving.contains(&id)
    }

    /// How many roles may still leave, or have left and may still have to be given their messages; `None` before they are to.
    pub fn leaving(&self) -> Option<usize> {
        // One that is being killed may hang in the kernel, and leaves by its failure.
        let may_leave = |role: &&Role| {
            role.departure != Departure::Impossible && !matches!(role.stage, Stage::Over | Stage::Dying(_))
        };
        self.draining.then(|| self.roles.values().filter(may_leave).count() + self.left.len())
    }

    /// Whether the role is to leave and may prepare for that now.
    pub(super) fn may_start_to_leave(&self, id: RoleId) -> bool {
        self.is_to_leave(id)
            && self.roles.get(&id).is_some_and(|role| match role.departure {
                Departure::Possible => true,
                Departure::After(arrived) => role.monitor.position() > arrived,
                Departure::Asked | Departure::Impossible => false,
            })
    }

    /// Whether the role does no more here for now, because it is about to leave.
    pub(super) fn leaves(&mut self, id: RoleId, now: Instant) -> bool {
        if !self.is_to_leave(id) {
            if let Some(role) = self.role(id) {
                role.migration = Migration::default();
            }
            return false;
        }
        let fresh = self.spec.roles.get(id.index()).is_some_and(|spec| spec.fresh_at_borders);
        let (may_start, stateless, is_external) =
            (self.may_start_to_leave(id), self.has_no_state(id), self.is_external(id));
        let (session, generation) = (self.id.clone(), self.generation);
        let Some(role) = self.role(id) else { return false };
        if role.departure == Departure::Asked {
            return true;
        }
        let position = role.monitor.position();
        // A running step finishes first.
        let stays = !may_start || role.steps.are_busy();
        if stays || role.held || role.replay.is_some() || role.stage != Stage::Alive || role.monitor.is_final() {
            return false;
        }
        let is_late = now >= *role.migration.since.get_or_insert(now) + IDLE_TIMEOUT;
        let is_halted = role.migration.halted_at == Some(position);
        role.migration.retry_at = Some(now + BLOCKED);
        if !(is_external || is_halted || is_idle(role, stateless, is_late, now)) {
            return false;
        }
        // A halted worker of mode `replay` leaves from its new checkpoint too, so that it replays nothing.
        let mode = if is_halted && !is_late { Mode::Checkpoint } else { role.mode };
        let stands_well = match mode {
            Mode::Replay | Mode::Stateless => true,
            Mode::Checkpoint | Mode::Restart if position == 0 && !is_halted => true,
            Mode::Checkpoint if is_halted && !role.migration.has_saved => false,
            Mode::Checkpoint if fresh && role.monitor.is_at_border() => true,
            // Its state is being stored: it goes from there.
            Mode::Checkpoint if role.checkpoints.last() == Some(position) && !role.checkpoints.lack_room() => {
                // Whatever it waited for would not let it go on: it is part of no deadlock, and does not stall.
                if matches!(role.wait, None | Some(Wait::Message | Wait::Room)) {
                    role.wait = Some(Wait::Stored);
                }
                return true;
            }
            Mode::Checkpoint => role.checkpoints.pending() == 0 && role.checkpoints.known() == position,
            Mode::Restart => false,
        };
        if !stands_well {
            return false;
        }
        (role.departure, role.held) = (Departure::Asked, true);
        let (incarnation, history) = (role.incarnation, role.monitor.history().clone());
        let command = Command::LeaveRole { session, generation, role: id, incarnation, history };
        self.report(id, incarnation, command, Wanted::ToLeave);
        true
    }

    /// The cluster's answer to a role that wants to leave. If it may, an order follows.
    pub fn may_leave(&mut self, id: RoleId, incarnation: Incarnation, reply: &Reply, now: Instant) {
        let runs = self.runs;
        if self.current(id, incarnation).is_none() {
            return;
        }
        let Reply::Rejected(rejection) = reply else { return };
        let nowhere = matches!(rejection, Rejection::NowhereElse { .. });
        if nowhere {
            self.moving.remove(&id);
        }
        let Some(role) = self.role(id) else { return };
        role.departure = if nowhere { Departure::Impossible } else { Departure::Possible };
        // Whoever was frozen meanwhile goes on at the end of that recovery, and then it asks again.
        if runs {
            role.held = false;
            self.ready.insert(id);
            self.settle(now);
        }
    }

    /// The role runs elsewhere from now on: what it has here is kept for its incarnation `next`, if there is one.
    pub(super) fn depart(&mut self, id: RoleId, next: Option<Incarnation>) {
        let Some(role) = self.roles.remove(&id) else { return };
        self.stop(id, next.is_some());
        self.keep_no_more(id);
        if let Some(next) = next {
            self.left.insert(id, Left { next, belongings: belongings(&role), ordered: false });
        }
    }

    /// What the next process of a role, `next`, needs of what is here. Nothing that comes for the role is taken any more.
    pub fn part_with(&mut self, id: RoleId, next: Incarnation) -> Option<KeptRole> {
        if self.roles.get(&id).is_some_and(|role| role.incarnation < next) {
            self.depart(id, Some(next));
        }
        self.left.get(&id).map(|left| left.belongings.clone())
    }

    /// Roles that an order brings here from elsewhere, with who has their messages. Those are to be had before the order.
    pub fn lacks(&self, order: &Order) -> Vec<Lacking> {
        let Goal::Restore(restore) = &order.goal else { return Vec::new() };
        if order.generation != self.generation || order.revision < self.revision || restore.paused {
            return Vec::new();
        }
        let mut lacking = Vec::new();
        for ((id, role), place) in (0u16..).map(RoleId).zip(&restore.roles).zip(&order.places) {
            let Some(restart) = &role.restart else { continue };
            if place.agent == self.setup.me && self.comes_from_elsewhere(id, restart) {
                let (former, history) = (restart.former.clone(), restart.history.clone());
                lacking.push(Lacking { role: id, incarnation: role.incarnation, former, history });
            }
        }
        lacking
    }

    /// How long a process of a role may take to end when it is asked to.
    pub fn grace(&self, id: RoleId) -> Duration {
        self.spec.roles.get(id.index()).map(|spec| Duration::from_millis(spec.process.grace_ms)).unwrap_or_default()
    }

    /// Whether another agent has the messages of a role that is to be restarted here.
    pub(super) fn comes_from_elsewhere(&self, id: RoleId, restart: &RestartOrder) -> bool {
        let former = &restart.former.agent;
        let came_before = self.roles.get(&id).is_some_and(|known| known.incarnation >= restart.arrived_as);
        !former.0.is_empty() && *former != self.setup.me && !came_before
    }

    /// What a role that is about to come here has left elsewhere.
    pub fn bring(&mut self, id: RoleId, belongings: KeptRole) {
        self.kept.roles.insert(id, belongings);
    }

    /// What a role has left elsewhere cannot be had: it is lost, as if its local supervisor were.
    pub fn bereft(&mut self, lacking: Lacking) {
        let Lacking { role, incarnation, history, former } = lacking;
        self.complain(role, format!("comes from agent `{}`, and its messages cannot be had there", former.agent));
        let (session, generation) = (self.id.clone(), self.generation);
        let command = Command::ReportFailure {
            session,
            generation,
            role,
            incarnation,
            kind: FailureKind::Supervisor,
            cause: FailureCause::SupervisorLost,
            history,
            age_ms: 0,
            last_words: String::new(),
        };
        self.report(role, incarnation, command, Wanted::Never);
    }
}

/// Whether a worker that was not halted can be stopped now without repeating or skipping work. `is_late`: the role has been due to
/// leave for long, so that replaying a round is better than waiting.
fn is_idle(role: &Role, stateless: bool, is_late: bool, now: Instant) -> bool {
    let front = role.lines.front().map(|(line, _)| line);
    if role.asked_at.is_none() {
        // It cannot be halted at a border.
        return !stateless || is_late || role.has_caught_up();
    }
    match front {
        Some(WorkerLine::Border) => stateless,
        _ if role.wait == Some(Wait::Message) && now >= role.waits_since + BLOCKED => true,
        _ if !is_late => false,
        _ if stateless => role.mode != Mode::Checkpoint && role.has_caught_up(),
        _ => role.mode == Mode::Replay,
    }
}

/// A role that has gone elsewhere.
#[derive(Debug)]
pub(super) struct Left {
    /// Its first incarnation there.
    pub(super) next: Incarnation,
    pub(super) belongings: KeptRole,
    /// The order has come by which it left. Until then, whoever runs it next has asked for it.
    pub(super) ordered: bool,
}

/// A role that comes here from elsewhere.
#[derive(Clone, Debug)]
pub struct Lacking {
    /// Which.
    pub role: RoleId,
    /// Its process here.
    pub incarnation: Incarnation,
    /// Who has its messages.
    pub former: Place,
    /// What it has done.
    history: History,
}

/// The messages of a role, for who runs it next.
fn belongings(role: &Role) -> KeptRole {
    let mut kept = KeptRole { incarnation: role.incarnation, ..KeptRole::default() };
    for (peer, inbox) in &role.inboxes {
        let messages: Messages = inbox.messages().map(|message| (message.index, Arc::clone(message))).collect();
        kept.messages.insert((Direction::Receive, *peer), messages);
    }
    for (peer, outbox) in &role.outboxes {
        let messages: Messages = outbox.messages().map(|message| (message.index, Arc::clone(message))).collect();
        kept.messages.insert((Direction::Send, *peer), messages);
    }
    kept
}
