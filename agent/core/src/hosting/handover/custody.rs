//! Keeps the frames of the roles that this agent runs for another agent's session, so that a replacement of that agent
//! can replay them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use rekindle_model::limits;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker, credit_cost};
use serde::{Deserialize, Serialize};

use super::{Item, Ledger, Line, Mark, Segment, WorkerInfo, answered_request, checksum};

/// Identifies a worker within a delegation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WorkerId(pub u64);

/// Records every frame to and from a delegation's workers.
///
/// A worker knows an instance by the id that its first home agent chose. Later home agents choose their own, so frames are renamed here.
#[derive(Debug, Default)]
pub struct Custody {
    workers: BTreeMap<WorkerId, Worker>,
    /// The instances that have returned, and whose workers are gone.
    returned: Vec<Transcript>,
    last_worker: u64,
}

#[derive(Debug)]
struct Worker {
    info: WorkerInfo,
    /// Keyed by the worker's own instance ids.
    transcripts: BTreeMap<InstanceId, Transcript>,
    /// Maps the home agent's instance ids to the worker's, where they differ.
    aliases: BTreeMap<InstanceId, InstanceId>,
}

#[derive(Debug)]
struct Transcript {
    /// The id by which the home agent knows the instance.
    alias: InstanceId,
    ledger: Ledger,
    /// Never empty.
    segments: VecDeque<Segment>,
    bytes: usize,
    /// The requests of unanswered steps that count against a limit, each with whether it was told to run.
    limited: BTreeMap<u64, bool>,
    has_returned: bool,
}

impl Custody {
    /// Registers a worker that starts for this pool of the revision.
    pub fn launch(&mut self, pool: usize) -> WorkerId {
        self.last_worker += 1;
        let info = WorkerInfo { id: WorkerId(self.last_worker), pool, is_ready: false, last_instance: 0 };
        self.workers.insert(info.id, Worker { info, transcripts: BTreeMap::new(), aliases: BTreeMap::new() });
        info.id
    }

    pub fn exited(&mut self, id: WorkerId) {
        let transcripts = self.workers.remove(&id).into_iter().flat_map(|worker| worker.transcripts.into_values());
        self.returned.extend(transcripts.filter(|transcript| transcript.has_returned));
    }

    pub fn mark(&mut self, worker: WorkerId, instance: InstanceId, mark: Mark) {
        if let Mark::Started { role, .. } = mark {
            self.returned.retain(|earlier| earlier.ledger.role != role);
            for worker in self.workers.values_mut() {
                worker.transcripts.retain(|_, earlier| earlier.ledger.role != role);
            }
        }
        let Some(worker) = self.workers.get_mut(&worker) else { return };
        let id = worker.own_id(instance);
        match (mark, worker.transcripts.get_mut(&id)) {
            (Mark::Started { role, stamp }, _) => {
                let ledger = Ledger { role, written: 0, spent: 0, is_idle: false, may_continue: false };
                let (segments, limited) = ([Segment { number: 0, stamp, lines: Vec::new() }].into(), BTreeMap::new());
                let transcript =
                    Transcript { alias: instance, ledger, segments, bytes: 0, limited, has_returned: false };
                worker.transcripts.insert(id, transcript);
                worker.info.last_instance = worker.info.last_instance.max(id.0);
            }
            (Mark::Saved { number, stamp }, Some(transcript)) => {
                if let Some(segment) = transcript.segments.iter_mut().rfind(|segment| segment.number == number) {
                    segment.stamp = Some(stamp);
                }
            }
            (Mark::Stable { number }, Some(transcript)) => {
                while transcript.segments.get(1).is_some_and(|next| next.number <= number) {
                    transcript.drop_oldest();
                }
            }
            (_, None) => {}
        }
    }

    /// Records and renames a frame on its way to a worker.
    pub fn input(&mut self, worker: WorkerId, frame: &mut Frame<ToWorker>) {
        let Some(worker) = self.workers.get_mut(&worker) else { return };
        if let ToWorker::Stopping { instance } = &mut frame.header {
            *instance = worker.own_id(InstanceId(*instance)).0;
            return;
        }
        frame.instance = worker.own_id(frame.instance);
        worker.info.last_instance = worker.info.last_instance.max(frame.instance.0);
        if let Some(transcript) = worker.transcripts.get_mut(&frame.instance) {
            transcript.input(&frame.header, &frame.body);
        }
    }

    /// Records and renames a frame on its way to the home agent.
    pub fn output(&mut self, worker: WorkerId, frame: &mut Frame<FromWorker>) {
        let Some(worker) = self.workers.get_mut(&worker) else { return };
        let id = frame.instance;
        frame.instance = worker.transcripts.get(&id).map_or(id, |transcript| transcript.alias);
        match (&frame.header, worker.transcripts.get_mut(&id)) {
            (FromWorker::Hello { .. }, _) => worker.info.is_ready = true,
            (FromWorker::Aborted | FromWorker::Failed { .. }, _) => drop(worker.transcripts.remove(&id)),
            (FromWorker::Late(_) | FromWorker::Undid { .. }, _) | (_, None) => {}
            (header, Some(transcript)) => transcript.output(header, &frame.body),
        }
    }

    /// Whether a step of the worker holds a permit. The permit is released when the home agent is lost, so such a worker must not outlive
    /// its home agent.
    pub fn holds_permit(&self, worker: WorkerId) -> bool {
        self.workers.get(&worker).is_some_and(|worker| worker.transcripts.values().any(Transcript::holds_permit))
    }

