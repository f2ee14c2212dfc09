//! Events of workers: their lines, one after the other, and their exits.

use std::collections::BTreeSet;
use std::time::Instant;

use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_statemachine::command::{FailureCause, Hold};
use rekindle_statemachine::ids::Incarnation;
use serde_json::value::RawValue;

use super::{Effect, Launch, Session};
use crate::channel::inbox::Inbox;
use crate::channel::message::Message;
use crate::role::monitor::Move;
use crate::role::replay::Replay;
use crate::role::{Exit, Role, Said, Stage, Wait};
use crate::store::Change;
use crate::worker_api::{END_OF_INPUT, Garbage, SupervisorLine, WorkerLine};
use rekindle_statemachine::printable;

/// Starts in vain after which the cluster is told.
const FAILURES_THAT_PASS: u32 = 3;

/// Characters of what was printed beside the protocol that a failure is told with.
const LAST_WORDS: usize = 200;

/// A line that has to wait, and for what.
pub(super) struct Later(pub(super) Wait, pub(super) WorkerLine);

impl Session {
    /// The process of a role runs; its `start` line is on its way.
    pub fn started(&mut self, id: RoleId, incarnation: Incarnation, now: Instant) {
        let Some(role) = self.current(id, incarnation).filter(|role| role.stage == Stage::Starting) else { return };
        role.stage = Stage::Alive;
        role.idle_since = now;
        let reached = role.replay.is_none();
        role.reached = reached;
        self.release(id, |hold| matches!(hold, Hold::CannotStart { .. }));
        if reached {
            self.acknowledge(id);
        }
        self.ready.insert(id);
        self.settle(now);
    }

    /// The process of a role could not be started, for the `failures`th time in a row, because of this obstacle, which `lasts`
    /// until somebody removes it, or may be gone in a moment. Whether it is to be tried again.
    pub fn cannot_start(&mut self, launch: &Launch, obstacle: &str, lasts: bool) -> bool {
        let id = launch.role;
        if self.current(id, launch.incarnation).is_none_or(|role| role.stage != Stage::Starting) {
            return false;
        }
        // What passes in a moment is nobody's business.
        if lasts || launch.failures >= FAILURES_THAT_PASS {
            let message = printable::printable(obstacle).into_owned();
            self.hold_again(id, Hold::CannotStart { message });
        }
        true
    }

    /// An earlier process of a role was killed and does not end.
    pub fn hangs(&mut self, id: RoleId, pid: u32) {
        self.hold(id, Hold::Unkillable { pid });
    }

    /// The process of a role closed its standard output, and every line that it wrote has come.
    pub fn closed(&mut self, id: RoleId, incarnation: Incarnation, now: Instant) {
        let Some(role) = self.current(id, incarnation) else { return };
        role.said = Said::All;
        self.ready.insert(id);
        self.settle(now);
    }

    /// The process of a role has asked for something, and closed its standard input: no answer can reach it.
    pub fn deaf(&mut self, id: RoleId, incarnation: Incarnation, now: Instant) {
        if self.current(id, incarnation).is_some() {
            self.violate(id, "end of input", now);
            self.settle(now);
        }
    }

    /// The process of a role wrote lines.
    pub fn lines(&mut self, id: RoleId, incarnation: Incarnation, lines: Vec<(WorkerLine, usize)>, now: Instant) {
        if self.finishes(id, incarnation) {
            return self.last_lines(id, lines);
        }
        let Some(role) = self.current(id, incarnation) else { return };
        if role.said == Said::Nothing {
            role.said = Said::Something;
        }
        if matches!(role.stage, Stage::Starting | Stage::Alive) {
            role.lines.extend(lines);
            self.ready.insert(id);
            self.settle(now);
        }
    }

    /// The process of a role took lines from its queue.
    pub fn written(&mut self, id: RoleId, incarnation: Incarnation, lines: usize, now: Instant) {
        let Some(role) = self.current(id, incarnation) else { return };
        role.unwritten = role.unwritten.saturating_sub(lines);
        self.tell_stored(id, None);
        let Some(role) = self.role(id) else { return };
        if role.wait == Some(Wait::Reader) {
            self.ready.insert(id);
            self.settle(now);
        }
    }

