//! Relays frames between a worker that this agent runs for another agent's session and that (*home*) agent, or the one that replaces it.
//!
//! Invariant: a frame is in the handover, or it goes to the new home agent afterwards; never both.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::BytesMut;
use rekindle_agent_core::handover::{Custody, Item, WorkerId};
use rekindle_proto::v1::{WorkerInput, WorkerLaunch, worker_input, worker_output};
use rekindle_wire::frames::{Frame, InstanceId};
use tokio::sync::mpsc;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;
use tonic::{Status, Streaming};

use crate::shell::remote::{assemble, chunks};
use crate::shell::workers::memory;
use crate::shell::workers::process::{Event, Process};
use crate::shell::workers::shared::BufferId;
use crate::shell::workers::socket::{Outgoing, ToProcess};

const MEASUREMENT_INTERVAL: Duration = Duration::from_millis(200);

/// The workers of one delegation.
#[derive(Clone, Default)]
pub(super) struct Site(Arc<Mutex<SiteState>>);

#[derive(Default)]
struct SiteState {
    /// The epoch of the home agent that currently controls the workers.
    owner: Option<u64>,
    custody: Custody,
    /// Dropping a sender kills its worker.
    relays: BTreeMap<WorkerId, mpsc::Sender<Link>>,
}

/// One stream of a home agent.
pub(super) struct Link {
    /// The home agent's epoch, or 0 if the worker cannot be taken over and ends with the stream.
    pub(super) epoch: u64,
    pub(super) inputs: Streaming<WorkerInput>,
    pub(super) outputs: mpsc::Sender<worker_output::Kind>,
}

fn fenced() -> Status {
    Status::failed_precondition("the workers on this agent belong to another assignment of the session")
}

impl Site {
    fn state(&self) -> MutexGuard<'_, SiteState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn owned_by(&self, epoch: u64) -> Option<MutexGuard<'_, SiteState>> {
        Some(self.state()).filter(|state| state.owner == Some(epoch))
    }

    /// Adds a worker, and returns the streams of its later home agents.
    pub(super) fn launch(&self, epoch: u64, pool: usize) -> Result<(WorkerId, mpsc::Receiver<Link>), Status> {
        let mut state = self.state();
        if *state.owner.get_or_insert(epoch) != epoch {
            return Err(fenced());
        }
        let (id, (sender, links)) = (state.custody.launch(pool), mpsc::channel(2));
        state.relays.insert(id, sender);
        Ok((id, links))
    }

    /// Makes the home agent with this epoch the owner.
    pub(super) fn hand_over(&self, epoch: u64) -> Result<Vec<Frame<Item>>, Status> {
        let mut state = self.state();
        if state.owner.is_some_and(|owner| owner == 0 || owner >= epoch) {
            return Err(fenced());
        }
        let (frames, kept) = state.custody.hand_over();
        state.owner = Some(epoch);
        state.relays.retain(|id, _| kept.contains(id));
        Ok(frames)
    }

    pub(super) fn attach(&self, launch: &WorkerLaunch, link: Link) -> Result<(), Status> {
        let (mut state, id) = (self.owned_by(launch.epoch).ok_or_else(fenced)?, WorkerId(launch.worker));
        let aliases = launch.aliases.iter().map(|(own, alias)| (InstanceId(*own), InstanceId(*alias))).collect();
        state.custody.attach(id, &aliases);
        let sent = state.relays.get(&id).and_then(|relay| relay.try_send(link).ok());
        sent.ok_or_else(|| Status::not_found("this agent has no such worker"))
    }
}

pub(super) struct Relay {
    feeder: Feeder,
    forwarder: Forwarder,
}

/// Passes frames from the home agent to the worker.
struct Feeder {
    site: Site,
    id: WorkerId,
    /// `None` once the worker has been killed.
    process: Option<Process>,
    released: mpsc::UnboundedReceiver<BufferId>,
}

/// Passes events from the worker to the home agent.
struct Forwarder {
    site: Site,
    id: WorkerId,
    events: mpsc::Receiver<Event>,
    /// An event that came after a handover, and before the new home agent's stream.
    held: Option<Event>,
    pid: Option<u32>,
    is_measured: bool,
}

impl Relay {
    pub(super) fn new(
        (site, id): (Site, WorkerId),
        (process, events, released): (Process, mpsc::Receiver<Event>, mpsc::UnboundedReceiver<BufferId>),
        is_measured: bool,
    ) -> Self {
        let feeder = Feeder { site: site.clone(), id, process: Some(process), released };
        Relay { feeder, forwarder: Forwarder { site, id, events, held: None, pid: None, is_measured } }
    }

