//! Runs one instance of a role against the protocol and the role's journal.

use std::sync::Arc;

use rekindle_protocol::image::{Direction, Edge, Image, RoleId};
use rekindle_statemachine::apps::journal::{Checkpoint, Event, FiredTimer, LogLine, Record};
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::payload::truncated;
use rekindle_statemachine::printable::excerpt;

use super::checkpoints::Candidate;
use super::context::{Context, has_several_senders};
use super::instance::{Action, Cancel, Instance, Sleep};
use super::steps::StepLog;
use super::track::{Track, describe, digest};
use crate::frames::ToWorker;

/// With this much waiting for the log, further log lines are dropped.
const LOG_BACKLOG_BYTES: usize = 4 << 20;
const NONDETERMINISM: &str = "use ctx.now(), ctx.random and ctx.uuid(), and put other inputs in steps";

/// How the instance broke the protocol or differs from its journal, as the end of a sentence about the role.
pub(super) type Violation = String;

pub(super) struct Runner<'a> {
    pub(super) track: &'a mut Track,
    pub(super) instance: &'a mut Instance,
    pub(super) steps: &'a mut StepLog,
    pub(super) candidate: &'a mut Option<Candidate>,
    pub(super) context: &'a mut Context,
}

/// Where [`Runner::run`] left the instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reached {
    Blocked,
    Done { compensations: bool },
}

