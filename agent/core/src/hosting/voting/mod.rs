//! Runs several copies of a role (`replicas`) on the same inputs, and presents them to the session as one instance that does what their
//! majority does. A copy that crashes or disagrees is restarted.
//!
//! Invariants
//! * the session receives a frame only after a majority has sent it, except for `log` and the frames of a running step;
//! * a copy receives a frame only after it has sent everything that the majority sent before that frame;
//! * a step runs in at most one copy at a time, and that copy agreed with the majority when the step began.

mod replica;
mod seat;
mod steps;
mod transcript;
mod vote;

use bytes::Bytes;
use rekindle_model::ids::EntryTime;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::{FromWorker, Restart, RestartKind, ToWorker, credit_cost};

use self::replica::Replica;
use self::seat::{Seat, State};
use self::steps::Steps;
use self::transcript::Transcript;
use self::vote::{Ballot, Vote, request_number, requests_of};
use crate::supervisor::Failure;

/// A majority that has returned waits this long for the other copies, so that a disagreement in a short session is reported too.
const STRAGGLER_TIMEOUT_MS: u64 = 250;
/// A copy that is this far behind the last agreed checkpoint restarts from it.
const MAX_LAG_BYTES: usize = 32 << 20;

/// An action that the voter requests from the engine. Copies are numbered from 0.
#[derive(Debug)]
pub(crate) enum Action {
    /// Create an instance; frames for it follow.
    Launch(usize),
    Write(usize, ToWorker, Bytes),
    Abort(usize),
    /// Pass this frame to the session.
    Accept(FromWorker, Bytes),
    /// The copy differs from the majority in this way, and restarts.
    Disagreed(usize, String),
    /// No majority is possible. Holds a description of each copy's vote.
    Split(Vec<String>),
    /// No copy is left, and none will start.
    Gone(Option<Failure>),
}

#[derive(Debug)]
pub(crate) struct Voter {
    seats: Vec<Seat>,
    start: Option<(ToWorker, Bytes)>,
    transcript: Transcript,
    steps: Steps,
    stage: Stage,
    /// The number of frames that the session has written; and that number and the transcript's end when `idle` was last reported.
    written: u64,
    reported_idle: Option<(u64, u64)>,
    /// Credit that steps have spent and the session has not returned.
    streamed: u64,
    stragglers_until: Option<EntryTime>,
    actions: Vec<Action>,
}

#[derive(Debug)]
enum Stage {
    Voting,
    /// There is no majority, so voting has stopped and the session is pausing. Its granted steps still run.
    Split,
    Returned,
    /// The copies are being aborted.
    Ending(Option<Failure>),
}

impl Voter {
    pub(crate) fn new(replicas: usize) -> Self {
        Voter {
            seats: std::iter::repeat_with(Seat::default).take(replicas).collect(),
            start: None,
            transcript: Transcript::default(),
            steps: Steps::default(),
            stage: Stage::Voting,
            written: 0,
            reported_idle: None,
            streamed: 0,
            stragglers_until: None,
            actions: Vec::new(),
        }
    }

    fn majority(&self) -> usize {
        self.seats.len() / 2 + 1
    }

    /// Handles a frame from the session.
    pub(crate) fn write(&mut self, header: ToWorker, body: Bytes) {
        self.written += 1;
        match header {
            ToWorker::Restore { .. } => self.transcript.base.restore = Some((header, body)),
            ToWorker::Adopt { .. } => self.transcript.base.adopted.push((header, body)),
            ToWorker::Start { .. } => self.start = Some((header, body)),
            ToWorker::Run { .. } => self.steps.grant(header),
            ToWorker::Credit { bytes } => self.return_credit(bytes),
            ToWorker::Abort { .. } => {
                self.steps.clear();
                self.end(None);
            }
            ToWorker::Result { request, .. } => match self.steps.conclude(request) {
                Some(error) => self.end(Some(Failure::of(error))),
                None => self.transcript.add_input(header, body),
            },
            ToWorker::Cancel { .. } => {
                self.steps.clear();
                self.transcript.add_input(header, body);
            }
            header => self.transcript.add_input(header, body),
        }
    }

