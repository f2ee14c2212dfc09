//! Buffers the messages between a session's roles, and retains them from each receiver's checkpoint on, so that it can replay.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use rekindle_model::ids::EntryTime;
use rekindle_model::journal::{Journal, Message, Progress, StoredMessage};
use rekindle_model::limits::{INLINE_BYTES, VALUE_BYTES};
use rekindle_model::report::Record;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::counts::Counts;
use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::network::{CRASH, Network, Transition};

use super::Drain;
use crate::journal::{Env, Reporter, Ticket, Track};

/// The nominal cost of storing a message in the blob store: high enough that a checkpoint first waits for the receiver's checkpoint.
const BLOB_COST: usize = 32 << 10;
/// The cost of a message that cannot be stored at all: more than any checkpoint accepts.
pub(crate) const PROHIBITIVE_COST: usize = 4 * VALUE_BYTES;

#[derive(Debug, Default)]
pub(crate) struct Channels {
    /// By sender and receiver.
    channels: BTreeMap<(RoleId, RoleId), Channel>,
    /// Roles that are down, and receive nothing.
    closed: BTreeSet<RoleId>,
    /// The memory of all retained messages.
    retained_bytes: usize,
    pub(crate) has_blob_store: bool,
    pub(crate) drain: Drain,
}

/// Messages are numbered from 1.
#[derive(Debug, Default)]
pub(crate) struct Channel {
    /// The number of messages that precede the retained ones.
    dropped: u64,
    dropped_totals: Totals,
    retained: VecDeque<Retained>,
    /// The last message that is in the log, or that the receiver's checkpoint is past.
    stored: u64,
    /// The last message that any instance of the receiver has received.
    delivered: u64,
}

#[derive(Debug)]
struct Retained {
    message: Message,
    /// The message is not delivered until this ticket's record is durable.
    ticket: Ticket,
    /// The totals of the channel's messages up to and including this one.
    end: Totals,
    /// This message's share of memory: the copies of a multicast share one payload.
    memory: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    bytes: usize,
    /// The cost of storing the messages, in bytes of the log.
    cost: usize,
}

impl Channels {
    pub(crate) fn restore(journals: &[Journal]) -> Self {
        let mut channels = Channels::default();
        for (to, journal) in (0..).map(RoleId).zip(journals) {
            for (from, received) in journal.checkpoint.iter().flat_map(|saved| saved.progress.received.iter()) {
                channels.drop_through((from, to), received);
            }
            let mut stored: Vec<&StoredMessage> = journal.stored.iter().collect();
            stored.sort_by_key(|stored| stored.index);
            // Messages after a gap were stored for a checkpoint that did not reach the log; their senders repeat them.
            for StoredMessage { from, index, message } in stored {
                if let Some(channel) = channels.append((*from, to), *index, message.clone(), 1) {
                    channel.stored = *index;
                }
            }
            if journal.checkpoint.as_ref().is_some_and(|saved| saved.progress.down) {
                channels.close(to);
            }
        }
        channels
    }

    pub(crate) fn get(&self, from: RoleId, to: RoleId) -> Option<&Channel> {
        self.channels.get(&(from, to))
    }

    fn get_mut(&mut self, from: RoleId, to: RoleId) -> &mut Channel {
        self.channels.entry((from, to)).or_default()
    }

    pub(crate) fn retained_bytes(&self) -> usize {
        self.retained_bytes
    }

    /// Adds the message if it is the next one; a replaying sender repeats earlier ones.
    fn append(
        &mut self,
        (from, to): (RoleId, RoleId),
        index: u64,
        message: Message,
        copies: usize,
    ) -> Option<&mut Channel> {
        let channel = self.channels.entry((from, to)).or_default();
        if index != channel.last() + 1 || self.closed.contains(&to) {
            return None;
        }
        let bytes = size_of::<StoredMessage>() + message.payload.size();
        let cost = match message.payload.data.len() {
            length if self.has_blob_store && length > INLINE_BYTES => BLOB_COST,
            length if length > VALUE_BYTES => PROHIBITIVE_COST,
            _ => bytes,
        };
        let before = channel.end_of(channel.last());
        let end = Totals { bytes: before.bytes + bytes, cost: before.cost + cost };
        let memory = size_of::<StoredMessage>() + message.payload.size() / copies;
        self.retained_bytes += memory;
        channel.retained.push_back(Retained { message, ticket: Ticket::default(), end, memory });
        Some(channel)
    }

    /// Drops the first `received` messages, which the receiver's checkpoint covers.
    pub(crate) fn drop_through(&mut self, ends: (RoleId, RoleId), received: u64) {
        let channel = self.channels.entry(ends).or_default();
        while channel.dropped < received
            && let Some(oldest) = channel.retained.pop_front()
        {
            (channel.dropped, channel.dropped_totals) = (channel.dropped + 1, oldest.end);
            self.retained_bytes -= oldest.memory;
        }
        channel.dropped = channel.dropped.max(received);
        channel.stored = channel.stored.max(received);
        channel.mark_delivered(received);
    }

