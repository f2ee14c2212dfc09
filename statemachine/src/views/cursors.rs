//! Follows a session's journals through the protocol, to find where each role is. The log stores that only with checkpoints.

use std::collections::BTreeMap;

use rekindle_model::journal::{Event, Progress};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::Session;
use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::network::{CRASH, Cursor, Participant, Transition};

/// The labels of the messages in transit, by sender, receiver and index. A journal does not name what its role received.
type InTransit<'a> = BTreeMap<(RoleId, RoleId, u64), &'a str>;

struct Follower<'a> {
    role: RoleId,
    machine: &'a Participant,
    is_external: bool,
    progress: Progress,
    events: &'a [Event],
}

impl<'a> Follower<'a> {
    /// Advances by one event. Returns `None` at the end of the journal, or if the sender of the next message has not been advanced that
    /// far.
    fn follow_next(&mut self, in_transit: &mut InTransit<'a>, down: &[bool]) -> Option<()> {
        let ((event, rest), machine) = (self.events.split_first()?, self.machine);
        match event {
            Event::Sent { to, edge, .. } => {
                let transition = self.progress.cursor.transitions_with(machine, *to).nth(usize::from(*edge))?;
                self.send(transition, in_transit);
            }
            Event::Received { from, .. } => {
                let message = in_transit.remove(&(*from, self.role, self.progress.received.get(*from) + 1));
                let label = message.or_else(|| down.get(from.index())?.then_some(CRASH))?;
                let transition = self.progress.cursor.find(machine, Direction::Receive, *from, label)?;
                for peer in self.progress.cursor.take(machine, transition).into_iter().chain(message.map(|_| *from)) {
                    self.progress.received.add(peer);
                }
            }
            Event::Signal(signal) if self.is_external => {
                for transition in self.progress.cursor.answers_with(machine, &signal.label) {
                    self.send(transition, in_transit);
                }
            }
            Event::Taken(taken) => {
                self.progress = taken.progress.clone();
                for action in &self.progress.cursor.fallbacks(machine).get(usize::from(taken.branch))?.sends {
                    let transition = self.progress.cursor.find(machine, Direction::Send, action.peer, &action.label)?;
                    self.send(transition, in_transit);
                }
            }
            _ => {}
        }
        self.events = rest;
        Some(())
    }

    fn send(&mut self, transition: Transition<'a>, in_transit: &mut InTransit<'a>) {
        let action = &transition.edge.action;
        self.progress.cursor.take(self.machine, transition);
        in_transit.insert((self.role, action.peer, self.progress.sent.add(action.peer)), &action.label);
    }
}

/// Each role's location in the protocol after its durable events. The cost grows with the length of the journals.
pub fn cursors(session: &Session, spec: &RevisionSpec) -> Vec<Cursor> {
    let network = session.network(spec);
    let (mut in_transit, mut followers) = (InTransit::new(), Vec::new());
    for ((role, machine), state) in network.role_ids().zip(&network.roles).zip(&session.past.roles) {
        let journal = &state.journal;
        in_transit.extend(journal.stored.iter().map(|it| ((it.from, role, it.index), it.message.label.as_str())));
        let start = || Progress::start(Cursor::at(machine.initial), session.lifecycle.started);
        let progress = journal.checkpoint.as_ref().map_or_else(start, |checkpoint| checkpoint.progress.clone());
        followers.push(Follower {
            role,
            machine,
            is_external: spec.is_external(&machine.name),
            progress,
            events: &journal.events,
        });
    }
    let down: Vec<bool> = followers.iter().map(|follower| follower.progress.down).collect();
    let mut has_moved = true;
    while std::mem::take(&mut has_moved) {
        for follower in &mut followers {
            while follower.follow_next(&mut in_transit, &down).is_some() {
                has_moved = true;
            }
        }
    }
    followers.into_iter().map(|follower| follower.progress.cursor).collect()
}