    fn return_credit(&mut self, bytes: u64) {
        let streamed = self.streamed.min(bytes);
        self.streamed -= streamed;
        for replica in self.seats.iter_mut().filter_map(Seat::replica_mut).filter(|replica| replica.streamed > 0) {
            let bytes = std::mem::take(&mut replica.streamed);
            replica.write(ToWorker::Credit { bytes }, Bytes::new());
        }
        self.transcript.add_input(ToWorker::Credit { bytes: bytes - streamed }, Bytes::new());
    }

    /// Handles a frame from a copy, other than `aborted`.
    pub(crate) fn accept(&mut self, seat: usize, mut header: FromWorker, body: Bytes) {
        let is_voting = self.seats[seat].voter().is_some();
        let Some(replica) = self.seats[seat].replica_mut() else { return };
        if self.steps.accept(seat, &mut header) {
            let cost = credit_cost(&header, &body);
            replica.streamed += cost;
            self.streamed += cost;
            if cost > 0 {
                self.transcript.release();
            }
            return self.actions.push(Action::Accept(header, body));
        }
        // A copy that restarts from a later checkpoint could not tell where the fork's own UUIDs begin.
        if let (FromWorker::Drawn(drawn), Some((ToWorker::Start { ledger: Some(ledger), .. }, _))) =
            (&header, &mut self.start)
            && let Some(fork) = ledger.fork.as_ref().filter(|_| drawn.forked && is_voting)
            && ledger.uuids.borrowed.take().is_some()
        {
            ledger.uuids.renewals.push((drawn.number, fork.execution.clone()));
        }
        match header {
            FromWorker::Undone { .. } => self.actions.push(Action::Accept(header, body)),
            FromWorker::Memo { .. } | FromWorker::Drawn(_) if is_voting => {
                self.actions.push(Action::Accept(header, body));
            }
            FromWorker::Log { .. } if self.steps.runs_in(seat) => self.actions.push(Action::Accept(header, body)),
            FromWorker::Complete { .. } | FromWorker::Heartbeat { .. } | FromWorker::Stream { step: Some(_), .. } => {}
            _ if !is_voting => {}
            header => replica.accept(header, body),
        }
    }

    /// Records that the copy's process had already loaded the app when the copy was launched.
    pub(crate) fn mark_loaded(&mut self, seat: usize) {
        if let Some(replica) = self.seats[seat].voter_mut() {
            replica.is_loaded = true;
        }
    }

    /// The copy leaves its process at the next agreed checkpoint.
    pub(crate) fn relocate(&mut self, seat: usize, restart: Restart) {
        if let Some(replica) = self.seats[seat].voter_mut() {
            replica.is_moving = true;
            self.seats[seat].restart = Some(restart);
        }
    }

    /// Handles a copy that has confirmed `abort`, or whose process has died. Returns the cause of a crash that the other copies mask.
    pub(crate) fn lose(&mut self, seat: usize, failure: Option<Failure>, now: EntryTime) -> Option<String> {
        let was_aborted = matches!(std::mem::take(&mut self.seats[seat].state), State::Aborting);
        let can_continue = self.steps.interrupt(seat);
        let Some(Failure::Process { cause, .. }) = &failure else { return None };
        if was_aborted || !matches!(self.stage, Stage::Voting | Stage::Split) {
            return None;
        }
        let seat = &mut self.seats[seat];
        seat.crashed_at = Some(self.transcript.end());
        seat.restart = Some(Restart::new(RestartKind::Crash, &format!("the worker {cause}")));
        seat.back_off(now);
        // Code that crashes every copy has to use up the restart budget.
        if can_continue && self.seats.iter().filter(|it| it.crashed_at.is_some()).count() < self.majority() {
            return Some(cause.clone());
        }
        self.end(failure);
        None
    }

    fn end(&mut self, failure: Option<Failure>) {
        if !matches!(self.stage, Stage::Ending(_)) {
            self.stage = Stage::Ending(failure);
            self.seats.iter_mut().for_each(|seat| seat.leave(None));
        }
    }