    /// Relays frames in both directions, and holds `running` until the worker has exited.
    pub(super) async fn run(
        mut self,
        (first, links): (Link, mpsc::Receiver<Link>),
        stop: CancellationToken,
        running: TaskTrackerToken,
    ) {
        let exit = stop.run_until_cancelled(self.serve(first, links)).await.flatten();
        drop(self.feeder);
        // The channel closes after the exit.
        while self.forwarder.events.recv().await.is_some() {}
        drop(running);
        // After a stop some frames may be missing, and the home agent learns of the exit from the leader.
        if let Some((outputs, cause)) = exit {
            drop(stop.run_until_cancelled(outputs.send(worker_output::Kind::Exited(cause))).await);
        }
    }

    /// Returns the cause of the worker's exit with the stream for it, or `None` if the worker is to be killed.
    async fn serve(
        &mut self,
        mut link: Link,
        mut links: mpsc::Receiver<Link>,
    ) -> Option<(mpsc::Sender<worker_output::Kind>, String)> {
        loop {
            let Link { epoch, inputs, outputs } = link;
            let next = tokio::select! {
                biased;
                cause = self.forwarder.forward(epoch, &outputs) => match cause {
                    Some(cause) => return Some((outputs, cause)),
                    None => None,
                },
                next = links.recv() => Some(next?),
                _ = self.feeder.feed(epoch, inputs) => None,
            };
            drop(outputs);
            if epoch == 0 {
                return None;
            }
            if self.feeder.site.state().custody.holds_permit(self.feeder.id) {
                self.feeder.process = None;
            }
            link = match next {
                Some(next) => next,
                None => links.recv().await?,
            };
        }
    }
}

impl Feeder {
    /// Writes the home agent's frames to the worker. Returns when the stream has broken or its agent is fenced.
    async fn feed(&mut self, epoch: u64, mut inputs: Streaming<WorkerInput>) -> Option<()> {
        let mut buffer = BytesMut::new();
        while let Some(process) = &self.process {
            let input = tokio::select! {
                input = inputs.message() => input.ok()?,
                // A shared body has been copied to the network by the time it is released.
                Some((_, buffer)) = self.released.recv() => {
                    process.write(Outgoing::Process(ToProcess::Release { buffer, reuse: true }));
                    continue;
                }
            };
            match input {
                Some(WorkerInput { kind: Some(worker_input::Kind::Frames(chunk)), mark }) => {
                    let mut frames = assemble(&mut buffer, &chunk).ok()?;
                    let custody = &mut self.site.owned_by(epoch)?.custody;
                    if let Some(mark) = mark {
                        custody.mark(self.id, InstanceId(mark.instance), serde_json::from_slice(&mark.mark).ok()?);
                    }
                    for frame in &mut frames {
                        custody.input(self.id, frame);
                    }
                    process.write(Outgoing::Frames(frames));
                }
                None if epoch > 0 => return None,
                _ => {
                    drop(self.site.owned_by(epoch)?);
                    self.process = None;
                }
            }
        }
        // The stream still has to carry the exit.
        std::future::pending().await
    }
}

impl Forwarder {
    /// Passes the worker's events on, and returns the cause of its exit. Returns `None` if the stream breaks or its agent is fenced.
    async fn forward(&mut self, epoch: u64, outputs: &mpsc::Sender<worker_output::Kind>) -> Option<String> {
        let mut measurement = std::pin::pin!(sleep(MEASUREMENT_INTERVAL));
        if let Some(pid) = self.pid {
            outputs.send(worker_output::Kind::Started(pid)).await.ok()?;
        }
        loop {
            if self.held.is_none() {
                tokio::select! {
                    event = self.events.recv() => self.held = Some(event?),
                    () = &mut measurement, if self.is_measured && self.pid.is_some() => {
                        measurement.set(sleep(MEASUREMENT_INTERVAL));
                        outputs.send(worker_output::Kind::ResidentBytes(memory::resident_bytes(self.pid?))).await.ok()?;
                        continue;
                    }
                }
            }
            match self.record(epoch)? {
                Event::Exited(_, cause) => return Some(cause),
                Event::Started(_, pid) => {
                    self.pid = Some(pid);
                    outputs.send(worker_output::Kind::Started(pid)).await.ok()?;
                }
                Event::Frames(_, mut frames) => {
                    for frame in &mut frames {
                        frame.header.prepare_for_relay();
                    }
                    for chunk in chunks(frames) {
                        outputs.send(worker_output::Kind::Frames(chunk)).await.ok()?;
                    }
                }
                Event::Forked(_) | Event::Measured(..) | Event::Unreachable(..) => {}
            }
        }
    }

    /// Takes the held event, unless a later home agent has to get it.
    fn record(&mut self, epoch: u64) -> Option<Event> {
        let mut state = self.site.owned_by(epoch)?;
        let mut event = self.held.take()?;
        match &mut event {
            Event::Frames(_, frames) => frames.iter_mut().for_each(|frame| state.custody.output(self.id, frame)),
            Event::Exited(..) => {
                state.custody.exited(self.id);
                state.relays.remove(&self.id);
            }
            Event::Started(..) | Event::Forked(_) | Event::Measured(..) | Event::Unreachable(..) => {}
        }
        Some(event)
    }
}
