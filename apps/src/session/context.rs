//! What the roles of a session share.

use std::sync::Arc;

use rekindle_protocol::image::{Direction, Edge, RoleId};
use rekindle_statemachine::apps::directive::StreamEvent;
use rekindle_statemachine::apps::journal::{Event, FiredTimer, Message, Record, Signal};
use rekindle_statemachine::apps::payload::Payload;
use rekindle_statemachine::apps::revision::RevisionSpec;
use rekindle_statemachine::ids::EntryTime;

use super::channels::Channels;
use super::reporter::{Reporter, Ticket};
use super::track::Track;

#[derive(Debug)]
pub(super) struct Context {
    pub(super) spec: Arc<RevisionSpec>,
    pub(super) now: EntryTime,
    pub(super) channels: Channels,
    pub(super) reporter: Reporter,
    pub(super) streams: Vec<StreamEvent>,
    /// Why the session is stopping.
    pub(super) stop: Option<String>,
    pub(super) fired: Vec<(RoleId, FiredTimer)>,
    pub(super) signals: Vec<Signal>,
    /// Step outcomes so far.
    pub(super) steps: u64,
    /// What the result role returned.
    pub(super) result: Payload,
}

impl Context {
    /// Appends a new event to a role's journal.
    pub(super) fn record(&mut self, track: &mut Track, event: Event) {
        self.reporter.push(Record::Event { role: track.role, event: event.clone() });
        track.pass(Some(event));
    }

    /// Takes a send edge and puts the message into its channel, unless it is there from an earlier instance.
    pub(super) fn send(&mut self, track: &mut Track, edge: &Edge, payload: Payload) {
        let (from, to) = (track.role, edge.action.peer);
        let index = track.follow(edge);
        let message = Message { label: edge.action.label.clone(), payload, now: track.progress.now };
        let channel = self.channels.get_mut(from, to);
        if channel.append(index, message) && self.spec.durable_messages {
            for message in channel.store_through(from, index) {
                self.reporter.push(Record::Store { to, message });
            }
            channel.hold_last_until(self.reporter.flush());
        }
    }

    /// The edge by which a role can receive the next message of a peer, if that has been sent.
    pub(super) fn receivable<'a>(&self, track: &Track, edges: &'a [Edge], from: RoleId) -> Option<&'a Edge> {
        let (message, _) = self.channels.get(from, track.role)?.message(track.progress.received.get(from) + 1)?;
        let fits = |edge: &&Edge| {
            edge.action.direction == Direction::Receive
                && edge.action.peer == from
                && edge.action.label == message.label
        };
        edges.iter().find(fits)
    }

    /// Takes an edge that [`Context::receivable`] returned. The message carries the role's new clock.
    pub(super) fn receive(&mut self, track: &mut Track, edge: &Edge) -> Option<(Message, Ticket)> {
        let index = track.follow(edge);
        let channel = self.channels.get_mut(edge.action.peer, track.role);
        channel.mark_delivered(index);
        let (message, ticket) = channel.message(index)?;
        Some((Message { now: EntryTime(track.advance_clock(message.now)), ..message.clone() }, ticket))
    }

    pub(super) fn stream(&mut self, role: RoleId, scope: &str, index: u64, payload: Option<Payload>) {
        let role = self.spec.image.role_name(role).to_owned();
        self.streams.push(StreamEvent { role, scope: scope.to_owned(), index, payload });
    }

    /// A role fails the session.
    pub(super) fn fail(&mut self, reason: String) {
        if self.stop.is_none() {
            self.reporter.push_now(Record::Fail { reason: reason.clone() });
            self.stop = Some(reason);
        }
    }
}

/// Whether messages of more than one peer could be received here.
pub(super) fn has_several_senders(edges: &[Edge]) -> bool {
    edges.windows(2).any(|pair| pair[0].action.peer != pair[1].action.peer)
}
