//! Drives one run of a tested session on the simulated cluster, and injects at most one crash or cancellation.
//!
//! Roles take turns in a fixed order, and a turn lasts until its role is blocked. A step ends only when no role can move, and time passes
//! only when no role awaits a running step. A crash and its replay fit into one turn, so the other roles cannot observe them, and every race resolves as
//! in the run without a crash.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rekindle_model::ids::EntryTime;
use rekindle_model::journal::Verdict;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};

use super::attempts::Identity;
use super::branches::Trails;
use super::cast::{Cast, Stage};
use super::faults::{Fault, Kind};
use super::link::{Incoming, Link, unreadable};
use super::messages::{Crash, Directive, Request, State, Timers};
use super::outcome::{Outcome, Recorder};
use super::parts::Script;
use super::plan::{Plan, Scripted};
use super::players::{Player, Wait};
use super::points::Cancellation;
use super::{replays, waits};
use crate::simulated::World;

/// A role may become blocked without a frame, so a busy one is polled often. The end of a step has a frame, which ends the wait.
const ROLE_POLL_INTERVAL_MS: u64 = 1;
const STEP_POLL_INTERVAL_MS: u64 = 20;
/// How long a role may wait for something outside the session, unless the SDK has background tasks.
const TURN_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Run<'a> {
    plan: &'a Plan,
    link: &'a mut Link,
    /// The first run, whose outcomes the steps return instead of running again.
    baseline: Option<&'a Outcome>,
    world: World,
    outcome: Outcome,
    /// Until it has happened.
    crash: Option<Crash>,
    /// Until it has happened.
    cancellation: Option<Cancellation>,
    /// Like the option `replay`.
    replays: Option<bool>,
    /// The player whose crash the test's process has asked for.
    requested_crash: Option<usize>,
    interrupted: Option<Identity>,
    unsent: Vec<&'a Scripted>,
    /// The signals that may be sent a second time.
    spare_answers: Vec<&'a Scripted>,
    cancel_after_ms: Option<u64>,
    timers: Timers,
    waits_at_timeout: String,
}

impl<'a> Run<'a> {
    pub(super) fn start(
        plan: &'a Plan,
        link: &'a mut Link,
        crash: Option<Crash>,
        baseline: Option<&'a Outcome>,
    ) -> Result<Self, Fault> {
        let restless = baseline.map_or_default(|baseline| baseline.restless.clone());
        let (cast, seed) = baseline.map_or_default(|baseline| (baseline.cast.again(), baseline.seed.clone()));
        let outcome = Outcome { trails: Trails::new(plan), cast, seed, restless, ..Outcome::default() };
        // A test with crashes has chosen its replays itself.
        let has_crashes = crash.is_some() || plan.options.crash.is_some();
        Ok(Run {
            plan,
            link,
            baseline,
            world: plan.start()?,
            outcome,
            crash,
            cancellation: None,
            replays: if has_crashes { Some(false) } else { plan.options.replay },
            requested_crash: None,
            interrupted: None,
            unsent: plan.signals.iter().collect(),
            spare_answers: plan.signals.iter().filter(|signal| signal.role.is_none()).collect(),
            cancel_after_ms: plan.options.cancel_after_ms,
            timers: Timers::default(),
            waits_at_timeout: String::new(),
        })
    }

    /// For a run that repeats no other.
    pub(super) fn following(mut self, (script, seed): (Script, String)) -> Self {
        (self.outcome.cast, self.outcome.seed) = (Cast::new(script), seed);
        self
    }

    pub(super) fn cancelled_at(mut self, point: Cancellation, baseline: &Outcome) -> Self {
        self.outcome.seed = format!("{}/{}/{}/", baseline.seed, point.role, point.request);
        self.outcome.cast = baseline.cast.again();
        self.outcome.restless.clone_from(&baseline.restless);
        Run { cancellation: Some(point), replays: Some(false), ..self }
    }

