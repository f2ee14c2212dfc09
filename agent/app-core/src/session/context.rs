//! The state that the roles of a session share.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::network::{CRASH, Network, Transition};
use rekindle_statemachine::apps::directive::StreamEvent;
use rekindle_statemachine::apps::journal::{
    Checkpoint, Event, FiredTimer, LogLine, Message, Progress, Record, Recovery, Signal,
};
use rekindle_statemachine::apps::payload::{Payload, truncated};
use rekindle_statemachine::apps::revision::RevisionSpec;
use rekindle_statemachine::apps::session::Reshape;
use rekindle_statemachine::ids::{EntryTime, SessionId};
use rekindle_statemachine::printable::excerpt;
use rekindle_statemachine::shared::Shared;

use super::channels::Channels;
use super::permits::Permits;
use super::reporter::{Reporter, Ticket};
use super::rollback::Scope;
use super::track::Track;

/// Workers' log lines are dropped while this many bytes of records wait to be reported.
const MAX_LOG_BACKLOG_BYTES: usize = 4 << 20;

/// Why an early checkpoint is requested from a role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CheckpointDemand {
    /// A sender is about to checkpoint, which will make this role's waiting checkpoint outdated.
    Expected,
    /// A sender's checkpoint is waiting for this role's checkpoint.
    Awaited,
}

/// The state of an attempt to drain a pool for a pending resize or upgrade.
#[derive(Debug, Default)]
pub(super) struct Drain {
    pub(super) rounds: u32,
    pub(super) suspended_until: EntryTime,
}

#[derive(Debug)]
pub(super) struct Context {
    pub(super) spec: Arc<RevisionSpec>,
    pub(super) id: SessionId,
    pub(super) network: Shared<Network>,
    pub(super) now: EntryTime,
    pub(super) channels: Channels,
    pub(super) reporter: Reporter,
    pub(super) streams: Vec<StreamEvent>,
    /// Why the session is stopping.
    pub(super) stop: Option<String>,
    /// Whether a role that cannot repeat its journal is cancelled where its replay ends.
    pub(super) cuts_replay: bool,
    /// Whether the assignment has feature level 6.
    pub(super) has_extensions: bool,
    pub(super) fired: Vec<(RoleId, FiredTimer)>,
    pub(super) signals: Vec<Signal>,
    pub(super) permits: Permits,
    /// A pending resize or upgrade, and the loops at whose head it can take effect.
    pub(super) reshape: Option<Box<Reshape>>,
    pub(super) borders: Vec<String>,
    pub(super) drain: Drain,
    /// The roles whose next checkpoint another role's checkpoint is waiting for.
    pub(super) needs: BTreeMap<RoleId, CheckpointDemand>,
    /// The total size of the roles' last checkpoints, counting only those taken on this agent.
    pub(super) checkpoint_bytes: usize,
    /// The keys of children that earlier assignments have requested.
    pub(super) requested: BTreeSet<(RoleId, String)>,
    /// The number of step outcomes so far.
    pub(super) steps: u64,
    /// The return value of the result role.
    pub(super) result: Payload,
    pub(super) rollback: Scope,
    /// The ids of the children that roles have replaced after a rollback.
    pub(super) dropped_children: Vec<String>,
}

impl Context {
    /// Appends a new event to a role's journal.
    pub(super) fn record(&mut self, track: &mut Track, event: Event) {
        self.reporter.push(Record::Event { role: track.role, event: event.clone() });
        track.pass(Some(event));
    }

    /// Keeps a checkpoint in a session whose checkpoints wait for the stable line.
    pub(super) fn keep_tentative(&mut self, track: &mut Track, checkpoint: Checkpoint) {
        track.keep_tentative(checkpoint);
        self.rollback.schedule.note_checkpoint();
    }

    /// The number of an external role's current question, if it has one.
    pub(super) fn question_number(&self, track: &Track) -> u64 {
        track.progress.received.sum() + self.rollback.withdrawn_questions(track.role)
    }

    /// Takes a send transition and puts the message into its channel, unless it is there from an earlier instance.
    pub(super) fn send(
        &mut self,
        track: &mut Track,
        network: &Network,
        transition: Transition<'_>,
        payload: Payload,
        copies: usize,
    ) {
        let (from, action) = (track.role, &transition.edge.action);
        track.follow(network, transition);
        let (to, index) = (action.peer, track.progress.sent.add(action.peer));
        let message = Message { label: action.label.clone(), payload, now: track.progress.now };
        if track.recorded().is_none() {
            self.reporter.timeline.message(track, to, &message, copies, self.now);
        }
        if let Some(channel) = self.channels.append((from, to), index, message, copies)
            && self.spec.durable_messages
        {
            for message in channel.store_through(from, index) {
                self.reporter.push(Record::Store { to, message });
            }
            channel.hold_last_until(self.reporter.flush());
        }
    }

    /// Stores the messages that a role has sent up to `progress`, unless their receivers' checkpoints cover them.
    pub(super) fn store_sent(&mut self, from: RoleId, progress: &Progress) {
        for (to, sent) in progress.sent.iter() {
            let sent = sent - u64::from(Mutant::InTransitNotStored.is_injected());
            for message in self.channels.get_mut(from, to).store_through(from, sent) {
                self.reporter.push(Record::Store { to, message });
            }
        }
    }

