//! A role that has code: its instances come and go, and its journal stays.

use bytes::Bytes;
use rekindle_statemachine::apps::journal::{Attempt, LogLine, Record, Recovery, Release};
use rekindle_statemachine::apps::limits;
use rekindle_statemachine::apps::payload::{Payload, truncated};
use rekindle_statemachine::ids::EntryTime;

use super::checkpoints::Candidate;
use super::context::Context;
use super::instance::{Action, CREDIT_BYTES, Cancel, Instance, Receive, Sleep, Step};
use super::runner::{Reached, Runner, Violation, futile_receive};
use super::steps::StepLog;
use super::track::Track;
use crate::frames::{FromWorker, ToWorker};

/// A checkpoint is requested after so many events, bytes of messages, or milliseconds.
const CHECKPOINT_EVENTS: usize = 2_048;
const CHECKPOINT_BYTES: usize = 16 << 20;
const CHECKPOINT_INTERVAL_MS: u64 = 1_000;
/// The first restart is immediate; the pause before later ones doubles from here.
const BACKOFF_MS: u64 = 100;
const MAX_BACKOFF_MS: u64 = 30_000;
const PENDING_REQUESTS: usize = 10_000;
/// What a frame costs beyond its body.
const FRAME_CREDIT: u64 = 64;

#[derive(Debug)]
pub(super) struct Role {
    pub(super) life: Life,
    pub(super) instance: Instance,
    steps: StepLog,
    /// Failures since the role last got further, and where that was.
    failures: (u32, u64),
    checkpoint_at: EntryTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Life {
    /// The next instance starts at this time.
    Absent(EntryTime),
    Running,
    /// The instance is aborted once its running steps have ended. The next one starts at this time.
    Draining(EntryTime),
    Aborting(EntryTime),
    Finished,
}

#[derive(Debug)]
pub(crate) enum Failure {
    Exception {
        error: String,
        traceback: String,
    },
    Violation(Violation),
    /// Its process died. It is `charged` if no other instance can be the cause.
    Process {
        cause: String,
        charged: bool,
    },
}

impl Role {
    /// A role that resumes saves at its first opportunity, so that each wake-up replays little.
    pub(super) fn new(begun: Vec<Attempt>, resumes: bool, now: EntryTime) -> Self {
        Role {
            life: Life::Absent(now),
            instance: Instance::default(),
            steps: StepLog::new(begun),
            failures: (0, 0),
            checkpoint_at: if resumes { now } else { EntryTime(now.0 + CHECKPOINT_INTERVAL_MS) },
        }
    }

    pub(super) fn start(&mut self, track: &mut Track, start: ToWorker, input: Bytes) {
        track.rewind();
        (self.life, self.instance) = (Life::Running, Instance::default());
        if let Some(Payload { content_type, data }) = track.saved().cloned() {
            self.instance.write_after(<_>::default(), ToWorker::Restore { content_type }, data);
        }
        self.instance.write_after(<_>::default(), start, input);
    }

    /// Whether the role has nothing left to do, unless the session stops.
    pub(super) fn has_returned(&self) -> bool {
        self.life == Life::Finished || (self.life == Life::Running && self.instance.has_returned)
    }

    pub(super) fn is_blocked(&self) -> bool {
        self.has_returned() || (self.life == Life::Running && self.instance.is_idle())
    }

    /// The `order` of the compensation that the role asks for or runs.
    pub(super) fn compensation(&self) -> Option<u64> {
        self.instance.steps.iter().find_map(|step| step.compensates).filter(|_| self.life == Life::Running)
    }