    /// Does everything that can be done now. Returns the actions, and when to call it again if nothing else happens.
    pub(crate) fn advance(&mut self, now: EntryTime) -> (Vec<Action>, Option<EntryTime>) {
        self.launch(now);
        self.follow(now);
        while matches!(self.stage, Stage::Voting) && self.count(now) {
            self.follow(now);
        }
        self.dispatch();
        self.report_idle();
        for (at, seat) in self.seats.iter_mut().enumerate() {
            let frames = seat.replica_mut().map_or_default(|replica| std::mem::take(&mut replica.outbox));
            self.actions.extend(frames.into_iter().map(|(header, body)| Action::Write(at, header, body)));
            if matches!(seat.state, State::Leaving(_)) && !self.steps.runs_in(at) {
                seat.state = State::Aborting;
                self.actions.push(Action::Abort(at));
            }
        }
        self.transcript
            .trim(self.seats.iter().filter_map(Seat::voter).map(|it| it.confirmed).min().unwrap_or(u64::MAX));
        let absent = || self.seats.iter().filter(|seat| matches!(seat.state, State::Absent));
        let deadline = match &mut self.stage {
            Stage::Voting | Stage::Split => absent().map(|seat| seat.next_start).chain(self.stragglers_until).min(),
            Stage::Ending(failure) if absent().count() == self.seats.len() => {
                self.actions.push(Action::Gone(failure.take()));
                None
            }
            Stage::Ending(_) | Stage::Returned => None,
        };
        (std::mem::take(&mut self.actions), deadline)
    }

    fn launch(&mut self, now: EntryTime) {
        let Some(start) = self.start.as_ref().filter(|_| matches!(self.stage, Stage::Voting | Stage::Split)) else {
            return;
        };
        for (at, seat) in self.seats.iter_mut().enumerate() {
            if matches!(seat.state, State::Absent) && seat.next_start <= now {
                let mut start = start.clone();
                if let ToWorker::Start { replica, recovery, .. } = &mut start.0 {
                    *replica = Some(at);
                    if let Some(restart) = seat.restart.take() {
                        *recovery = Some(Box::new(Restart { replay: self.transcript.events_since_base(), ..restart }));
                    }
                }
                seat.state = State::Voting(Box::new(Replica::new(&self.transcript.base, start)));
                self.actions.push(Action::Launch(at));
            }
        }
    }

    /// Advances each copy through the transcript, and restarts those that disagree or have fallen far behind.
    fn follow(&mut self, now: EntryTime) {
        let end = self.transcript.end();
        for (at, seat) in self.seats.iter_mut().enumerate() {
            let Some(replica) = seat.voter_mut() else { continue };
            let followed = replica.follow(&self.transcript);
            let (position, confirmed, is_waiting) = (replica.position, replica.confirmed, replica.is_waiting());
            if let Err(difference) = followed {
                seat.leave(Some(Restart::new(RestartKind::Disagreement, &difference)));
                seat.disagreements += 1;
                seat.back_off(now);
                self.actions.push(Action::Disagreed(at, difference));
            } else if self.transcript.lag_bytes(confirmed) > MAX_LAG_BYTES {
                seat.leave(Some(Restart::new(RestartKind::Disagreement, "it fell far behind the other copies")));
            } else if (is_waiting && position == end) || seat.crashed_at.is_some_and(|at| confirmed > at) {
                seat.crashed_at = None;
            }
        }
    }

    /// The copies that have caught up with the end of the transcript.
    fn current(&self) -> impl Iterator<Item = (usize, &Replica)> {
        let end = self.transcript.end();
        let voters = self.seats.iter().enumerate().filter_map(|(at, seat)| Some((at, seat.voter()?)));
        voters.filter(move |(_, replica)| replica.position == end)
    }