    /// Counts the messages that a role received before its return as delivered, although it does not replay them.
    pub(crate) fn skip_received(&mut self, track: &Track) {
        for (from, received) in track.progress.received.iter() {
            self.get_mut(from, track.role).mark_delivered(received);
        }
    }

    /// Removes the messages of a sender that has rolled back, down to the counts in `sent`.
    pub(crate) fn take_back(&mut self, from: RoleId, sent: &Counts) {
        for ((_, to), channel) in self.channels.range_mut((from, RoleId(0))..=(from, RoleId(u16::MAX))) {
            while channel.last() > sent.get(*to)
                && let Some(newest) = channel.retained.pop_back()
            {
                self.retained_bytes -= newest.memory;
            }
            (channel.stored, channel.delivered) =
                (channel.stored.min(channel.last()), channel.delivered.min(channel.last()));
        }
    }

    /// Drops the messages to a role that is down, now and later.
    pub(crate) fn close(&mut self, role: RoleId) {
        self.closed.insert(role);
        let incoming = self.channels.iter().filter(|((_, to), _)| *to == role);
        for (ends, last) in incoming.map(|(ends, channel)| (*ends, channel.last())).collect::<Vec<_>>() {
            self.drop_through(ends, last);
        }
    }

    pub(crate) fn is_closed(&self, role: RoleId) -> bool {
        self.closed.contains(&role)
    }

    pub(crate) fn stored_bytes(&self) -> usize {
        self.channels.values().map(|channel| channel.between(0, channel.stored).cost).sum()
    }

    /// Bytes that a role has sent and that no receiver has taken yet.
    pub(crate) fn backlog(&self, from: RoleId) -> usize {
        let outgoing = self.channels.range((from, RoleId(0))..=(from, RoleId(u16::MAX)));
        outgoing.map(|(_, channel)| channel.between(channel.delivered, u64::MAX).bytes).sum()
    }

    /// Takes a send transition and puts the message into its channel, unless it is there from an earlier instance.
    pub(crate) fn send(
        &mut self,
        track: &mut Track,
        transition: Transition<'_>,
        payload: Payload,
        copies: usize,
        env: &Env,
        reporter: &mut Reporter,
    ) {
        let (from, action) = (track.role, &transition.edge.action);
        track.follow(&env.network, transition);
        let (to, index) = (action.peer, track.progress.sent.add(action.peer));
        let message = Message { label: action.label.clone(), payload, now: track.progress.now };
        if track.recorded().is_none() {
            reporter.timeline.message(track, to, &message, copies, env.real_time());
        }
        if let Some(channel) = self.append((from, to), index, message, copies)
            && env.spec.durable_messages
        {
            for message in channel.store_through(from, index) {
                reporter.push(Record::Store { to, message });
            }
            channel.hold_last_until(reporter.flush());
        }
    }

    /// Stores the messages that a role has sent up to `progress`, unless their receivers' checkpoints cover them.
    pub(crate) fn store_sent(&mut self, from: RoleId, progress: &Progress, reporter: &mut Reporter) {
        for (to, sent) in progress.sent.iter() {
            let sent = sent - u64::from(Mutant::InTransitNotStored.is_injected());
            for message in self.get_mut(from, to).store_through(from, sent) {
                reporter.push(Record::Store { to, message });
            }
        }
    }

    /// Stores the retained messages of the senders that `has_code` accepts, for each channel whose messages all fit in `max_bytes`.
    pub(crate) fn store_all(&mut self, has_code: impl Fn(RoleId) -> bool, max_bytes: usize, reporter: &mut Reporter) {
        let mut room = max_bytes.saturating_sub(self.stored_bytes());
        for (&(from, to), channel) in self.channels.iter_mut().filter(|((from, _), _)| has_code(*from)) {
            let Some(left) = room.checked_sub(channel.bytes_to_store(0, channel.last())) else { continue };
            room = left;
            for message in channel.store_through(from, channel.last()) {
                reporter.push(Record::Store { to, message });
            }
        }
    }

    /// Takes a recorded send without its payload. Returns false if the channel lacks that message.
    pub(crate) fn skip_send(&self, track: &mut Track, network: &Network, transition: Transition<'_>) -> bool {
        let to = transition.edge.action.peer;
        let known = self.get(track.role, to).map_or(0, Channel::last);
        let is_there = known > track.progress.sent.get(to) || self.is_closed(to);
        if is_there {
            track.follow(network, transition);
            track.progress.sent.add(to);
        }
        is_there
    }

    pub(crate) fn next_message(&self, track: &Track, from: RoleId) -> Option<(&Message, Ticket)> {
        self.get(from, track.role)?.message(track.progress.received.get(from) + 1)
    }

    /// Whether a message has come that the protocol lets the role receive now.
    pub(crate) fn has_message_for(&self, track: &Track, env: &Env) -> bool {
        let mut transitions = track.progress.cursor.transitions(track.machine(&env.network));
        transitions.any(|it| self.productive_receive(track, &env.network, it.edge.action.peer).is_some())
    }

