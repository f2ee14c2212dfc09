//! Drives one running copy of a replicated role: passes it the inputs that all copies get, and checks the frames that it sends against
//! those on which the majority has agreed.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use rekindle_wire::frames::{FromWorker, ToWorker};

use super::transcript::{Base, Entry, Transcript};
use super::vote::{Ballot, Vote, answer_of, request_number};

/// Further `log` frames before the next vote are dropped.
const MAX_LOG_FRAMES: usize = 1_024;

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Replica {
    /// The next entry of the transcript.
    pub(super) position: u64,
    /// The copy has read the inputs before this entry. Later ones are retained, because their bodies may be in shared memory.
    pub(super) confirmed: u64,
    /// The checkpoint that the copy restores, retained because it too may be in shared memory.
    restored: Bytes,
    pub(super) ballots: VecDeque<Ballot>,
    /// Maps the session's numbers of pending requests to the copy's own.
    pub(super) requests: BTreeMap<u64, u64>,
    /// Frames that wait to be sent to the copy.
    pub(super) outbox: Vec<(ToWorker, Bytes)>,
    /// Whether its process has loaded the app.
    pub(super) is_loaded: bool,
    /// Whether it leaves its process at the next agreed checkpoint.
    pub(super) is_moving: bool,
    /// Credit that its steps have spent, and the other copies have not.
    pub(super) streamed: u64,
    logs: Vec<FromWorker>,
    written: u64,
    is_idle: bool,
    awaits_cancelled: bool,
    /// The extra credit that this copy has because it started at a checkpoint, by which time the other copies had spent some.
    surplus: u64,
}

impl Replica {
    pub(super) fn new(base: &Base, (mut start, input): (ToWorker, Bytes)) -> Self {
        let mut replica =
            Replica { position: base.position, confirmed: base.position, surplus: base.spent, ..Replica::default() };
        if let Some((header, state)) = base.restore.clone() {
            replica.restored = state.clone();
            replica.write(header, state);
        }
        for (header, outcome) in base.adopted.iter().cloned() {
            replica.write(header, outcome);
        }
        if let ToWorker::Start { now, ledger, .. } = &mut start {
            *now = base.now.max(*now);
            if let Some(matching) = ledger.as_mut().and_then(|it| it.matching.as_mut()) {
                matching.recorded.take_if(|_| base.position > 0);
            }
        }
        replica.write(start, input);
        replica
    }

    pub(super) fn write(&mut self, header: ToWorker, body: Bytes) {
        self.written += 1;
        self.is_idle = false;
        self.outbox.push((header, body));
    }

    pub(super) fn accept(&mut self, header: FromWorker, body: Bytes) {
        self.is_loaded = true;
        match header {
            FromWorker::Idle { seen } => self.is_idle = seen == self.written,
            FromWorker::Log { .. } if self.logs.len() < MAX_LOG_FRAMES => self.logs.push(header),
            FromWorker::Log { .. } => {}
            header => {
                self.is_idle = false;
                self.ballots.push_back(Ballot::new(header, body, std::mem::take(&mut self.logs)));
            }
        }
    }

    /// Whether it does nothing more until it receives a frame.
    pub(super) fn is_waiting(&self) -> bool {
        self.is_idle && self.ballots.is_empty()
    }

    pub(super) fn vote(&self) -> Option<&Vote> {
        self.ballots.front().map(|ballot| &ballot.vote)
    }

    /// Delivers inputs and checks the copy's frames against the agreed ones, as far as it has got. The error describes a disagreement.
    pub(super) fn follow(&mut self, transcript: &Transcript) -> Result<(), String> {
        loop {
            while self.awaits_cancelled && self.ballots.pop_front_if(|it| !it.vote.survives_cancel()).is_some() {}
            match transcript.get(self.position) {
                Some(Entry::Input(header, body)) => self.deliver(header.clone(), body.clone()),
                Some(Entry::Agreed(agreed)) if self.repeat(agreed)? => {
                    self.confirmed = self.position + 1;
                    self.restored = Bytes::new();
                }
                Some(Entry::Agreed(_)) | None => return Ok(()),
            }
            self.position += 1;
        }
    }

    fn deliver(&mut self, mut header: ToWorker, body: Bytes) {
        let stays_open = matches!(header, ToWorker::Message { more: true, .. });
        if let Some((request, _)) = answer_of(&mut header) {
            // A checkpoint has dropped the timer that this answers.
            let Some(&own) = self.requests.get(request) else { return };
            if !stays_open {
                self.requests.remove(request);
            }
            *request = own;
        }
        match &mut header {
            ToWorker::Cancel { .. } => {
                self.awaits_cancelled = true;
                self.requests.clear();
            }
            ToWorker::Credit { bytes } => {
                let had = self.surplus.min(*bytes);
                self.surplus -= had;
                *bytes -= had;
            }
            _ => {}
        }
        self.write(header, body);
    }

    /// Checks the copy's next frame against the agreed one, and returns whether the copy has passed it. Checkpointing at a different
    /// position than the majority is not a disagreement.
    fn repeat(&mut self, agreed: &Vote) -> Result<bool, String> {
        if !agreed.is_checkpoint() {
            while self.ballots.pop_front_if(|ballot| ballot.vote.is_checkpoint()).is_some() {}
        } else if self.is_waiting() || self.vote().is_some_and(|vote| !vote.is_checkpoint()) {
            self.requests.clear();
            return Ok(true);
        }
        let Some(Ballot { vote, requests, .. }) = self.ballots.pop_front() else { return Ok(false) };
        if !vote.agrees_with(agreed) {
            return Err(format!("it {}, but the majority {}", vote.describe(), agreed.describe()));
        }
        let numbered =
            (0..).zip(requests).filter_map(|(index, own)| Some((request_number(self.position, index), own?)));
        self.requests.extend(numbered);
        self.awaits_cancelled &= vote.header != FromWorker::Cancelled;
        if vote.is_checkpoint() {
            self.requests.clear();
        }
        Ok(true)
    }
}
