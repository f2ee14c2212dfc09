//! Reconnects a role that has kept running on another agent to its session, after the session's own agent was replaced.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use rekindle_model::journal::Verdict;
use rekindle_model::values::blobs::Reference;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::{FromWorker, ToWorker, credit_cost};

use super::{Ledger, Line, answered_request, checksum};
use crate::interactions::Expected;

/// Replays an inherited instance's transcript to the session, and afterwards only adjusts frame counts and credit.
#[derive(Debug)]
pub(crate) struct Survivor {
    /// The answers that the session has yet to repeat, each followed by the instance's next frames. It is empty or begins with an answer.
    script: VecDeque<(Line, Bytes)>,
    /// The steps that the instance has run or is running, by their requests.
    steps: BTreeMap<u64, EarlierStep>,
    /// The frame count and credit from the worker's point of view.
    ledger: Ledger,
    /// The number of frames that the session has sent to the instance.
    written: u64,
    /// The session knows that the instance is idle.
    is_idle_reported: bool,
    has_returned: bool,
    /// The session will not continue with this instance, and only waits for its steps.
    is_dropped: bool,
    pub(crate) to_session: Vec<(FromWorker, Bytes)>,
    pub(crate) to_worker: Vec<(ToWorker, Bytes)>,
}

#[derive(Debug, Default)]
struct EarlierStep {
    /// Whether the session has permitted the step to run.
    is_granted: bool,
    /// The step's stream items and outcome, held back until the session permits the step.
    held: Vec<(FromWorker, Bytes)>,
}

impl Survivor {
    /// `lines` begin at the role's durable checkpoint. Returns `None` if they have a gap.
    pub(crate) fn new(ledger: Ledger, lines: impl Iterator<Item = (Line, Bytes)>) -> Option<Self> {
        let mut survivor = Survivor {
            script: VecDeque::new(),
            steps: BTreeMap::new(),
            ledger,
            written: 0,
            is_idle_reported: false,
            has_returned: false,
            is_dropped: false,
            to_session: Vec::new(),
            to_worker: Vec::new(),
        };
        let mut timers = BTreeSet::new();
        for (line, body) in lines {
            match line {
                Line::Gap => return None,
                Line::Run(request) => _ = survivor.steps.insert(request, EarlierStep::default()),
                // Skip an answer to a request from before the last checkpoint, at which the role stopped waiting for it.
                Line::Answer(
                    ToWorker::Fired { request, .. }
                    | ToWorker::Child { request, .. }
                    | ToWorker::Signal { request, .. },
                    _,
                ) if !timers.contains(&request) => {}
                Line::Answer(..) => survivor.script.push_back((line, body)),
                Line::Output(header) => {
                    match header {
                        FromWorker::Sleep { request, .. } | FromWorker::Listen { request, .. } => {
                            timers.insert(request);
                        }
                        FromWorker::Call { started, request, .. } => timers.extend(started.into_iter().chain(request)),
                        FromWorker::Checkpoint { local: false, .. } => timers.clear(),
                        _ => {}
                    }
                    survivor.queue(header, body);
                }
            }
        }
        // The session counts credit from the checkpoint on, so return all credit that the worker has used so far.
        survivor.return_credit(ledger.spent);
        Some(survivor)
    }

    /// Handles a frame from the worker.
    pub(crate) fn accept(&mut self, header: FromWorker, body: Bytes) {
        self.ledger.spent += credit_cost(&header, &body);
        self.ledger.is_idle = matches!(header, FromWorker::Idle { seen } if seen == self.ledger.written);
        if !matches!(header, FromWorker::Idle { .. }) {
            self.queue(header, body);
        }
    }

    fn queue(&mut self, header: FromWorker, body: Bytes) {
        self.has_returned |= matches!(header, FromWorker::Done { compensations: false, .. });
        let step = match header {
            FromWorker::Complete { request, .. } | FromWorker::Stream { step: Some(request), .. } => Some(request),
            _ => None,
        };
        match step.and_then(|request| self.steps.get_mut(&request)) {
            Some(step) => step.held.push((header, body)),
            None if header.is_undo_notice() => self.emit(header, body),
            None if self.is_dropped && step.is_none() => {}
            None if self.script.is_empty() => self.emit(header, body),
            None => self.script.push_back((Line::Output(header), body)),
        }
    }