    /// Returns the transcripts for a new home agent, and the workers that it may attach to. The other workers have no instance, and the
    /// caller must kill them.
    pub fn hand_over(&mut self) -> (Vec<Frame<Item>>, BTreeSet<WorkerId>) {
        for worker in self.workers.values_mut() {
            self.returned.extend(worker.transcripts.extract_if(.., |_, it| it.has_returned).map(|(_, it)| it));
        }
        self.workers.retain(|_, worker| !worker.transcripts.is_empty());
        let mut frames = vec![item(InstanceId(0), Item::Worker(None))];
        self.returned.iter().for_each(|transcript| transcript.describe(transcript.alias, &mut frames));
        for worker in self.workers.values() {
            frames.push(item(InstanceId(0), Item::Worker(Some(worker.info))));
            worker.transcripts.iter().for_each(|(id, transcript)| transcript.describe(*id, &mut frames));
        }
        (frames, self.workers.keys().copied().collect())
    }

    /// A new home agent has connected to a worker. `aliases` are its ids for the worker's instances.
    pub fn attach(&mut self, worker: WorkerId, aliases: &BTreeMap<InstanceId, InstanceId>) {
        let Some(worker) = self.workers.get_mut(&worker) else { return };
        worker.aliases = aliases.iter().map(|(own, alias)| (*alias, *own)).collect();
        for (own, transcript) in &mut worker.transcripts {
            transcript.alias = aliases.get(own).copied().unwrap_or(*own);
        }
    }
}

impl Worker {
    fn own_id(&self, alias: InstanceId) -> InstanceId {
        self.aliases.get(&alias).copied().unwrap_or(alias)
    }
}

impl Transcript {
    fn input(&mut self, header: &ToWorker, body: &Bytes) {
        let ledger = &mut self.ledger;
        (ledger.written, ledger.is_idle) = (ledger.written + 1, false);
        match header {
            ToWorker::Start { .. } => ledger.may_continue = true,
            ToWorker::Credit { bytes } => ledger.spent = ledger.spent.saturating_sub(*bytes),
            ToWorker::Stop { .. } | ToWorker::Cancel { .. } | ToWorker::Abort { .. } | ToWorker::Due { stop: true } => {
                ledger.may_continue = false;
            }
            ToWorker::Run { request, .. } => {
                self.limited.entry(*request).and_modify(|runs| *runs = true);
                self.push(Line::Run(*request), Bytes::new());
            }
            _ => {
                if let Some(request) = answered_request(header) {
                    self.limited.remove(&request);
                    self.push(Line::Answer(header.clone(), checksum(body)), Bytes::new());
                }
            }
        }
    }

    fn output(&mut self, header: &FromWorker, body: &Bytes) {
        self.ledger.spent += credit_cost(header, body);
        self.ledger.is_idle = matches!(header, FromWorker::Idle { seen } if *seen == self.ledger.written);
        match header {
            FromWorker::Idle { .. }
            | FromWorker::Heartbeat { .. }
            | FromWorker::Blocked { .. }
            | FromWorker::Log { undone: None, .. } => return,
            FromWorker::Step { request, limit: Some(_), .. } => _ = self.limited.insert(*request, false),
            FromWorker::Complete { request, .. } => _ = self.limited.remove(request),
            FromWorker::Done { compensations: false, .. } => self.has_returned = true,
            _ => {}
        }
        self.push(Line::Output(header.clone()), body.clone());
        if let (FromWorker::Checkpoint { .. }, Some(last)) = (header, self.segments.back()) {
            self.segments.push_back(Segment { number: last.number + 1, stamp: None, lines: Vec::new() });
        }
    }

    fn holds_permit(&self) -> bool {
        self.limited.values().any(|runs| *runs)
    }

    fn push(&mut self, line: Line, body: Bytes) {
        self.bytes += line_bytes(&body);
        if let Some(last) = self.segments.back_mut() {
            last.lines.push((line, body));
        }
        while self.bytes > limits::TRANSCRIPT_BYTES {
            self.drop_oldest();
        }
    }

    /// Drops the oldest segment. The only segment is replaced by a gap, so that numbering continues but no replay can begin there.
    fn drop_oldest(&mut self) {
        let Some(oldest) = self.segments.pop_front() else { return };
        self.bytes -= oldest.lines.iter().map(|(_, body)| line_bytes(body)).sum::<usize>();
        if self.segments.is_empty() {
            self.segments.push_back(Segment {
                number: oldest.number,
                stamp: None,
                lines: vec![(Line::Gap, Bytes::new())],
            });
            self.bytes = line_bytes(&Bytes::new());
        }
    }

    fn describe(&self, id: InstanceId, frames: &mut Vec<Frame<Item>>) {
        let may_continue = self.ledger.may_continue && !self.holds_permit();
        frames.push(item(id, Item::Instance(Ledger { may_continue, ..self.ledger })));
        for Segment { number, stamp, lines } in &self.segments {
            frames.push(item(id, Item::Segment { number: *number, stamp: *stamp }));
            let frame = |(line, body): &(Line, Bytes)| Frame {
                body: body.clone(),
                ..item(id, Item::Line(Box::new(line.clone())))
            };
            frames.extend(lines.iter().map(frame));
        }
    }
}

fn item(instance: InstanceId, header: Item) -> Frame<Item> {
    Frame { instance, header, body: Bytes::new() }
}

fn line_bytes(body: &Bytes) -> usize {
    size_of::<(Line, Bytes)>() + body.len()
}
