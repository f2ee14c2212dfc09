//! Replays a session's journals through its old protocol, to recover the labels of their messages, which journals do not store. The check
//! that the session can move to a new protocol needs them.

use std::collections::BTreeMap;

use super::{Misfit, MisfitKind, RolePast, Step};
use crate::counts::Counts;
use crate::image::{Action, Direction, RoleId};
use crate::network::{CRASH, Cursor, Fallback, Network, Participant, Transition};

pub(super) struct Journals<'a> {
    pub(super) roles: Vec<Journal<'a>>,
    /// The label of each known message, by sender, receiver and index.
    pub(super) labels: Labels<'a>,
}

type Labels<'a> = BTreeMap<(RoleId, RoleId, u64), &'a str>;

pub(super) struct Journal<'a> {
    pub(super) role: RoleId,
    pub(super) machine: &'a Participant,
    pub(super) past: &'a RolePast,
    /// Parallel to the steps of the past.
    pub(super) moves: Vec<Move<'a>>,
    /// The role's cursor and counts after its last move.
    pub(super) end: Cursor,
    pub(super) sent: Counts,
    pub(super) received: Counts,
}

/// What a step did.
pub(super) struct Move<'a> {
    pub(super) before: Cursor,
    pub(super) actions: Vec<&'a Action>,
    pub(super) fallback: Option<&'a Fallback>,
    /// The sender of the message that it took from a channel. A `crash` is not in a channel.
    pub(super) sender: Option<RoleId>,
    /// The peers whose next message a quorum has discarded.
    pub(super) discarded: Vec<RoleId>,
}

pub(super) fn follow<'a>(old: &'a Network, pasts: &[&'a RolePast]) -> Result<Journals<'a>, Misfit> {
    let mut labels = Labels::new();
    let mut roles = Vec::with_capacity(pasts.len());
    for ((role, machine), past) in old.role_ids().zip(&old.roles).zip(pasts) {
        labels.extend(past.stored.iter().map(|it| ((it.from, role, it.index), it.label.as_str())));
        let end = past.checkpoint.as_ref().map_or(Cursor::at(machine.initial), |it| it.cursor.clone());
        if !end.is_of(machine) {
            return Err(Misfit::new(machine, MisfitKind::Journal, "has a checkpoint outside its protocol"));
        }
        let (sent, received) = past.counts();
        roles.push(Journal { role, machine, past, moves: Vec::new(), end, sent, received });
    }
    let down: Vec<bool> = roles.iter().map(Journal::is_down).collect();
    let mut has_moved = true;
    while std::mem::take(&mut has_moved) {
        for journal in roles.iter_mut().filter(|journal| !journal.is_down()) {
            while journal.advance(&mut labels, &down).is_some() {
                has_moved = true;
            }
        }
    }
    match roles.iter().find(|journal| !journal.is_down() && journal.moves.len() < journal.past.steps.len()) {
        Some(stuck) => Err(Misfit::new(stuck.machine, MisfitKind::Journal, "has a journal that cannot be followed")),
        None => Ok(Journals { roles, labels }),
    }
}

impl RolePast {
    /// The messages that the role had sent and received at its checkpoint.
    pub(super) fn counts(&self) -> (Counts, Counts) {
        self.checkpoint.as_ref().map_or_default(|it| (it.sent.clone(), it.received.clone()))
    }
}

impl<'a> Journal<'a> {
    pub(super) fn is_down(&self) -> bool {
        self.past.checkpoint.as_ref().is_some_and(|checkpoint| checkpoint.down)
    }

    pub(super) fn has_crashed(&self) -> bool {
        self.is_down() && self.machine.may_crash && !self.end.is_final(self.machine)
    }

    /// Follows the next step. Returns `None` at the end, or if the sender of the next message has to advance first.
    fn advance(&mut self, labels: &mut Labels<'a>, down: &[bool]) -> Option<()> {
        let (machine, step) = (self.machine, self.past.steps.get(self.moves.len())?);
        let mut cursor = self.end.clone();
        let (mut actions, mut discarded) = (Vec::new(), Vec::new());
        let mut take = |cursor: &mut Cursor, transition: Transition<'a>| {
            actions.push(&transition.edge.action);
            discarded.extend(cursor.take(machine, transition));
        };
        let (mut fallback, mut sender) = (None, None);
        match step {
            Step::Sent { to, edge } => {
                let transition = cursor.transitions_with(machine, *to).nth(usize::from(*edge));
                take(&mut cursor, transition.filter(|it| it.edge.action.direction == Direction::Send)?);
            }
            Step::Received { from } => {
                let message = labels.get(&(*from, self.role, self.received.get(*from) + 1)).copied();
                let label = message.or_else(|| down.get(from.index())?.then_some(CRASH))?;
                let transition = cursor.find(machine, Direction::Receive, *from, label)?;
                take(&mut cursor, transition);
                sender = message.map(|_| *from);
            }
            Step::Answered { label } => {
                for transition in cursor.answers_with(machine, label) {
                    take(&mut cursor, transition);
                }
            }
            Step::Taken { branch } => {
                let taken = cursor.fallbacks(machine).get(usize::from(*branch))?;
                for action in &taken.sends {
                    let transition = cursor.find(machine, Direction::Send, action.peer, &action.label)?;
                    take(&mut cursor, transition);
                }
                fallback = Some(taken);
            }
        }
        let before = std::mem::replace(&mut self.end, cursor);
        let done = Move { before, actions, fallback, sender, discarded };
        for action in done.sends() {
            labels.insert((self.role, action.peer, self.sent.add(action.peer)), &action.label);
        }
        for peer in done.consumed() {
            self.received.add(peer);
        }
        self.moves.push(done);
        Some(())
    }
}

impl<'a> Move<'a> {
    pub(super) fn sends(&self) -> impl Iterator<Item = &'a Action> {
        self.actions.iter().copied().filter(|action| action.direction == Direction::Send)
    }

    /// The senders of the messages that it received or discarded.
    pub(super) fn consumed(&self) -> impl Iterator<Item = RoleId> {
        self.discarded.iter().copied().chain(self.sender)
    }
}