    fn emit(&mut self, header: FromWorker, body: Bytes) {
        self.is_idle_reported = false;
        self.to_session.push((header, body));
    }

    /// Handles a frame from the session.
    pub(crate) fn write(&mut self, header: ToWorker, body: Bytes) {
        (self.written, self.is_idle_reported) = (self.written + 1, false);
        match header {
            ToWorker::Credit { bytes } => self.return_credit(bytes),
            ToWorker::Run { request, .. } => match self.steps.get_mut(&request) {
                Some(step) => step.is_granted = true,
                None => self.forward(header, body),
            },
            _ if self.is_dropped => {}
            ToWorker::Due { .. } => self.forward(header, body),
            ToWorker::Result { request, outcome, .. } if self.script.is_empty() => {
                // A failure that was not yet durable may have deleted this outcome, so that the instance ran the step again.
                let is_own = |(it, _): &(FromWorker, _)| matches!(it, FromWorker::Complete { outcome: own, .. } if (*own == Verdict::Ok) == (outcome == Verdict::Ok));
                match self.steps.remove(&request) {
                    Some(step) if !step.is_granted && !step.held.iter().any(is_own) => self.drop_transcript(),
                    _ => self.forward(header, body),
                }
            }
            _ if self.script.is_empty() => self.forward(header, body),
            _ => self.repeat(header, &body),
        }
    }

    fn repeat(&mut self, mut header: ToWorker, body: &Bytes) {
        let Some((Line::Answer(mut earlier, sum), _)) = self.script.pop_front() else { return };
        // A value has a reference only once it is durable, and the other answers have a number that identifies their body.
        let has_same_body = match &header {
            ToWorker::Message { content_type, .. } => {
                Reference::parse(content_type, body).is_some() || checksum(body) == sum
            }
            _ => true,
        };
        header.content_type_mut().into_iter().chain(earlier.content_type_mut()).for_each(String::clear);
        if (header != earlier || !has_same_body) && !Mutant::SurvivorKeepsOrphan.is_injected() {
            return self.drop_transcript();
        }
        if let ToWorker::Result { request, .. } = header {
            self.steps.remove(&request);
        }
        while let Some((Line::Output(header), body)) = self.script.pop_front_if(|it| matches!(it.0, Line::Output(_))) {
            self.emit(header, body);
        }
    }

    fn return_credit(&mut self, bytes: u64) {
        let bytes = bytes.min(self.ledger.spent);
        if bytes > 0 {
            self.ledger.spent -= bytes;
            self.forward(ToWorker::Credit { bytes }, Bytes::new());
        }
    }

    fn forward(&mut self, header: ToWorker, body: Bytes) {
        (self.ledger.written, self.ledger.is_idle) = (self.ledger.written + 1, false);
        self.to_worker.push((header, body));
    }

    /// Gives up on continuing with this instance. The outcomes of steps that the session has permitted are still passed on.
    pub(crate) fn drop_transcript(&mut self) {
        self.is_dropped = true;
        for (line, body) in std::mem::take(&mut self.script) {
            if let Line::Output(header @ FromWorker::Complete { request, .. }) = line
                && !self.steps.contains_key(&request)
            {
                self.emit(header, body);
            }
        }
    }

    /// Adds the frames that were waiting for the end of the transcript.
    pub(crate) fn settle(&mut self) {
        if !self.script.is_empty() {
            return;
        }
        let granted: Vec<_> = self.steps.extract_if(.., |_, step| step.is_granted).collect();
        for (header, body) in granted.into_iter().flat_map(|(_, step)| step.held) {
            self.emit(header, body);
        }
        if self.ledger.is_idle && !self.is_dropped && !std::mem::replace(&mut self.is_idle_reported, true) {
            self.to_session.push((FromWorker::Idle { seen: self.written }, Bytes::new()));
        }
    }

    pub(crate) fn expected(&self) -> Option<Expected> {
        match self.script.front()? {
            (Line::Answer(ToWorker::Message { from, more, .. }, _), _) => {
                Some(Expected::Message { from: from.clone(), more: *more })
            }
            (Line::Answer(header, _), _) => answered_request(header).map(Expected::Request),
            _ => None,
        }
    }

    pub(crate) fn is_dropped(&self) -> bool {
        self.is_dropped
    }

    /// Whether the instance has returned, and so no longer exists in its worker.
    pub(crate) fn has_returned(&self) -> bool {
        self.has_returned
    }
}