    /// The process of a role is gone, and every line that it wrote has come.
    pub fn exited(&mut self, id: RoleId, incarnation: Incarnation, exit: Exit, last_words: &str, now: Instant) {
        self.release(id, |hold| matches!(hold, Hold::Unkillable { .. }));
        if self.finishes(id, incarnation) {
            return self.finished(id);
        }
        let strict = self.must_exit_with_0(id);
        let Some(role) = self.current(id, incarnation) else { return };
        last_words.clone_into(&mut role.last_words);
        match &role.stage {
            Stage::Starting | Stage::Alive => {
                role.stage = Stage::Exited(exit);
                // Where the status does not matter, what it wrote may be all that it had to do.
                if role.has_crashed() && !role.may_act() && strict {
                    role.keep_effects();
                }
                self.ready.insert(id);
            }
            Stage::Dying(cause) => {
                let cause = cause.clone();
                self.fail(id, cause, now);
            }
            Stage::Exited(_) | Stage::Over => {}
        }
        self.settle(now);
    }

    /// Lets every role that may be able to go on do so, until none can.
    pub(super) fn settle(&mut self, now: Instant) {
        while let Some(id) = self.ready.pop_first() {
            while self.step(id, now) {}
        }
    }

    /// Processes one line of a role; `false` if there is none that can be processed now.
    fn step(&mut self, id: RoleId, now: Instant) -> bool {
        let Some(role) = self.role(id) else { return false };
        if let Stage::Exited(exit) = role.stage {
            // Nobody is there to be answered: what follows a question cannot have been meant without its answer.
            if matches!(
                role.lines.front().map(|(line, _)| line),
                None | Some(WorkerLine::Receive { .. } | WorkerLine::Border | WorkerLine::Step { .. })
            ) {
                self.conclude(id, exit, now);
                return false;
            }
        }
        if self.leaves(id, now) {
            return false;
        }
        let Some(role) = self.role(id).filter(|role| role.may_act() || role.reports_effect()) else { return false };
        let Some((line, length)) = role.lines.pop_front() else {
            role.wait = None;
            let unfinished = role.replay.is_some() || !role.monitor.is_final();
            if role.said == Said::All && role.stage == Stage::Alive && unfinished {
                self.leave(id, now);
            }
            return false;
        };
        self.mind_length(id, length);
        let stateless = self.has_no_state(id);
        let Some(role) = self.role(id) else { return false };
        let before = role.wait.take();
        role.steps.acts &= matches!(line, WorkerLine::Log { .. } | WorkerLine::Alive | WorkerLine::Publish { .. });
        if matches!(line, WorkerLine::Send { .. } | WorkerLine::Receive { .. } | WorkerLine::Border) {
            // A single-threaded worker has left its steps without a result.
            role.steps.guarded.retain(|_, thread| thread.is_some());
            // It has caught up with its last event, which may be progress to report.
            role.rested &= !(stateless && before.is_none());
        }
        let incarnation = role.incarnation;
        let processed = self.process(id, line, now);
        self.relieve_pressure(id);
        match processed {
            Ok(()) => {
                if before.is_some_and(|wait| wait != Wait::Reader) {
                    self.goes_on(id, now);
                }
                self.effects.push(Effect::Consumed { role: id, incarnation, bytes: length });
                true
            }
            Err(Later(wait, line)) => {
                if let Some(role) = self.role(id) {
                    if before != Some(wait) {
                        role.waits_since = now;
                    }
                    role.wait = Some(wait);
                    role.lines.push_front((line, length));
                }
                match wait {
                    Wait::Stable => self.hold_at_limit(id, Hold::Events),
                    Wait::Kept => self.hold_at_limit(id, Hold::Messages),
                    Wait::Outside => self.hold_at_limit(id, Hold::Outside),
                    Wait::Stored => self.hold_for_room(id),
                    Wait::Message
                    | Wait::Room
                    | Wait::Others
                    | Wait::Reader
                    | Wait::Cluster
                    | Wait::Disk
                    | Wait::Outputs
                    | Wait::Relief => {}
                }
                false
            }
        }
    }

