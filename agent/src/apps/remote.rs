//! A worker on another agent, as the session's home agent sees it. Each has a connection of its own.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{Stream, StreamExt, stream};
use rekindle_apps::ProcessId;
use rekindle_apps::frames::Frame;
use rekindle_net::transport::Dialer;
use rekindle_proto::v1::remote_workers_client::RemoteWorkersClient;
use rekindle_proto::v1::{WorkerInput, WorkerLaunch, WorkerOutput, worker_input, worker_output};
use rekindle_statemachine::apps::spread::Delegation;
use rekindle_statemachine::ids::Generation;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::Endpoint;

use super::process::{Event, Process};
use super::socket::Outgoing;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// Long, because the expiry of the other agent's lease also ends the wait.
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// Of frames in one message.
const CHUNK_BYTES: usize = 256 << 10;

/// Returns the process, and the future that runs it until its last event.
pub(super) fn spawn(
    id: ProcessId,
    (session, delegation, role): (Generation, Delegation, usize),
    dialer: Dialer,
    events: mpsc::Sender<Event>,
) -> (Process, impl Future<Output = ()> + use<>) {
    let (process, outgoing, kill) = Process::new();
    let launch = WorkerLaunch {
        session: session.0,
        entry: delegation.entry,
        token: delegation.share.token.key().to_vec(),
        role: role as u64,
        process: id.0,
    };
    let frames = UnboundedReceiverStream::new(outgoing).flat_map(|outgoing| match outgoing {
        Outgoing::Frames(frames) => stream::iter(chunks(frames)),
        Outgoing::Process(_) => stream::iter(Vec::new()),
    });
    let frames = frames.map(worker_input::Kind::Frames).take_until(kill.clone().cancelled_owned());
    let inputs = stream::iter([worker_input::Kind::Launch(launch)]).chain(frames);
    let inputs = inputs.map(|kind| WorkerInput { kind: Some(kind) });
    let run = async move {
        let (agent, address) = (&delegation.share.host.agent, &delegation.share.address);
        let last = match run_stream(id, (address, dialer), inputs, &events).await {
            Ok(cause) => Event::Exited(id, format!("on agent `{agent}` {cause}")),
            Err(error) => {
                if !kill.is_cancelled() {
                    tracing::warn!(%agent, address, error, "the stream to a worker on another agent has broken");
                }
                Event::Unreachable(id, error)
            }
        };
        drop(events.send(last).await);
    };
    (process, run)
}

/// Returns how the process ended, or why that is unknown.
async fn run_stream(
    id: ProcessId,
    (address, Dialer { transport, credential }): (&str, Dialer),
    inputs: impl Stream<Item = WorkerInput> + Send + 'static,
    events: &mpsc::Sender<Event>,
) -> Result<String, String> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))
        .map_err(|error| error.to_string())?
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT);
    let channel = transport.connect(&endpoint).await.map_err(|error| error.to_string())?;
    let mut client = RemoteWorkersClient::with_interceptor(channel, credential);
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

/// The frames that a chunk completes.
pub(super) fn assemble<H: DeserializeOwned>(buffer: &mut BytesMut, chunk: &[u8]) -> Result<Vec<Frame<H>>, String> {
    buffer.extend_from_slice(chunk);
    std::iter::from_fn(|| Frame::read(buffer).transpose()).collect()
}