    /// Runs the session to its end, or to a fault.
    pub(super) fn finish(mut self) -> (Outcome, Result<(), Fault>) {
        self.link.direct(&Directive::Begin);
        let ending = self.drive();
        self.link.direct(&Directive::End);
        self.outcome.choices = self.outcome.cast.choices(self.plan, &self.outcome.trails);
        if let Some(error) = self.outcome.transcript.error.as_mut().filter(|error| error.code == Kind::TimedOut) {
            error.message += &self.waits_at_timeout;
        }
        (self.outcome, ending)
    }

    fn drive(&mut self) -> Result<(), Fault> {
        self.settle()?;
        self.send_signals()?;
        let (mut polls, mut last_move) = (0, Instant::now());
        while !self.is_over() {
            if let Some(at) = self.requested_crash.take() {
                self.inject(at, &Crash::default(), Vec::new())?;
            }
            if self.take_turns()? || self.end_step() {
                (polls, last_move) = (0, Instant::now());
            } else if self.outcome.attempts.is_empty() {
                let has_moved =
                    self.poll_all(polls > 0)? || self.report_idle()? || self.play()? || self.skip_time(polls)?;
                polls = if has_moved { 0 } else { polls + 1 };
            } else if self.outlasts_steps(last_move.elapsed()) {
                self.skip_time(u32::MAX)?;
                last_move = Instant::now();
            } else {
                self.poll(&[], STEP_POLL_INTERVAL_MS)?;
            }
        }
        Ok(())
    }

    /// Whether time has to pass although steps run. Abandoned steps get real time, until the next deadline or for their grace.
    fn outlasts_steps(&self, waited: Duration) -> bool {
        let Some(grace) = self.outcome.attempts.grace() else { return false };
        let next_ms = self.next_ms().into_iter().chain(self.cancel_after_ms).min();
        next_ms.is_some_and(|next_ms| {
            waited >= grace.min(Duration::from_millis(next_ms.saturating_sub(self.outcome.elapsed_ms)))
        })
    }

    /// The time of the next timer or signal.
    fn next_ms(&self) -> Option<u64> {
        let timer_ms = self.world.next_deadline().map(|deadline| deadline.0.saturating_sub(self.plan.options.start_ms));
        self.unsent.iter().map(|signal| signal.after_ms).chain(timer_ms).min()
    }

    fn is_over(&self) -> bool {
        self.outcome.transcript.is_finished || self.outcome.is_inconclusive
    }

    fn player(&mut self, at: usize) -> &mut Player {
        &mut self.outcome.players.all[at]
    }

    /// Lets the cluster do everything that needs neither a frame nor time.
    fn settle(&mut self) -> Result<(), Fault> {
        let mut recorder = Recorder { plan: self.plan, link: self.link, outcome: &mut self.outcome, fault: None };
        self.world.settle(&mut recorder);
        recorder.fault.map_or(Ok(()), Err)
    }

    fn accept(&mut self, frame: Frame<FromWorker>) -> Result<(), Fault> {
        self.world.accept(frame);
        self.settle()
    }