    fn process(&mut self, id: RoleId, line: WorkerLine, now: Instant) -> Result<(), Later> {
        match line {
            WorkerLine::Send { to, label, payload } => self.send(id, to, label, payload, now),
            WorkerLine::Receive { from } => self.receive(id, from, now),
            WorkerLine::Checkpoint { state } => self.checkpoint(id, state),
            WorkerLine::Border => self.ask_at_border(id),
            WorkerLine::Step { key, idempotent, thread } => self.begin_step(id, &key, idempotent, thread, now),
            WorkerLine::Abandon { key } => {
                if let Some(role) = self.role(id) {
                    role.steps.close(&key);
                }
                Ok(())
            }
            WorkerLine::Result { key, data } => self.end_step(id, key, data, now),
            WorkerLine::Output { data } => self.give_out(id, data, now),
            WorkerLine::Publish { data } => {
                self.publish(id, data, now);
                Ok(())
            }
            WorkerLine::Log { text } => {
                if self.spec.roles.get(id.index()).is_some_and(|spec| spec.process.alive_by_log) {
                    self.is_alive(id, now);
                }
                if let Some(incarnation) = self.role(id).map(|role| role.incarnation) {
                    self.effects.push(Effect::Log { role: id, incarnation, text });
                }
                Ok(())
            }
            WorkerLine::Alive => {
                self.is_alive(id, now);
                Ok(())
            }
            WorkerLine::Garbage(garbage) => {
                self.misunderstand(id, &garbage, now);
                Ok(())
            }
            WorkerLine::TooLong { longest } => {
                let what =
                    format!("a line longer than {longest} bytes (`max_line` in the deployment file allows more)");
                if !self.says_after_its_end(id, &what) {
                    // It would say the same again: nobody is restarted for that before an operator says so.
                    self.fail(id, FailureCause::CannotRun { message: what }, now);
                }
                Ok(())
            }
        }
    }

    /// The worker wrote something that is no line of the worker API. The text goes to its log, and its beginning is its last words.
    fn misunderstand(&mut self, id: RoleId, garbage: &Garbage, now: Instant) {
        let Some(role) = self.role(id) else { return };
        let Garbage { what, said } = garbage;
        if !said.is_empty() {
            let (incarnation, text) = (role.incarnation, format!("on standard output: {said}"));
            role.last_words = printable::excerpt(&text, LAST_WORDS);
            self.effects.push(Effect::Log { role: id, incarnation, text });
        }
        if !self.says_after_its_end(id, what) {
            self.violate(id, what, now);
        }
    }

    /// Whether the role is through: what is done stays done, whatever is printed as the program ends. That goes to the log.
    fn says_after_its_end(&mut self, id: RoleId, what: &str) -> bool {
        let Some(role) = self.role(id).filter(|role| role.is_through()) else { return false };
        let (incarnation, text) = (role.incarnation, format!("after its last event: {what}"));
        self.effects.push(Effect::Log { role: id, incarnation, text });
        true
    }

    /// The worker says that it gets on.
    fn is_alive(&mut self, id: RoleId, now: Instant) {
        if let Some(role) = self.role(id) {
            role.idle_since = now;
        }
    }

    fn send(
        &mut self,
        id: RoleId,
        to: String,
        label: String,
        payload: Box<RawValue>,
        now: Instant,
    ) -> Result<(), Later> {
        let (limit, kept) = (self.setup.limits.channel_bytes, self.setup.limits.kept_bytes);
        let (durable, peer) = (self.is_durable(), self.image.role(&to));
        let Some(role) = self.role(id) else { return Ok(()) };
        if role.replay.is_some() {
            self.repeat_send(id, &to, &label, &payload, now);
            return Ok(());
        }
        let event = peer.and_then(|peer| Some((peer, role.monitor.find(Direction::Send, peer, &label)?)));
        let Some((peer, event)) = event else {
            self.violate(id, &format!("{to}!{label}"), now);
            return Ok(());
        };
        let crashed = role.has_crashed();
        if !crashed && !role.outbox(peer).is_some_and(|outbox| outbox.has_room(limit)) {
            return Err(Later(Wait::Room, WorkerLine::Send { to, label, payload }));
        }
        if role.monitor.is_full() {
            if crashed {
                // It is not there to wait for the stable line: as if it had ended before it said that.
                role.lines.retain(|(line, _)| matches!(line, WorkerLine::Result { .. }));
                return Ok(());
            }
            return Err(Later(Wait::Stable, WorkerLine::Send { to, label, payload }));
        }
        if durable && !crashed && role.sent_bytes() >= kept {
            return Err(Later(Wait::Kept, WorkerLine::Send { to, label, payload }));
        }
        if !crashed && self.outruns_the_disk(id, peer) {
            return Err(Later(Wait::Disk, WorkerLine::Send { to, label, payload }));
        }
        if let Some(wait) = self.delays_event(id) {
            return Err(Later(wait, WorkerLine::Send { to, label, payload }));
        }
        self.leave_border(id, None, now);
        let Some(role) = self.role(id) else { return Ok(()) };
        let border = role.monitor.border();
        role.monitor.apply(event);
        let change = self.ledger.next();
        let Some(role) = self.role(id) else { return Ok(()) };
        if role.mode == Mode::Replay
            && let Some(digests) = role.digests.get_mut(&peer)
        {
            digests.push(&payload);
        }
        if let Some(outbox) = role.outbox(peer) {
            let message = outbox.push(border, label, payload, change);
            self.ledger.ask(|| Change::Message { role: id, peer, direction: Direction::Send, message });
        }
        self.keep_event(id);
        self.did_event(id, now);
        self.forward(id, peer);
        Ok(())
    }