    /// Like [`Channels::receivable`], but excludes a repeated `crash` that would only make the role loop without new input.
    pub(crate) fn productive_receive<'a>(
        &self,
        track: &Track,
        network: &'a Network,
        from: RoleId,
    ) -> Option<Transition<'a>> {
        let (machine, progress) = (track.machine(network), &track.progress);
        let has_no_new_input = |peer| {
            self.next_message(track, peer).is_none() && (!self.is_closed(peer) || progress.crashed.contains(&peer))
        };
        let loops_without_input = |to| {
            self.is_silent(track, from)
                && (machine.is_stranded_at(to, &has_no_new_input)
                    || progress.cursor.is_stranded(machine, &has_no_new_input))
        };
        self.receivable(track, network, from).filter(|it| !loops_without_input(it.edge.to))
    }

    /// Whether a role can only receive `crash` from now on. It counts as finished, as it does for the checker.
    pub(crate) fn is_stranded(&self, track: &Track, env: &Env) -> bool {
        !track.progress.crashed.is_empty()
            && track.progress.cursor.is_stranded(track.machine(&env.network), &|peer| self.is_silent(track, peer))
    }

    /// Whether the role has received the peer's `crash` and nothing else can follow. This is based on the role's own progress, so a replay
    /// gets the same result. The channels are checked in case the peer has rejoined.
    fn is_silent(&self, track: &Track, peer: RoleId) -> bool {
        track.progress.crashed.contains(&peer) && self.is_closed(peer) && self.next_message(track, peer).is_none()
    }

    /// The message that a role is handling, with its sender and its number in their channel.
    pub(crate) fn last_message(&self, track: &Track) -> Option<(RoleId, u64, &Message)> {
        let from = track.last_sender()?;
        let index = track.progress.received.get(from);
        Some((from, index, self.get(from, track.role)?.message(index)?.0))
    }

    /// The transition by which a role can receive a peer's next message, or its `crash`.
    pub(crate) fn receivable<'a>(&self, track: &Track, network: &'a Network, from: RoleId) -> Option<Transition<'a>> {
        let label = self.next_message(track, from).map(|(message, _)| message.label.as_str());
        let label = label.or_else(|| self.is_closed(from).then_some(CRASH))?;
        track.progress.cursor.find(track.machine(network), Direction::Receive, from, label)
    }

    /// Takes a transition that [`Channels::receivable`] returned. The message carries the role's new clock. Also returns whether a
    /// quorum has discarded messages.
    pub(crate) fn receive(
        &mut self,
        track: &mut Track,
        network: &Network,
        transition: Transition<'_>,
    ) -> (Message, Ticket, bool) {
        let from = transition.edge.action.peer;
        let next = self.next_message(track, from).map(|(message, ticket)| (message.clone(), ticket));
        let discarded = track.follow(network, transition);
        if next.is_none() {
            track.progress.crashed.insert(from);
        } else {
            track.progress.crashed.remove(&from);
        }
        for &peer in discarded.iter().chain(next.as_ref().map(|_| &from)) {
            self.get_mut(peer, track.role).mark_delivered(track.progress.received.add(peer));
        }
        let crash = || Message { label: CRASH.to_owned(), payload: Payload::default(), now: EntryTime::default() };
        let (message, ticket) = next.unwrap_or_else(|| (crash(), Ticket::default()));
        (Message { now: EntryTime(track.advance_clock(message.now)), ..message }, ticket, !discarded.is_empty())
    }
}

impl Channel {
    fn last(&self) -> u64 {
        self.dropped + self.retained.len() as u64
    }

    fn at(&self, index: u64) -> Option<&Retained> {
        self.retained.get(usize::try_from(index.checked_sub(self.dropped + 1)?).ok()?)
    }

    pub(crate) fn message(&self, index: u64) -> Option<(&Message, Ticket)> {
        self.at(index).map(|retained| (&retained.message, retained.ticket))
    }

    fn hold_last_until(&mut self, ticket: Ticket) {
        if let Some(last) = self.retained.back_mut() {
            last.ticket = ticket;
        }
    }

    fn mark_delivered(&mut self, index: u64) {
        self.delivered = self.delivered.max(index);
    }

    fn end_of(&self, index: u64) -> Totals {
        self.at(index.min(self.last())).map_or(self.dropped_totals, |retained| retained.end)
    }

    /// The totals of the retained messages with numbers above `after` and up to `through`.
    fn between(&self, after: u64, through: u64) -> Totals {
        let (start, end) = (self.end_of(after), self.end_of(through));
        Totals { bytes: end.bytes.saturating_sub(start.bytes), cost: end.cost.saturating_sub(start.cost) }
    }

    /// The cost of the messages that must be stored if the sender's checkpoint is at `sent` and the receiver's at `received`.
    pub(crate) fn bytes_to_store(&self, received: u64, sent: u64) -> usize {
        self.between(self.stored.max(received), sent).cost
    }

    /// Marks messages up to `sent` as stored, and returns those that were not.
    fn store_through(&mut self, from: RoleId, sent: u64) -> Vec<StoredMessage> {
        let stored = |index| Some(StoredMessage { from, index, message: self.at(index)?.message.clone() });
        let messages = (self.stored + 1..=sent.min(self.last())).filter_map(stored).collect();
        self.stored = self.stored.max(sent);
        messages
    }
}