    /// Collects the frames of all roles, and updates the states of these players.
    fn poll(&mut self, asked: &[usize], wait_ms: u64) -> Result<(), Fault> {
        let Outcome { players, attempts, .. } = &mut self.outcome;
        let instances: Vec<_> = asked.iter().map(|at| players.all[*at].instance.0).collect();
        self.link.direct(&Directive::Poll { instances: &instances, wait_ms });
        loop {
            match self.link.read()? {
                Incoming::Worker(frame) => match frame.header {
                    FromWorker::Complete { request, .. } => attempts.complete(request, frame),
                    // The real clock decides when a role sends these, so they would make runs differ.
                    FromWorker::Idle { .. }
                    | FromWorker::Stalled { .. }
                    | FromWorker::Log { .. }
                    | FromWorker::Checkpoint { local: true, .. } => {}
                    FromWorker::Abandon { ref key, attempt, grace_ms: Some(grace_ms), .. } => {
                        if let Some(at) = players.running(frame.instance) {
                            let identity = (players.all[at].name.clone(), format!("{key}/{attempt}"));
                            attempts.abandon(identity, Duration::from_millis(grace_ms));
                        }
                        players.queue_outgoing(frame);
                    }
                    FromWorker::Heartbeat { request, ref json } => {
                        attempts.note_heartbeat((frame.instance, request), json);
                        players.queue_outgoing(frame);
                    }
                    _ => players.queue_outgoing(frame),
                },
                Incoming::Request(Request::Polled { states, refusal, crash, timers }, _) => {
                    self.timers = timers;
                    for (at, state) in asked.iter().zip(states) {
                        players.all[*at].state = state;
                    }
                    self.requested_crash =
                        crash.and_then(|id| players.running(InstanceId(id))).or(self.requested_crash);
                    return refusal.map_or(Ok(()), |message| Err(Fault::new(Kind::UnmockedStep, message)));
                }
                Incoming::Request(..) => return Err(unreadable("a search has begun already")),
            }
        }
    }

    /// Returns whether a role has moved outside its turn.
    fn poll_all(&mut self, waits: bool) -> Result<bool, Fault> {
        let players = &self.outcome.players.all;
        let alive: Vec<_> = (0..players.len()).filter(|at| players[*at].state != State::Gone).collect();
        self.poll(&alive, if waits { ROLE_POLL_INTERVAL_MS } else { 0 })?;
        let players = &self.outcome.players.all;
        let needs_turn = self.plan.options.background.is_none() && players.iter().any(Player::is_busy);
        Ok(needs_turn || players.iter().any(Player::has_frames))
    }

    fn take_turns(&mut self) -> Result<bool, Fault> {
        let mut has_moved = false;
        for at in 0..self.outcome.players.all.len() {
            if self.player(at).has_frames() || (self.plan.options.background.is_none() && !self.yields(at)) {
                self.take_turn(at)?;
                has_moved = true;
            }
        }
        Ok(has_moved)
    }

    /// Whether the turn of a player without frames is over.
    fn yields(&self, at: usize) -> bool {
        let Outcome { players, attempts, restless, .. } = &self.outcome;
        let player = &players.all[at];
        !player.is_busy() || attempts.has(player.instance) || restless.contains(&player.family) || self.timers.is_quiet
    }

    fn take_turn(&mut self, at: usize) -> Result<(), Fault> {
        let background = self.plan.options.background;
        let (mut polls, mut last_frame) = (0, Instant::now());
        while !self.is_over() {
            if self.player(at).has_frames() {
                self.exchange(at)?;
                (polls, last_frame) = (0, Instant::now());
            } else if self.yields(at) {
                break;
            } else if background.map_or(last_frame.elapsed() < TURN_TIMEOUT, |limits| polls < limits.turn) {
                polls += 1;
                self.poll(&[at], ROLE_POLL_INTERVAL_MS)?;
            } else if background.is_some() {
                let family = self.player(at).family.clone();
                self.outcome.restless.insert(family);
            } else {
                let role = &self.player(at).name;
                let problem =
                    format!("role `{role}` waits for something outside the session; use `ctx.sleep` or a step");
                return Err(Fault::new(Kind::Deadlock, problem));
            }
        }
        Ok(())
    }

