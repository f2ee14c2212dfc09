//! Connects a session's own (*home*) agent to the workers that other agents run for it. Each worker has a connection of its own.

use std::collections::HashMap;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt, stream};
use rekindle_agent_core::handover::{Item, Mark};
use rekindle_agent_core::{ProcessId, Remote};
use rekindle_net::secret::Credential;
use rekindle_net::transport::Dialer;
use rekindle_proto::v1::remote_workers_client::RemoteWorkersClient;
use rekindle_proto::v1::{InstanceMark, WorkerInput, WorkerLaunch, WorkerOutput, worker_input, worker_output};
use rekindle_wire::frames::{Frame, InstanceId, ToWorker};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint};

use super::workers::process::Event;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// Long, because the expiry of the other agent's lease also ends the wait.
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of frame bytes in one message.
const CHUNK_BYTES: usize = 256 << 10;

/// An agent's answer to [`RemoteWorkers::inherit`].
pub(super) type Handover = (Box<Remote>, Result<Vec<Frame<Item>>, String>);

/// The streams to remote workers. Dropping it ends them, which the other agents treat as a failure of this agent.
pub(super) struct RemoteWorkers {
    dialer: Dialer,
    events: mpsc::Sender<Event>,
    /// These queues need no bound: each holds only replies to the worker's own requests, instance starts and marks.
    inputs: HashMap<ProcessId, mpsc::UnboundedSender<WorkerInput>>,
    streams: JoinSet<()>,
    handovers: JoinSet<Handover>,
}

impl RemoteWorkers {
    pub(super) fn new(dialer: Dialer, events: mpsc::Sender<Event>) -> Self {
        RemoteWorkers { dialer, events, inputs: HashMap::new(), streams: JoinSet::new(), handovers: JoinSet::new() }
    }

    /// Starts a worker or connects to an inherited one, depending on `launch`.
    pub(super) fn connect(&mut self, id: ProcessId, remote: Remote, launch: WorkerLaunch) {
        let launch = worker_input::Kind::Launch(WorkerLaunch { process: id.0, ..credentials(&remote, launch) });
        let (sender, inputs) = mpsc::unbounded_channel();
        let inputs = stream::iter([input(launch)]).chain(UnboundedReceiverStream::new(inputs));
        let (dialer, events, is_wanted) = (self.dialer.clone(), self.events.clone(), sender.downgrade());
        self.inputs.insert(id, sender);
        while self.streams.try_join_next().is_some() {}
        self.streams.spawn(async move {
            let (agent, address) = (&remote.delegation.share.host.agent, &remote.delegation.share.address);
            let last = match run_stream(id, (address, dialer), inputs, &events).await {
                Ok(cause) => Event::Exited(id, format!("on agent `{agent}` {cause}")),
                Err(error) => {
                    if is_wanted.upgrade().is_some() {
                        tracing::warn!(%agent, address, error, "the stream to a worker on another agent has broken");
                    }
                    Event::Unreachable(id, error)
                }
            };
            drop(events.send(last).await);
        });
    }

    pub(super) fn contains(&self, id: ProcessId) -> bool {
        self.inputs.contains_key(&id)
    }

    pub(super) fn write(&self, id: ProcessId, frames: Vec<Frame<ToWorker>>) {
        for chunk in chunks(frames) {
            self.send(id, input(worker_input::Kind::Frames(chunk)));
        }
    }

    pub(super) fn mark(&self, id: ProcessId, instance: InstanceId, mark: Mark) {
        let mark = serde_json::to_vec(&mark).ok().map(|mark| InstanceMark { instance: instance.0, mark });
        self.send(id, WorkerInput { mark, ..input(worker_input::Kind::Frames(Bytes::new())) });
    }

    /// Kills the worker if it still runs, and ends its inputs.
    pub(super) fn kill(&mut self, id: ProcessId) {
        self.send(id, input(worker_input::Kind::Kill(true)));
        self.inputs.remove(&id);
    }

    fn send(&self, id: ProcessId, input: WorkerInput) {
        // If the stream has ended, its own task reports that.
        if let Some(inputs) = self.inputs.get(&id) {
            drop(inputs.send(input));
        }
    }