    /// Counts the votes for the next frame. Returns whether that changed anything.
    fn count(&mut self, now: EntryTime) -> bool {
        let stragglers_until = self.stragglers_until.take().unwrap_or(EntryTime(now.0 + STRAGGLER_TIMEOUT_MS));
        let votes: Vec<(usize, &Vote)> = self.current().filter_map(|(at, it)| Some((at, it.vote()?))).collect();
        let support = |vote: &Vote| votes.iter().filter(|(_, other)| other.agrees_with(vote)).count();
        let Some(&(speaker, leading)) = votes.iter().max_by_key(|(_, vote)| support(vote)) else { return false };
        let (support, waiting) = (support(leading), self.current().filter(|(_, it)| it.is_waiting()).count());
        if support >= self.majority() || Mutant::MinorityDelivered.is_injected() {
            let expected = self.seats.iter().filter_map(Seat::voter).filter(|replica| replica.is_loaded).count();
            if matches!(leading.header, FromWorker::Done { .. }) && votes.len() < expected && now < stragglers_until {
                self.stragglers_until = Some(stragglers_until);
                return false;
            }
            self.agree(speaker);
            return true;
        }
        let checkpoints = votes.iter().filter(|(_, vote)| vote.is_checkpoint()).count();
        let undecided = self.seats.len() - votes.len() - waiting;
        let is_split = support.max(waiting) + undecided < self.majority();
        let is_mistimed = checkpoints > 0 && checkpoints < votes.len() + waiting;
        if is_mistimed {
            let end = self.transcript.end();
            for replica in self.seats.iter_mut().filter_map(Seat::voter_mut).filter(|it| it.position == end) {
                replica.ballots.pop_front_if(|ballot| ballot.vote.is_checkpoint());
            }
            self.transcript.repeat_checkpoint_request();
        } else if is_split {
            let describe = |seat: &Seat| match seat.voter().filter(|it| it.position == self.transcript.end()) {
                Some(replica) => replica.vote().map_or_else(|| "sent nothing".to_owned(), Vote::describe),
                None => "has not caught up".to_owned(),
            };
            self.actions.push(Action::Split(self.seats.iter().map(describe).collect()));
            self.stage = Stage::Split;
        }
        is_mistimed
    }

    /// Accepts this copy's next frame as the majority's, and passes it to the session.
    fn agree(&mut self, speaker: usize) {
        let Some(ballot) = self.seats[speaker].voter_mut().and_then(|replica| replica.ballots.front_mut()) else {
            return;
        };
        let Ballot { vote, body, logs, .. } = ballot;
        let (mut header, body, position) = (vote.header.clone(), body.clone(), self.transcript.end());
        // The lines of a copy that runs a step are passed on as they arrive.
        let logs = std::mem::take(logs).into_iter().filter(|_| !self.steps.any_runs());
        self.actions.extend(logs.map(|log| Action::Accept(log, Bytes::new())));
        self.transcript.add_agreed(vote.clone(), credit_cost(&header, &body));
        for (index, request) in (0..).zip(requests_of(&mut header)) {
            if let Some(request) = request {
                *request = request_number(position, index);
            }
        }
        match &header {
            FromWorker::Failed { error, traceback, .. } => {
                return self.end(Some(Failure::of_frame(error.clone(), traceback.clone(), &body)));
            }
            FromWorker::Done { compensations: false, .. } => self.stage = Stage::Returned,
            FromWorker::Step { request, begin, compensates, call, .. } => {
                let is_idempotent = call.as_ref().map_or(!*begin, |call| call.idempotent);
                self.steps.request(*request, (*begin, is_idempotent), compensates.is_some());
            }
            FromWorker::Checkpoint { content_type, .. } => {
                let restore = ToWorker::Restore { content_type: content_type.clone().unwrap_or_default() };
                if self.transcript.rebase((restore, body.clone())) {
                    for seat in self.seats.iter_mut().filter(|seat| seat.voter().is_some_and(|it| it.is_moving)) {
                        let restart = seat.restart.take();
                        seat.leave(restart);
                    }
                }
            }
            _ => {}
        }
        self.actions.push(Action::Accept(header, body));
    }

    /// Dispatches the granted steps. A step's result is not voted on, so the copy with the fewest disagreements runs it.
    fn dispatch(&mut self) {
        let best = self.current().map(|(at, _)| at).min_by_key(|at| self.seats[*at].disagreements);
        if let Some(at) = best
            && let Some(replica) = self.seats[at].voter_mut()
        {
            self.steps.dispatch(at, replica);
        }
    }

    fn report_idle(&mut self) {
        let moment = Some((self.written, self.transcript.end()));
        if self.reported_idle != moment && self.current().filter(|(_, it)| it.is_waiting()).count() >= self.majority() {
            self.reported_idle = moment;
            self.actions.push(Action::Accept(FromWorker::Idle { seen: self.written }, Bytes::new()));
        }
    }
}