    /// Passes the waiting frames in both directions, up to the crash.
    fn exchange(&mut self, at: usize) -> Result<(), Fault> {
        while !self.is_doomed(at)
            && let Some(frame) = self.player(at).inbox.pop_front()
        {
            self.deliver(at, frame);
        }
        self.poll(&[at], 0)?;
        if self.may_replay(at) && replays::begin(self.player(at)) {
            return self.replace(at, &Crash::default(), Vec::new());
        }
        // The cluster sees the frames only after the crash has struck, so that its answers cannot begin a new instance before.
        let mut frames = Vec::new();
        while !self.is_doomed(at)
            && !self.is_cancelled_at(at)
            && let Some(mut frame) = self.player(at).outbox.pop_front()
        {
            let player = &mut self.outcome.players.all[at];
            self.plan.check_names(&player.name, &player.spec, &frame.header)?;
            player.note_sent(&frame.header, self.plan.options.counts_notices);
            if !player.rules.settles_calls {
                frame.header.forbid_running_ahead();
            }
            if matches!(frame.header, FromWorker::Checkpoint { .. }) {
                self.link.direct(&Directive::Save { instance: frame.instance.0 });
            }
            frames.push(frame);
        }
        let is_doomed = self.is_doomed(at);
        if let Some(crash) = self.crash.take_if(|_| is_doomed) {
            self.inject(at, &crash, frames)
        } else if self.is_cancelled_at(at) {
            self.cancel(at, frames)
        } else {
            frames.into_iter().try_for_each(|frame| self.accept(frame))
        }
    }

    fn may_replay(&self, at: usize) -> bool {
        let Outcome { players, attempts, .. } = &self.outcome;
        let player = &players.all[at];
        self.replays.unwrap_or(player.rules.settles_calls) && !attempts.has(player.instance) && !players.may_roll_back()
    }

    fn is_cancelled_at(&self, at: usize) -> bool {
        let player = &self.outcome.players.all[at];
        self.cancellation
            .as_ref()
            .is_some_and(|point| point.role == player.name && player.requests.len() >= point.request)
    }

    /// Cancels the session as soon as the cluster has the player's latest request, which ends `frames`.
    fn cancel(&mut self, at: usize, frames: Vec<Frame<FromWorker>>) -> Result<(), Fault> {
        (self.cancellation, self.cancel_after_ms) = (None, None);
        let Player { name, requests, .. } = &self.outcome.players.all[at];
        let wait = requests.last().map_or("", String::as_str);
        let point = format!("role `{name}` waits for {wait} (its request {})", requests.len());
        // A scripted signal would end the wait before the stop has reached it.
        self.world.hold_answers(true);
        frames.into_iter().try_for_each(|frame| self.accept(frame))?;
        // The cluster refuses if the session is ending already.
        self.outcome.cancelled_while =
            self.world.cancel("the test has cancelled it".to_owned()).is_ok().then_some(point);
        self.settle()
    }

    fn deliver(&mut self, at: usize, mut frame: Frame<ToWorker>) {
        self.player(at).note_received(&frame.header);
        match &mut frame.header {
            ToWorker::Start { seed, generation, .. } => {
                seed.insert_str(0, &self.outcome.seed);
                // A child's generation is a position in the log, which a crash moves.
                *generation = 1;
            }
            ToWorker::Abort { .. } => self.outcome.attempts.forget(frame.instance),
            ToWorker::Run { request, .. } if !self.begin_step(at, frame.instance, *request) => return,
            _ => {}
        }
        self.link.send(&frame);
        if matches!(frame.header, ToWorker::Start { .. }) {
            // Roles save at every opportunity, so that crashes exercise their restoring.
            self.link.direct(&Directive::Save { instance: frame.instance.0 });
        }
    }

    /// Returns whether the role has to run the attempt.
    fn begin_step(&mut self, at: usize, instance: InstanceId, request: u64) -> bool {
        let player = &self.outcome.players.all[at];
        let key = if let Some(Wait::Step { key, .. }) = player.waits.get(&request) { key.as_str() } else { "" };
        let identity = (player.name.clone(), key.to_owned());
        if let Some(crash) = &mut self.crash
            && crash.role == player.name
            && crash.step.as_deref() == Some(key)
        {
            crash.step = None;
            self.interrupted = Some(identity);
            return false;
        }
        let earlier = self.baseline.filter(|baseline| !baseline.players.may_roll_back());
        let reuses = self.interrupted.as_ref() != Some(&identity);
        // The retry of an attempt that does not run again still needs its progress.
        if let Some(json) = earlier.filter(|_| reuses).and_then(|run| run.attempts.heartbeats.get(&identity)) {
            let header = FromWorker::Heartbeat { request, json: json.clone() };
            self.outcome.players.queue_outgoing(Frame { instance, header, body: Bytes::new() });
        }
        self.outcome.attempts.begin(identity, (instance, request), earlier.map(|run| &run.attempts), reuses)
    }