    /// Takes in a frame other than `failed` and `aborted`.
    pub(super) fn accept(
        &mut self,
        track: &mut Track,
        context: &mut Context,
        header: FromWorker,
        data: Bytes,
    ) -> Result<(), Violation> {
        let instance = &mut self.instance;
        instance.set_idle(if let FromWorker::Idle { seen } = header { Some(seen) } else { None });
        if matches!(header, FromWorker::Send { .. } | FromWorker::Output { .. } | FromWorker::Stream { .. }) {
            instance.spent += data.len() as u64 + FRAME_CREDIT;
        }
        let payload = |content_type: Option<String>| Payload { content_type: content_type.unwrap_or_default(), data };
        let logged = |payload: Payload, what| payload.check(what).map(|()| payload).map_err(|it| it.to_string());
        let action = match header {
            FromWorker::Complete { request, outcome, error, content_type } => {
                let outcome = (outcome, payload(content_type), error.unwrap_or_default());
                return self.steps.complete((track, instance), context, request, outcome);
            }
            FromWorker::Stream { step: Some(request), content_type } => {
                if let Some(step) = instance.steps.iter_mut().find(|step| step.request == request) {
                    let item = logged(payload(content_type), "a stream item")?;
                    context.stream(track.role, &step.attempt.key, step.streamed, Some(item));
                    step.streamed += 1;
                }
                return Ok(());
            }
            _ if self.life != Life::Running => return Ok(()),
            FromWorker::Cancelled if instance.cancel == Cancel::Sent => {
                instance.cancel = Cancel::Confirmed;
                return Ok(());
            }
            // An instance that has ended without compensations does not answer `cancel`.
            FromWorker::Done { compensations, content_type, error }
                if instance.cancel != Cancel::Sent || !compensations =>
            {
                Action::Done { result: payload(content_type), compensations, error }
            }
            FromWorker::Log { level, text } => Action::Log { level, text },
            _ if instance.cancel == Cancel::Sent => return Ok(()),
            FromWorker::Send { .. } | FromWorker::Checkpoint { .. } if instance.cancel == Cancel::Confirmed => {
                return Ok(());
            }
            FromWorker::Send { to, label, content_type } => Action::Send { to, label, payload: payload(content_type) },
            FromWorker::Output { content_type } => Action::Output(logged(payload(content_type), "an output")?),
            FromWorker::Stream { content_type, .. } => Action::Stream(logged(payload(content_type), "a stream item")?),
            FromWorker::Checkpoint { content_type } => {
                self.checkpoint_at = EntryTime(context.now.0 + CHECKPOINT_INTERVAL_MS);
                let abandoned = std::mem::take(&mut instance.sleeps);
                Action::Checkpoint { state: logged(payload(content_type), "a checkpoint")?, abandoned }
            }
            request => return accept_request(instance, context, request),
        };
        instance.actions.push_back(action);
        Ok(())
    }

    /// Takes a running instance as far as it can go.
    pub(super) fn advance(
        &mut self,
        (track, candidate): (&mut Track, &mut Option<Candidate>),
        context: &mut Context,
        turn: Option<u64>,
    ) -> Result<(), Violation> {
        while self.life == Life::Running {
            if candidate.is_none() && self.needs_checkpoint(track, context) {
                self.instance.checkpoint_requested = true;
                self.instance.write(ToWorker::Due);
            }
            let (instance, steps) = (&mut self.instance, &mut self.steps);
            match (Runner { track, instance, steps, candidate, context }).run(turn)? {
                Reached::Blocked => break,
                Reached::Done { compensations: true } => self.instance.has_returned = true,
                Reached::Done { compensations: false } => self.life = Life::Finished,
            }
        }
        let backlog = context.channels.backlog(track.role) + context.reporter.queued_bytes();
        if self.instance.spent >= CREDIT_BYTES / 4 && (backlog as u64) < CREDIT_BYTES {
            self.return_credit();
        }
        let futile = futile_receive(track, &self.instance, &context.spec.image).filter(|_| self.life == Life::Running);
        futile.map_or(Ok(()), Err)
    }

    /// Performs what a lost instance had sent, without answering its requests.
    pub(super) fn drain(
        &mut self,
        (track, candidate): (&mut Track, &mut Option<Candidate>),
        context: &mut Context,
    ) -> Result<(), Violation> {
        let (instance, steps) = (&mut self.instance, &mut self.steps);
        if self.life == Life::Running
            && (Runner { track, instance, steps, candidate, context }).drain()?
                == (Reached::Done { compensations: false })
        {
            self.life = Life::Finished;
        }
        Ok(())
    }

    pub(super) fn return_credit(&mut self) {
        let bytes = std::mem::take(&mut self.instance.spent);
        self.instance.write(ToWorker::Credit { bytes });
    }