    fn receive(&mut self, id: RoleId, from: Option<String>, now: Instant) -> Result<(), Later> {
        let unread = self.setup.limits.unread_lines;
        let peer = from.as_deref().map(|name| self.image.role(name));
        let Some(role) = self.role(id) else { return Ok(()) };
        if role.unwritten >= unread {
            return Err(Later(Wait::Reader, WorkerLine::Receive { from }));
        }
        if role.replay.is_some() {
            return self.repeat_receive(id, from, now);
        }
        if peer != Some(None) && role.monitor.is_final() {
            // Whoever reads until there is nothing more learns that there is nothing more.
            self.write(id, END_OF_INPUT);
            return Ok(());
        }
        if peer == Some(None) || !role.monitor.may_receive(peer.flatten()) {
            self.violate(id, &receive_text(from.as_deref()), now);
            return Ok(());
        }
        let Some((sender, event)) = first_available(role, peer.flatten()) else {
            if let Some((sender, label)) = unexpected(role, peer.flatten()) {
                let got = format!("{}?{label}", self.role_name(sender));
                self.violate(id, &got, now);
                return Ok(());
            }
            return Err(Later(Wait::Message, WorkerLine::Receive { from }));
        };
        if role.monitor.is_full() {
            return Err(Later(Wait::Stable, WorkerLine::Receive { from }));
        }
        if let Some(wait) = self.delays_event(id) {
            return Err(Later(wait, WorkerLine::Receive { from }));
        }
        self.record_question(id, sender).map_err(|wait| Later(wait, WorkerLine::Receive { from }))?;
        let Some(role) = self.role(id) else { return Ok(()) };
        if let Some(message) = role.inbox(sender).and_then(Inbox::take) {
            self.leave_border(id, Some(message.border), now);
            let Some(role) = self.role(id) else { return Ok(()) };
            role.monitor.apply(event);
            self.keep_event(id);
            self.hand_over(id, sender, &message);
            self.did_event(id, now);
            self.made_room(sender, id);
            self.resume_accepting(id);
        }
        Ok(())
    }

    /// What the role's next event, a send or a receive, has to wait for.
    fn delays_event(&mut self, id: RoleId) -> Option<Wait> {
        if self.is_far_ahead(id) {
            Some(Wait::Others)
        } else if self.awaits_outputs(id) {
            Some(Wait::Outputs)
        } else {
            self.awaits_relief(id).then_some(Wait::Relief)
        }
    }

    /// The worker's answer to `receive`.
    pub(super) fn hand_over(&mut self, id: RoleId, sender: RoleId, message: &Message) {
        let line = SupervisorLine::Message {
            from: self.image.role_name(sender),
            label: &message.label,
            payload: &message.payload,
        };
        let line = line.to_bytes();
        self.write(id, line);
    }

    pub(super) fn write(&mut self, id: RoleId, line: Vec<u8>) {
        let Some(role) = self.role(id) else { return };
        role.unwritten += 1;
        let incarnation = role.incarnation;
        self.effects.push(Effect::Write { role: id, incarnation, line });
    }

    fn did_event(&mut self, id: RoleId, now: Instant) {
        let name = self.image.role_name(id);
        let Some(role) = self.roles.get_mut(&id) else { return };
        (role.idle_since, role.rested) = (now, false);
        let events = role.monitor.position();
        let crashes = role.stage == Stage::Alive
            && !self.crashed.contains(&(id, events))
            && self.setup.faults.iter().any(|fault| {
                let here = fault.session.as_ref().is_none_or(|session| *session == self.id);
                here && fault.role == name && fault.events == events
            });
        if crashes {
            self.crashed.insert((id, events));
            // It may have run ahead, and ended by itself before the signal comes.
            role.stage = Stage::Dying(Exit::Signal(9).cause());
            role.lines.clear();
            self.effects.push(Effect::Crash { role: id, incarnation: role.incarnation, events });
        }
    }