    /// Asks an agent for the transcripts of its instances. The answer comes from [`RemoteWorkers::next_handover`].
    pub(super) fn inherit(&mut self, remote: Box<Remote>) {
        let dialer = self.dialer.clone();
        self.handovers.spawn(async move {
            let frames = fetch_transcripts(&remote, dialer).await;
            (remote, frames)
        });
    }

    /// Waits for the next handover. Returns `None` at once if none is outstanding. Cancel-safe.
    pub(super) async fn next_handover(&mut self) -> Option<Handover> {
        self.handovers.join_next().await?.ok()
    }
}

fn input(kind: worker_input::Kind) -> WorkerInput {
    WorkerInput { kind: Some(kind), mark: None }
}

fn credentials(Remote { session, epoch, delegation }: &Remote, launch: WorkerLaunch) -> WorkerLaunch {
    let (token, epoch) = (delegation.share.token.key().to_vec(), epoch.map_or(0, |epoch| epoch.0));
    WorkerLaunch { session: session.0, entry: delegation.entry, token, epoch, ..launch }
}

async fn dial(
    address: &str,
    Dialer { transport, credential }: Dialer,
) -> Result<RemoteWorkersClient<InterceptedService<Channel, Credential>>, String> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| error.to_string())?
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT);
    let channel = transport.connect(&endpoint).await.map_err(|error| error.to_string())?;
    Ok(RemoteWorkersClient::with_interceptor(channel, credential))
}

async fn fetch_transcripts(remote: &Remote, dialer: Dialer) -> Result<Vec<Frame<Item>>, String> {
    let mut client = dial(&remote.delegation.share.address, dialer).await?;
    let broken = |status: tonic::Status| status.message().to_owned();
    let mut outputs = client.inherit(credentials(remote, WorkerLaunch::default())).await.map_err(broken)?.into_inner();
    let (mut frames, mut buffer) = (Vec::new(), BytesMut::new());
    while let Some(WorkerOutput { kind }) = outputs.message().await.map_err(broken)? {
        if let Some(worker_output::Kind::Frames(chunk)) = kind {
            frames.extend(assemble(&mut buffer, &chunk)?);
        }
    }
    Ok(frames)
}

/// Returns how the process ended, or why that is unknown.
async fn run_stream(
    id: ProcessId,
    (address, dialer): (&str, Dialer),
    inputs: impl Stream<Item = WorkerInput> + Send + 'static,
    events: &mpsc::Sender<Event>,
) -> Result<String, String> {
    let mut client = dial(address, dialer).await?;
    let broken = |status: tonic::Status| status.message().to_owned();
    let (mut outputs, mut buffer) = (client.run(inputs).await.map_err(broken)?.into_inner(), BytesMut::new());
    while let Some(WorkerOutput { kind }) = outputs.message().await.map_err(broken)? {
        let event = match kind {
            Some(worker_output::Kind::Exited(cause)) => return Ok(cause),
            Some(worker_output::Kind::Started(pid)) => Event::Started(id, pid),
            Some(worker_output::Kind::ResidentBytes(bytes)) => Event::Measured(id, bytes),
            Some(worker_output::Kind::Frames(chunk)) => Event::Frames(id, assemble(&mut buffer, &chunk)?),
            None => continue,
        };
        events.send(event).await.map_err(|error| error.to_string())?;
    }
    Err("the stream has ended".to_owned())
}

/// The bytes of frames, in pieces that fit a message. Large bodies are not copied.
pub(super) fn chunks<H: Serialize>(frames: Vec<Frame<H>>) -> Vec<Bytes> {
    let (mut parts, mut buffer) = (Vec::new(), BytesMut::new());
    for frame in frames {
        frame.write_head(&mut buffer);
        if frame.body.len() < CHUNK_BYTES {
            buffer.extend_from_slice(&frame.body);
        } else {
            parts.extend([buffer.split().freeze(), frame.body]);
        }
    }
    parts.push(buffer.freeze());
    parts.iter().flat_map(|part| part.chunks(CHUNK_BYTES).map(|chunk| part.slice_ref(chunk))).collect()
}

/// Appends a chunk to the buffer, and returns the frames that are then complete.
pub(super) fn assemble<H: DeserializeOwned>(buffer: &mut BytesMut, chunk: &[u8]) -> Result<Vec<Frame<H>>, String> {
    buffer.extend_from_slice(chunk);
    std::iter::from_fn(|| Frame::read_hosted(buffer).transpose()).collect()
}