    fn end_step(&mut self) -> bool {
        let Some(frame) = self.outcome.attempts.release() else { return false };
        // A lookup that failed leaves its error, and may be retried.
        let is_unknown =
            matches!(frame.header, FromWorker::Complete { outcome: Verdict::Unknown, .. }) && frame.body.is_empty();
        self.outcome.is_inconclusive =
            is_unknown && self.baseline.is_some() && self.outcome.has_crashed && !self.plan.options.strict;
        self.outcome.players.queue_outgoing(frame);
        true
    }

    fn is_doomed(&self, at: usize) -> bool {
        let player = &self.outcome.players.all[at];
        let is_due =
            |crash: &Crash| crash.role == player.name && crash.step.is_none() && player.events.len() >= crash.event;
        player.has_started && self.crash.as_ref().is_some_and(is_due)
    }

    /// Crashes a player, whose `last_frames` still reach the cluster.
    fn inject(&mut self, at: usize, crash: &Crash, mut last_frames: Vec<Frame<FromWorker>>) -> Result<(), Fault> {
        if crash.spares_steps {
            last_frames.extend(self.finish_steps(at)?);
        }
        self.outcome.has_crashed = true;
        self.replace(at, crash, last_frames)
    }

    /// Drops the instances of a crash, and has the cluster start new ones.
    fn replace(&mut self, at: usize, crash: &Crash, last_frames: Vec<Frame<FromWorker>>) -> Result<(), Fault> {
        let others = crash.others.iter().filter_map(|name| self.outcome.players.named(name));
        let victims: Vec<_> = std::iter::once(at).chain(others).collect();
        let instances: Vec<_> = victims.into_iter().map(|at| self.outcome.players.crash(at)).collect();
        for instance in &instances {
            self.outcome.attempts.forget(*instance);
            self.link.direct(&Directive::Crash { instance: instance.0 });
        }
        last_frames.into_iter().try_for_each(|frame| self.accept(frame))?;
        for instance in instances {
            if crash.is_failure {
                self.world.kill(instance);
            } else {
                self.world.restart(instance);
            }
            self.settle()?;
        }
        Ok(())
    }

    /// Runs the steps that the cluster has allowed, and returns their `complete` frames.
    fn finish_steps(&mut self, at: usize) -> Result<Vec<Frame<FromWorker>>, Fault> {
        for frame in std::mem::take(&mut self.player(at).inbox) {
            if matches!(frame.header, ToWorker::Run { .. }) {
                self.deliver(at, frame);
            }
        }
        let mut frames = Vec::new();
        while self.requested_crash.take().is_none() && !self.outcome.attempts.is_empty() {
            match self.outcome.attempts.release() {
                Some(frame) => frames.push(frame),
                None => self.poll(&[], STEP_POLL_INTERVAL_MS)?,
            }
        }
        Ok(frames)
    }

    /// The cluster then finds the roles that wait in vain.
    fn report_idle(&mut self) -> Result<bool, Fault> {
        let mut frames = Vec::new();
        for player in &mut self.outcome.players.all {
            if player.state == State::Blocked && !std::mem::replace(&mut player.has_reported_idle, true) {
                let header = FromWorker::Idle { seen: player.seen };
                frames.push(Frame { instance: player.instance, header, body: Bytes::new() });
            }
        }
        let has_reported = !frames.is_empty();
        frames.into_iter().try_for_each(|frame| self.accept(frame))?;
        Ok(has_reported)
    }