impl Runner<'_> {
    /// Takes the instance as far as it can go. `turn` is the `order` of the compensation that may run.
    pub(super) fn run(&mut self, turn: Option<u64>) -> Result<Reached, Violation> {
        let spec = Arc::clone(&self.context.spec);
        let image = &spec.image;
        loop {
            let moved = match self.instance.actions.front() {
                Some(Action::Stream(_) | Action::Checkpoint { .. } | Action::Log { .. }) => self.act(image)?,
                Some(Action::Done { .. }) if self.may_return() => return self.finish(image),
                _ if self.track.recorded().is_some() => self.replay(image)?,
                Some(_) => self.act(image)?,
                None => self.cancel() || self.deliver(image),
            };
            if !moved {
                break;
            }
        }
        if self.track.recorded().is_none() {
            self.steps.grant(self.track.role, self.instance, self.context, turn);
            self.register_timers();
        }
        Ok(Reached::Blocked)
    }

    /// Performs the actions of a live instance and nothing else.
    pub(super) fn drain(&mut self) -> Result<Reached, Violation> {
        let spec = Arc::clone(&self.context.spec);
        while self.track.recorded().is_none() {
            match self.instance.actions.front() {
                Some(Action::Done { .. }) => return self.finish(&spec.image),
                Some(_) => _ = self.act(&spec.image)?,
                None => break,
            }
        }
        Ok(Reached::Blocked)
    }

    fn may_return(&self) -> bool {
        matches!(self.track.recorded(), None | Some(Event::Cancelled))
    }

    fn finish(&mut self, image: &Image) -> Result<Reached, Violation> {
        let Some(Action::Done { result, compensations, error }) = self.instance.actions.pop_front() else {
            return Ok(Reached::Blocked);
        };
        let is_result = self.track.role == self.context.spec.result_role;
        let error = error.or_else(|| result.check("its result").err().filter(|_| is_result).map(|it| it.to_string()));
        if let Some(error) = error {
            self.context.fail(truncated(format!("role `{}` failed: {error}", image.role_name(self.track.role))));
        } else if self.context.stop.is_none() && !self.track.edges(image).is_empty() {
            return Err(format!("it returned, but the protocol requires it to {}", self.track.expected(image)));
        } else if is_result {
            self.context.result = result;
        }
        let abandoned = std::mem::take(&mut self.instance.sleeps);
        self.drop_timers(abandoned);
        self.instance.forget_requests();
        Ok(Reached::Done { compensations: compensations && self.instance.cancel != Cancel::Confirmed })
    }

    /// Performs the next action, which is not a recorded one.
    fn act(&mut self, image: &Image) -> Result<bool, Violation> {
        let (role, now) = (self.track.role, self.context.now);
        let is_live = self.track.recorded().is_none();
        match self.instance.actions.pop_front() {
            Some(Action::Send { to, label, payload }) => {
                let (edge, taken) = self.edge_to(image, &to, &label)?;
                if self.context.spec.durable_messages {
                    payload.check("a durable message").map_err(|refusal| refusal.to_string())?;
                }
                self.context.record(self.track, Event::Sent { edge, digest: digest(&payload) });
                self.context.send(self.track, taken, payload);
            }
            Some(Action::Output(payload)) => {
                self.context.reporter.push_now(Record::Output { role, payload });
                self.track.progress.outputs += 1;
                self.track.pass(Some(Event::Output));
            }
            Some(Action::Stream(payload)) => {
                if is_live {
                    self.context.stream(role, "", self.track.progress.streamed, Some(payload));
                }
                self.track.progress.streamed += 1;
            }
            Some(Action::Checkpoint { state, abandoned }) => {
                self.drop_timers(abandoned);
                self.instance.checkpoint_requested = false;
                let checkpoint = Checkpoint { progress: self.track.progress.clone(), state };
                if self.candidate.is_none() && is_live {
                    *self.candidate = Some(Candidate { checkpoint, since: now });
                }
            }
            Some(Action::Log { level, text }) => {
                if is_live && self.context.reporter.queued_bytes() < LOG_BACKLOG_BYTES {
                    let line = LogLine { time: now, role, level: excerpt(&level, 16), text: truncated(text) };
                    self.context.reporter.push_soon(Record::Log(line), now);
                }
            }
            Some(Action::Done { .. }) | None => return Ok(false),
        }
        Ok(true)
    }

    /// The monitor's check of a send.
    fn edge_to<'i>(&self, image: &'i Image, to: &str, label: &str) -> Result<(u16, &'i Edge), Violation> {
        let fits = |(_, edge): &(u16, &Edge)| {
            let action = &edge.action;
            action.direction == Direction::Send && action.label == label && image.role_name(action.peer) == to
        };
        (0..).zip(self.track.edges(image)).find(fits).ok_or_else(|| {
            let (label, to) = (excerpt(label, limits::NAME_BYTES), excerpt(to, limits::NAME_BYTES));
            format!("it sent `{label}` to `{to}`, but the protocol requires it to {}", self.track.expected(image))
        })
    }

    /// Repeats the next recorded event, if the instance has come to it.
    fn replay(&mut self, image: &Image) -> Result<bool, Violation> {
        let Some(event) = self.track.recorded().cloned() else { return Ok(false) };
        let repeated = match (event, self.instance.actions.front()) {
            (Event::Sent { edge, digest: recorded }, Some(Action::Send { to, label, payload })) => {
                let (number, taken) = self.edge_to(image, to, label)?;
                if number != edge {
                    return Err(self.divergence(image));
                }
                if digest(payload) != recorded {
                    return Err(format!(
                        "its replay differs: `{label}` to `{to}` has another payload than before; {NONDETERMINISM}"
                    ));
                }
                self.context.send(self.track, taken, payload.clone());
                self.instance.actions.pop_front().is_some()
            }
            (Event::Output, Some(Action::Output(_))) => {
                self.track.progress.outputs += 1;
                self.instance.actions.pop_front().is_some()
            }
            (Event::Sent { .. } | Event::Output, Some(_)) => return Err(self.divergence(image)),
            (Event::Sent { .. } | Event::Output | Event::Signal(_), _) => false,
            (Event::Received { from }, _) => self.receive(image, from),
            (Event::Step(outcome), _) => {
                let at = self.instance.steps.iter().position(|step| step.attempt.key == outcome.attempt.key);
                let request = at.map(|at| self.instance.steps.remove(at).request);
                request.map(|request| self.steps.answer(self.track, self.instance, request, *outcome)).is_some()
            }
            // The recorded run may not have checkpointed where this one abandoned the timer.
            (Event::Fired(timer), _) => self.fire(&timer) || self.instance.abandoned.contains(&timer.key),
            (Event::Cancelled, _) => {
                self.send_cancel();
                true
            }
        };
        if repeated {
            self.track.pass(None);
        } else if matches!(self.instance.actions.front(), Some(Action::Done { .. })) || self.is_stuck_in_replay() {
            return Err(self.divergence(image));
        }
        Ok(repeated)
    }

    /// An idle instance will not do what its journal has next, unless it waits for a sender that is replaying too.
    fn is_stuck_in_replay(&self) -> bool {
        let awaits_sender = match self.track.recorded() {
            Some(Event::Received { from }) => self.request_for(*from).is_some(),
            _ => false,
        };
        self.instance.is_idle() && !awaits_sender && !self.instance.is_out_of_credit()
    }

    fn divergence(&self, image: &Image) -> Violation {
        let before = match self.track.recorded() {
            Some(Event::Sent { edge, .. }) => {
                self.track.edges(image).get(usize::from(*edge)).map(|edge| describe(image, edge)).unwrap_or_default()
            }
            Some(Event::Received { from }) => format!("receive from `{}`", image.role_name(*from)),
            Some(Event::Step(outcome)) => format!("run step `{}`", outcome.attempt.name),
            Some(Event::Fired(_)) => "sleep".to_owned(),
            Some(Event::Output) => "emit an output".to_owned(),
            Some(Event::Signal(_) | Event::Cancelled) | None => "stop".to_owned(),
        };
        let instead = match (self.instance.actions.front(), self.instance.steps.first()) {
            (Some(Action::Send { to, label, .. }), _) => format!("sends `{label}` to `{to}`"),
            (Some(Action::Output(_)), _) => "emits an output".to_owned(),
            (Some(_), _) => "returns".to_owned(),
            (None, Some(step)) => format!("runs step `{}`", step.attempt.name),
            (None, None) if self.instance.sleeps.is_empty() => "receives".to_owned(),
            (None, None) => "sleeps".to_owned(),
        };
        let position = self.track.progress.position + 1;
        format!("its replay differs at event {position}: it has to {before}, but it {instead}; {NONDETERMINISM}")
    }

    fn request_for(&self, from: RoleId) -> Option<usize> {
        self.instance.receives.iter().position(|receive| receive.from.is_none_or(|only| only == from))
    }

    /// Delivers the next message of a peer, if it is there, allowed and asked for.
    fn receive(&mut self, image: &Image, from: RoleId) -> bool {
        let edge = self.context.receivable(self.track, self.track.edges(image), from);
        let Some((at, edge)) = self.request_for(from).zip(edge) else { return false };
        let Some((message, ticket)) = self.context.receive(self.track, edge) else { return false };
        let header = ToWorker::Message {
            request: self.instance.receives.remove(at).request,
            from: image.role_name(from).to_owned(),
            label: message.label,
            content_type: message.payload.content_type,
            now: message.now.0,
        };
        self.instance.write_after(ticket, header, message.payload.data);
        true
    }

    fn fire(&mut self, timer: &FiredTimer) -> bool {
        let Some(at) = self.instance.sleeps.iter().position(|sleep| sleep.key == timer.key) else { return false };
        let request = self.instance.sleeps.remove(at).request;
        self.instance.write(ToWorker::Fired { request, now: self.track.advance_clock(timer.time) });
        true
    }

    /// Answers one request of a live instance.
    fn deliver(&mut self, image: &Image) -> bool {
        let (role, is_race) = (self.track.role, self.instance.pending() > 1);
        if self.context.stop.is_some() && self.instance.cancel != Cancel::Confirmed {
            return false;
        }
        let is_asked = |timer: &FiredTimer| self.instance.sleeps.iter().any(|sleep| sleep.key == timer.key);
        let fired = self.context.fired.iter().filter(|(its, timer)| *its == role && is_asked(timer));
        let edges = self.track.edges(image);
        let (event, is_choice) = if let Some((_, timer)) = fired.min_by_key(|(_, timer)| timer.time).cloned() {
            self.fire(&timer);
            (Event::Fired(Box::new(timer)), is_race)
        } else if let Some(from) = self.senders(edges).into_iter().find(|from| self.receive(image, *from)) {
            (Event::Received { from }, is_race || has_several_senders(edges))
        } else {
            return false;
        };
        self.context.record(self.track, event);
        if is_choice {
            self.context.reporter.mark_choice();
        }
        true
    }

    /// The peers that could be received from, those that were received from least often first, so that none starves.
    fn senders(&self, edges: &[Edge]) -> Vec<RoleId> {
        let edges = if self.instance.receives.is_empty() { &[] } else { edges };
        let receives = edges.iter().filter(|edge| edge.action.direction == Direction::Receive);
        let mut senders: Vec<RoleId> = receives.map(|edge| edge.action.peer).collect();
        senders.sort_by_key(|sender| self.track.progress.received.get(*sender));
        senders
    }

    /// Cancels a live instance of a stopping session, once no step of it is open.
    fn cancel(&mut self) -> bool {
        let has_open_step = self.instance.runs_a_step()
            || (self.steps.has_open_attempts() && !self.instance.has_returned && !self.instance.is_idle());
        if self.context.stop.is_none() || self.instance.cancel != Cancel::NotSent || has_open_step {
            return false;
        }
        if self.instance.steps.iter().any(|step| self.steps.is_open(&step.attempt.key)) {
            return false;
        }
        self.send_cancel();
        self.context.record(self.track, Event::Cancelled);
        self.context.reporter.mark_choice();
        true
    }

    fn send_cancel(&mut self) {
        self.instance.forget_requests();
        self.instance.actions.retain(|action| matches!(action, Action::Done { compensations: false, .. }));
        self.instance.cancel = Cancel::Sent;
        self.instance.has_returned = false;
        self.instance.write(ToWorker::Cancel { reason: self.context.stop.clone().unwrap_or_default() });
    }

    fn register_timers(&mut self) {
        for sleep in self.instance.sleeps.iter_mut().filter(|sleep| !sleep.registered) {
            sleep.registered = true;
            let (role, key, duration_ms) = (self.track.role, sleep.key.clone(), sleep.duration_ms);
            self.context.reporter.push_now(Record::SetTimer { role, key, duration_ms });
        }
    }

    /// Drops timers that the role has stopped waiting for.
    fn drop_timers(&mut self, abandoned: Vec<Sleep>) {
        for sleep in abandoned {
            if self.track.recorded().is_some() {
                self.instance.abandoned.push(sleep.key.clone());
            }
            self.context.reporter.push(Record::DropTimer { role: self.track.role, key: sleep.key });
        }
    }
}

/// The violation of an idle, live instance that waits only for messages which the protocol does not allow now.
pub(super) fn futile_receive(track: &Track, instance: &Instance, image: &Image) -> Option<Violation> {
    let only_receives = instance.pending() == instance.receives.len() && !instance.is_out_of_credit();
    let first = instance.receives.first().filter(|_| instance.is_idle() && only_receives)?;
    let is_asked = |edge: &Edge| {
        edge.action.direction == Direction::Receive
            && instance.receives.iter().any(|receive| receive.from.is_none_or(|from| from == edge.action.peer))
    };
    if track.recorded().is_some() || track.edges(image).iter().any(is_asked) {
        return None;
    }
    let from = first.from.map(|from| format!(" from `{}`", image.role_name(from))).unwrap_or_default();
    Some(format!("it waits for a message{from}, but the protocol requires it to {}", track.expected(image)))
}