    fn next_message(&self, track: &Track, from: RoleId) -> Option<(&Message, Ticket)> {
        self.channels.get(from, track.role)?.message(track.progress.received.get(from) + 1)
    }

    /// Whether a message has come that the protocol lets the role receive now.
    pub(super) fn has_message_for(&self, track: &Track) -> bool {
        let mut transitions = track.progress.cursor.transitions(track.machine(&self.network));
        transitions.any(|it| self.productive_receive(track, &self.network, it.edge.action.peer).is_some())
    }

    /// Like [`Context::receivable`], but excludes a repeated `crash` that would only make the role loop without new input.
    pub(super) fn productive_receive<'a>(
        &self,
        track: &Track,
        network: &'a Network,
        from: RoleId,
    ) -> Option<Transition<'a>> {
        let (machine, progress) = (track.machine(network), &track.progress);
        let has_no_new_input = |peer| {
            self.next_message(track, peer).is_none()
                && (!self.channels.is_closed(peer) || progress.crashed.contains(&peer))
        };
        let loops_without_input = |to| {
            self.is_silent(track, from)
                && (machine.is_stranded_at(to, &has_no_new_input)
                    || progress.cursor.is_stranded(machine, &has_no_new_input))
        };
        self.receivable(track, network, from).filter(|it| !loops_without_input(it.edge.to))
    }

    /// Whether a role can only receive `crash` from now on. It counts as finished, as it does for the checker.
    pub(super) fn is_stranded(&self, track: &Track) -> bool {
        !track.progress.crashed.is_empty()
            && track.progress.cursor.is_stranded(track.machine(&self.network), &|peer| self.is_silent(track, peer))
    }

    /// Whether the role has received the peer's `crash` and nothing else can follow. This is based on the role's own progress, so a replay
    /// gets the same result. The channels are checked in case the peer has rejoined.
    fn is_silent(&self, track: &Track, peer: RoleId) -> bool {
        track.progress.crashed.contains(&peer)
            && self.channels.is_closed(peer)
            && self.next_message(track, peer).is_none()
    }

    /// The message that a role is handling, with its sender and its number in their channel.
    pub(super) fn last_message(&self, track: &Track) -> Option<(RoleId, u64, &Message)> {
        let from = track.last_sender()?;
        let index = track.progress.received.get(from);
        Some((from, index, self.channels.get(from, track.role)?.message(index)?.0))
    }

    /// The transition by which a role can receive a peer's next message, or its `crash`.
    pub(super) fn receivable<'a>(&self, track: &Track, network: &'a Network, from: RoleId) -> Option<Transition<'a>> {
        let label = self.next_message(track, from).map(|(message, _)| message.label.as_str());
        let label = label.or_else(|| self.channels.is_closed(from).then_some(CRASH))?;
        track.progress.cursor.find(track.machine(network), Direction::Receive, from, label)
    }

    /// Takes a transition that [`Context::receivable`] returned. The message carries the role's new clock. Also returns whether a
    /// quorum has discarded messages.
    pub(super) fn receive(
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
            self.channels.get_mut(peer, track.role).mark_delivered(track.progress.received.add(peer));
        }
        let crash = || Message { label: CRASH.to_owned(), payload: Payload::default(), now: EntryTime::default() };
        let (message, ticket) = next.unwrap_or_else(|| (crash(), Ticket::default()));
        (Message { now: EntryTime(track.advance_clock(message.now)), ..message }, ticket, !discarded.is_empty())
    }

    pub(super) fn stream(&mut self, role: RoleId, scope: &str, index: u64, payload: Option<Payload>) {
        let role = self.network.role_name(role).to_owned();
        self.streams.push(StreamEvent { role, scope: scope.to_owned(), index, payload });
    }

    /// Adds a line from the agent itself to the session's log.
    pub(super) fn log(&mut self, role: RoleId, level: &str, text: String) {
        let line = LogLine { time: self.now, role, level: level.to_owned(), text: truncated(text) };
        self.reporter.push_soon(Record::Log(line), self.now);
    }

    pub(super) fn log_for_worker(&mut self, role: RoleId, level: &str, text: String) {
        if self.reporter.queued_bytes() < MAX_LOG_BACKLOG_BYTES {
            self.log(role, &excerpt(level, 16), text);
        }
    }

    pub(super) fn report_recovery(&mut self, role: RoleId, cause: String) {
        let stays_down = self.channels.is_closed(role);
        let recovery = Recovery { time: self.now, cause: truncated(cause), role: Some(role), stays_down };
        self.reporter.push_soon(Record::Recovery(recovery), self.now);
    }

    /// Fails the session, unless it is already stopping.
    pub(super) fn fail(&mut self, reason: String) {
        if self.stop.is_none() {
            self.reporter.push_now(Record::Fail { reason: reason.clone() });
            self.stop = Some(reason);
            self.borders.clear();
        }
    }
}
