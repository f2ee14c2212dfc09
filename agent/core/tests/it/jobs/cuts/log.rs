//! Every event that was ever committed, and the cuts and messages that the definitions in `docs/internals/recovery.md` derive from them.
//!
//! Nothing is garbage-collected here, and no count of the agent is trusted: messages are numbered by walking the protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use rekindle_model::journal::{Event, Progress};
use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::network::{CRASH, Cursor, Network};

/// The search gives up after this many cuts.
const CUTS: usize = 5_000;

/// Sender, receiver, and the number in their channel.
pub(super) type MessageId = (RoleId, RoleId, u64);

/// A position for each role.
pub(super) type Cut = Vec<usize>;

#[derive(Default)]
struct Message {
    label: String,
    /// The position of the sender's event. A quorum may discard a message before it is sent.
    sent: Option<usize>,
    /// The position of the event that received or discarded it.
    consumed: Option<usize>,
}

struct Role {
    cursor: Cursor,
    /// For each event: the cursor after it, and the message that it received.
    events: Vec<(Cursor, Option<MessageId>)>,
    /// Rounds that the runtime has ended, which a replay skips.
    hidden: Vec<Range<usize>>,
}

pub(super) struct Log<'a> {
    network: &'a Network,
    roles: Vec<Role>,
    messages: BTreeMap<MessageId, Message>,
}

pub(super) fn position(position: u64) -> usize {
    usize::try_from(position).expect("a short run")
}

impl<'a> Log<'a> {
    pub(super) fn new(network: &'a Network) -> Self {
        let cursors = network.roles.iter().map(|role| Cursor::at(role.initial));
        let roles = cursors.map(|cursor| Role { cursor, events: Vec::new(), hidden: Vec::new() }).collect();
        Log { network, roles, messages: BTreeMap::new() }
    }

    pub(super) fn ends(&self) -> Cut {
        self.roles.iter().map(|role| role.events.len()).collect()
    }

    pub(super) fn label(&self, message: MessageId) -> &str {
        &self.messages[&message].label
    }

    pub(super) fn hides_after(&self, cut: &[usize]) -> bool {
        self.roles.iter().zip(cut).any(|(role, at)| role.hidden.iter().any(|it| it.start >= *at && !it.is_empty()))
    }

    fn channel(&self, from: RoleId, to: RoleId) -> impl Iterator<Item = &Message> {
        self.messages.range((from, to, 0)..=(from, to, u64::MAX)).map(|(_, message)| message)
    }

    fn sent_before(&self, from: RoleId, to: RoleId, end: usize) -> u64 {
        self.channel(from, to).filter(|it| it.sent.is_some_and(|at| at < end)).count() as u64
    }

    fn consumed_before(&self, from: RoleId, to: RoleId, end: usize) -> u64 {
        self.channel(from, to).filter(|it| it.consumed.is_some_and(|at| at < end)).count() as u64
    }

    pub(super) fn append(&mut self, id: RoleId, event: &Event) {
        let (machine, at) = (&self.network.roles[id.index()], self.roles[id.index()].events.len());
        let (mut cursor, mut received) = (self.roles[id.index()].cursor.clone(), None);
        let sends = match event {
            Event::Sent { to, edge, .. } => {
                vec![&cursor.transitions_with(machine, *to).nth(usize::from(*edge)).expect("an edge").edge.action]
            }
            Event::Taken(taken) => {
                self.roles[id.index()].hidden.extend(taken.hides_from.map(|from| position(from)..at));
                cursor.fallbacks(machine)[usize::from(taken.branch)].sends.iter().collect()
            }
            Event::Received { from, .. } => {
                let next = (*from, id, self.consumed_before(*from, id, usize::MAX) + 1);
                received = self.messages.contains_key(&next).then_some(next);
                let label = received.map_or(CRASH, |message| self.label(message));
                let receive = cursor.find(machine, Direction::Receive, *from, label).expect("its message was sent");
                for peer in cursor.take(machine, receive).into_iter().chain(received.map(|_| *from)) {
                    let next = (peer, id, self.consumed_before(peer, id, usize::MAX) + 1);
                    self.messages.entry(next).or_default().consumed = Some(at);
                }
                Vec::new()
            }
            other => panic!("no player causes {other:?}"),
        };
        for action in sends {
            cursor.take(machine, cursor.find(machine, Direction::Send, action.peer, &action.label).expect("a send"));
            let next = (id, action.peer, self.sent_before(id, action.peer, usize::MAX) + 1);
            let message = self.messages.entry(next).or_default();
            (message.label, message.sent) = (action.label.clone(), Some(at));
        }
        self.roles[id.index()].events.push((cursor.clone(), received));
        self.roles[id.index()].cursor = cursor;
    }