    /// The process is gone and every line of it is done. How it ended matters only before its last event, and where it has none
    /// that could tell.
    fn conclude(&mut self, id: RoleId, exit: Exit, now: Instant) {
        let strict = self.must_exit_with_0(id);
        self.salvage_results(id);
        let Some(role) = self.role(id) else { return };
        let ended_well = exit.success() || (!strict && role.monitor.position() > 0);
        if !ended_well || role.replay.is_some() || !role.monitor.is_final() {
            let next = role.monitor.next(role.replay.as_ref().map_or(role.monitor.state(), Replay::state));
            let early = exit.success() && !next.is_empty();
            self.fail(id, if early { FailureCause::EndedEarly { next } } else { exit.cause() }, now);
        } else if !role.held && role.all_held() {
            // The log takes a finished role's events as proven: none of its messages may be lost with this supervisor.
            role.stage = Stage::Over;
            self.report_finish(id, (!exit.success()).then(|| exit.cause()));
        } else if role.wait.is_none() {
            (role.wait, role.waits_since) = (Some(Wait::Room), now);
        }
    }

    fn must_exit_with_0(&self, id: RoleId) -> bool {
        self.spec.roles.get(id.index()).is_none_or(|spec| spec.process.must_exit_with_0)
    }

    /// No event can follow, though the role is not done.
    fn leave(&mut self, id: RoleId, now: Instant) {
        if let Some(role) = self.role(id) {
            let state = role.replay.as_ref().map_or(role.monitor.state(), Replay::state);
            let cause = role.monitor.violation_of(state, role.monitor.next(state), "end of output");
            self.fail(id, cause, now);
        }
    }

    pub(super) fn violate(&mut self, id: RoleId, got: &str, now: Instant) {
        if let Some(role) = self.role(id) {
            let cause = role.monitor.violation(got);
            self.fail(id, cause, now);
        }
    }

    /// The process of a role is to be no more: stopped if it still runs, and reported.
    pub(super) fn fail(&mut self, id: RoleId, cause: FailureCause, now: Instant) {
        if self.role(id).is_some_and(|role| role.stage != Stage::Over) {
            self.end_process(id);
            self.report_failure(id, cause, now);
        }
    }

    /// Nothing counts any more of what the process of a role does.
    pub(super) fn end_process(&mut self, id: RoleId) {
        if let Some(role) = self.role(id) {
            role.stage = Stage::Over;
            role.lines.clear();
            role.wait = None;
            self.stop(id, false);
        }
    }
}

/// The first message by order of arrival that the state allows to be received.
pub(super) fn first_available(role: &Role, from: Option<RoleId>) -> Option<(RoleId, Move)> {
    let senders = role.inboxes.iter().map(|(sender, inbox)| (*sender, inbox));
    let allowed =
        senders.filter(|(sender, _)| from.is_none_or(|from| from == *sender)).filter_map(|(sender, inbox)| {
            let (order, message) = inbox.head()?;
            let event = role.monitor.find(Direction::Receive, sender, &message.label)?;
            Some((order, sender, event))
        });
    allowed.min_by_key(|(order, _, _)| *order).map(|(_, sender, event)| (sender, event))
}

/// What is next from everybody that the role may hear now, and is nothing that it can receive: no later message comes before it.
/// A recovery that follows the protocol leaves no such thing.
fn unexpected(role: &Role, from: Option<RoleId>) -> Option<(RoleId, String)> {
    let edges = role.monitor.edges(role.monitor.state()).iter().map(|edge| &edge.action);
    let receives = edges.filter(|action| action.direction == Direction::Receive);
    let senders: BTreeSet<RoleId> =
        receives.map(|action| action.peer).filter(|peer| from.is_none_or(|from| from == *peer)).collect();
    let heads = senders.iter().map(|sender| Some((*sender, role.inboxes.get(sender)?.head()?.1.label.clone())));
    heads.collect::<Option<Vec<_>>>()?.into_iter().next()
}

/// A `receive` line, for people.
pub(super) fn receive_text(from: Option<&str>) -> String {
    from.map_or_else(|| "receive".to_owned(), |from| format!("receive from {from}"))
}