    fn needs_checkpoint(&self, track: &Track, context: &Context) -> bool {
        let instance = &self.instance;
        !instance.checkpoint_requested
            && !instance.has_returned
            && context.stop.is_none()
            && track.len() > 0
            && track.recorded().is_none()
            && (context.now >= self.checkpoint_at
                || track.len() >= CHECKPOINT_EVENTS
                || track.bytes() + context.channels.retained_bytes() >= CHECKPOINT_BYTES)
    }

    /// The instance no longer exists.
    pub(super) fn lose_instance(&mut self, track: &Track, context: &mut Context) {
        self.steps.abandon(track.role, &std::mem::take(&mut self.instance), context);
        self.life = match self.life {
            Life::Running => Life::Absent(context.now),
            Life::Absent(at) | Life::Draining(at) | Life::Aborting(at) => Life::Absent(at),
            Life::Finished => Life::Finished,
        };
    }

    /// Schedules the next instance of a running role, or returns why the session has to pause.
    pub(super) fn fail(&mut self, track: &Track, context: &mut Context, failure: Failure) -> Option<Release> {
        let (role, now) = (track.role, context.now);
        let name = context.spec.image.role_name(role);
        let (cause, charged, allowed) = match &failure {
            Failure::Exception { error, .. } => (format!("role `{name}` raised {error}"), true, u32::MAX),
            Failure::Process { cause, charged } => (format!("the worker of role `{name}` {cause}"), *charged, u32::MAX),
            // The same code does the same again, so one more try is enough.
            Failure::Violation(what) => (format!("role `{name}` was stopped: {what}"), true, 1),
        };
        let before = if track.achieved() > self.failures.1 { 0 } else { self.failures.0 };
        let failures = before + u32::from(charged);
        self.failures = (failures, track.achieved());
        let pause = failures.checked_sub(2).map_or(0, |doublings| BACKOFF_MS << doublings.min(16));
        self.life = Life::Draining(EntryTime(now.0 + pause.min(MAX_BACKOFF_MS)));
        let retry = matches!(failure, Failure::Exception { .. }).then_some(role);
        let text = match failure {
            Failure::Exception { traceback, .. } if !traceback.is_empty() => tail(&traceback),
            _ => truncated(cause.clone()),
        };
        context.reporter.push_soon(Record::Log(LogLine { time: now, role, level: "error".to_owned(), text }), now);
        if failures > allowed.min(context.spec.max_restarts) {
            let reason = truncated(format!("{cause} (failure {failures} at the same place)"));
            return Some(Release::Paused { reason, retry });
        }
        let recovery = Recovery { time: now, cause: truncated(cause), role: Some(role) };
        context.reporter.push_soon(Record::Recovery(recovery), now);
        None
    }
}

/// The end of a traceback is its informative part.
fn tail(text: &str) -> String {
    text[text.ceil_char_boundary(text.len().saturating_sub(limits::TEXT_BYTES))..].to_owned()
}

fn accept_request(instance: &mut Instance, context: &Context, request: FromWorker) -> Result<(), Violation> {
    if instance.pending() >= PENDING_REQUESTS {
        return Err(format!("it has {PENDING_REQUESTS} steps, timers and receives pending, which is the limit"));
    }
    match request {
        FromWorker::Step { key, name, .. } if key.len().max(name.len()) > limits::KEY_BYTES => return Err(long_key()),
        FromWorker::Sleep { key, .. } if key.len() > limits::KEY_BYTES => return Err(long_key()),
        FromWorker::Receive { request, from } => {
            let from = from.map(|from| context.spec.role(&from)).transpose().map_err(|it| it.to_string())?;
            instance.receives.push(Receive { request, from });
        }
        FromWorker::Sleep { request, key, ms } => {
            instance.sleeps.push(Sleep { request, key, duration_ms: ms, registered: false });
        }
        FromWorker::Step { request, key, name, attempt, begin, compensates } => {
            let attempt = Attempt { key, name, number: attempt };
            instance.steps.push(Step { request, attempt, begin, compensates, granted: None, streamed: 0 });
        }
        _ => {}
    }
    Ok(())
}

fn long_key() -> Violation {
    format!("the key of a step or timer exceeds {} bytes", limits::KEY_BYTES)
}