    /// Whether a checkpoint has the cursor and the counts of its position.
    pub(super) fn agrees_with(&self, id: RoleId, progress: &Progress) -> bool {
        let (at, events) = (position(progress.position), &self.roles[id.index()].events);
        let counts = |peer| (self.sent_before(id, peer, at), self.consumed_before(peer, id, at));
        at <= events.len()
            && events[..at].last().is_none_or(|(cursor, _)| *cursor == progress.cursor)
            && self
                .network
                .role_ids()
                .all(|peer| counts(peer) == (progress.sent.get(peer), progress.received.get(peer)))
    }

    fn is_hidden(&self, role: RoleId, at: usize) -> bool {
        self.roles[role.index()].hidden.iter().any(|round| round.contains(&at))
    }

    /// The messages sent before one cut and not consumed before another.
    fn in_transit(&self, sent: &[usize], consumed: &[usize]) -> impl Iterator<Item = MessageId> {
        let crosses = |(from, to, _): &MessageId, message: &Message| {
            message.sent.is_some_and(|at| at < sent[from.index()])
                && message.consumed.is_none_or(|at| at >= consumed[to.index()])
        };
        let found: Vec<_> = self.messages.iter().filter(|(id, it)| crosses(id, it)).map(|(id, _)| *id).collect();
        found.into_iter()
    }

    /// The messages in transit across the checkpoints. A hidden round with a send counts as a checkpoint of its sender.
    pub(super) fn to_store(&self, checkpoints: &[usize]) -> BTreeSet<MessageId> {
        let mut unrepeated = checkpoints.to_vec();
        for ((from, ..), message) in &self.messages {
            let rounds = self.roles[from.index()].hidden.iter();
            for round in rounds.filter(|round| message.sent.is_some_and(|at| round.contains(&at))) {
                unrepeated[from.index()] = round.end.max(unrepeated[from.index()]);
            }
        }
        self.in_transit(&unrepeated, checkpoints).collect()
    }

    /// Enumerates the cuts that a replay can reach from the checkpoints, and returns the greatest at which every message in
    /// transit exists. `None` if there are too many. `stored` are the messages that need no sender.
    pub(super) fn recovery_line(&self, checkpoints: &Cut, stored: impl Fn(MessageId) -> bool) -> Option<Cut> {
        let exists = |cut: &Cut, id: MessageId| {
            let (from, sent) = (id.0, self.messages[&id].sent);
            let replayed = checkpoints[from.index()]..cut[from.index()];
            stored(id) || sent.is_some_and(|at| replayed.contains(&at) && !self.is_hidden(from, at))
        };
        let (mut open, mut seen) = (vec![checkpoints.clone()], BTreeSet::from([checkpoints.clone()]));
        while let Some(cut) = open.pop() {
            for (id, role) in self.network.role_ids().zip(&self.roles) {
                let at = cut[id.index()];
                let Some((_, received)) = role.events.get(at) else { continue };
                let mut next = cut.clone();
                next[id.index()] += 1;
                if (self.is_hidden(id, at) || received.is_none_or(|it| exists(&cut, it))) && seen.insert(next.clone()) {
                    open.push(next);
                }
            }
            if seen.len() > CUTS {
                return None;
            }
        }
        // In descending order, the greatest comes first.
        let line = seen.into_iter().rev().find(|cut| self.in_transit(cut, cut).all(|id| exists(cut, id)));
        Some(line.unwrap_or_default())
    }
}