    /// Returns whether a played role has moved.
    fn play(&mut self) -> Result<bool, Fault> {
        let Outcome { cast, trails, .. } = &mut self.outcome;
        let mut stage =
            Stage { plan: self.plan, link: self.link, world: &mut self.world, trails, unsent: &self.unsent };
        let has_moved = cast.act(&mut stage)?;
        if has_moved {
            self.settle()?;
        }
        Ok(has_moved)
    }

    /// Skips to the next timer, signal or cancellation. Returns false if real work has to finish first.
    fn skip_time(&mut self, polls: u32) -> Result<bool, Fault> {
        let options = &self.plan.options;
        if self.world.hold_answers(false) {
            self.settle()?;
            return Ok(true);
        }
        // Steps take real time, and so do the timers that run beside them.
        let timers = if self.outcome.attempts.is_empty() { self.timers } else { Timers::default() };
        let next_ms = self.next_ms().into_iter().chain(timers.timeout_ms).min();
        let is_stuck = next_ms.or(self.cancel_after_ms).is_none();
        let limit = options.background.map_or(0, |limits| if is_stuck { limits.deadlock } else { limits.skip });
        if polls < limit && !timers.is_quiet && self.outcome.players.all.iter().any(Player::is_busy) {
            return Ok(false);
        }
        let next_ms = next_ms.into_iter().chain(timers.sleep_ms.filter(|_| !is_stuck)).min();
        if let Some(cancel_ms) =
            self.cancel_after_ms.take_if(|cancel_ms| next_ms.is_none_or(|next_ms| *cancel_ms < next_ms))
        {
            self.advance(cancel_ms)?;
            self.world.cancel(format!("{} has passed", options.terms.cancel_after))?;
        } else if let Some(next_ms) = next_ms {
            self.advance(next_ms)?;
            self.send_signals()?;
        } else if let Some(answer) = self.spare_answer() {
            answer.send(&mut self.world)?;
        } else {
            return Err(Fault::new(Kind::Deadlock, format!("no role can continue:{}", self.describe_waits())));
        }
        self.settle()?;
        Ok(true)
    }

    /// A signal to repeat, because the test's own crash may have withdrawn its question or callback.
    fn spare_answer(&mut self) -> Option<&'a Scripted> {
        let players = &self.outcome.players;
        let is_asked = |answer: &&Scripted| {
            let mut waits = players.all.iter().flat_map(|player| player.waits.values());
            waits.any(|wait| matches!(wait, Wait::Signal { name, is_question: true } if *name == answer.name))
        };
        let at = self.spare_answers.iter().rposition(is_asked)?;
        (self.outcome.has_crashed && players.may_roll_back()).then(|| self.spare_answers.remove(at))
    }

    fn advance(&mut self, to_ms: u64) -> Result<(), Fault> {
        if self
            .plan
            .target
            .timeout_ms
            .is_some_and(|timeout_ms| self.outcome.elapsed_ms < timeout_ms && timeout_ms <= to_ms)
        {
            self.waits_at_timeout = self.describe_waits();
        }
        self.outcome.elapsed_ms = self.outcome.elapsed_ms.max(to_ms);
        if self.plan.options.background.is_some() {
            self.link.direct(&Directive::Advanced { elapsed_ms: self.outcome.elapsed_ms });
            self.timers = Timers::default();
        }
        self.world.advance(EntryTime(self.plan.options.start_ms.saturating_add(to_ms)));
        self.settle()
    }

    fn send_signals(&mut self) -> Result<(), Fault> {
        let elapsed_ms = self.outcome.elapsed_ms;
        let due: Vec<_> = self.unsent.extract_if(.., |signal| signal.after_ms <= elapsed_ms).collect();
        for signal in due {
            if !self.is_over() {
                signal.send(&mut self.world)?;
                self.settle()?;
            }
        }
        Ok(())
    }

    fn describe_waits(&self) -> String {
        let waits = waits::describe(self.plan, &self.world, &self.outcome.players, &self.unsent);
        self.outcome.cast.silenced.iter().fold(waits, |text, line| format!("{text}\n  {line}"))
    }
}
