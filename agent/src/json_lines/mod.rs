//! Implements `rekindle json-lines`, a worker that runs each role instance in a child process and translates between that process's JSON
//! lines and the agent's frames. With it, the workers of a deployment file are the roles of an app.
//!
//! Invariant: an instance's last frame follows the exit of its process.

mod adapter;
mod heartbeat;
mod instance;

use std::collections::HashMap;
use std::io;
use std::os::fd::AsFd;

use bytes::{Bytes, BytesMut};
use rekindle_launch::json_lines::Spec;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker, VERSION};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The maximum number of frames queued for the socket. At this limit, instances stop reading from their processes.
const MAX_QUEUED_FRAMES: usize = 256;

type ToAgent = mpsc::Sender<Frame<FromWorker>>;

/// Serves the agent on standard input until the agent closes it.
pub async fn serve(spec: Spec) -> io::Result<()> {
    let socket = std::os::unix::net::UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.local_addr()?;
    socket.set_nonblocking(true)?;
    let (reader, writer) = UnixStream::from_std(socket)?.into_split();
    let (agent, frames) = mpsc::channel(MAX_QUEUED_FRAMES);
    send_frame(&agent, InstanceId(0), FromWorker::Hello { protocol: VERSION, editions: <_>::default() }).await;
    tokio::select! {
        ended = route(reader, spec, agent) => ended,
        ended = write(writer, frames) => ended,
    }
}

async fn route(mut socket: OwnedReadHalf, spec: Spec, agent: ToAgent) -> io::Result<()> {
    let (mut buffer, mut instances, mut tasks) = (BytesMut::new(), HashMap::new(), JoinSet::new());
    loop {
        let Some(frame) = Frame::<ToWorker>::read_hosted(&mut buffer).map_err(io::Error::other)? else {
            buffer.reserve(8 << 10);
            if socket.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
            continue;
        };
        let (id, is_abort) = (frame.instance, matches!(frame.header, ToWorker::Abort { .. }));
        if matches!(frame.header, ToWorker::Restore { .. } | ToWorker::Start { .. }) && !instances.contains_key(&id) {
            for ended in std::iter::from_fn(|| tasks.try_join_next()) {
                instances.remove(&ended?);
            }
            // Needs no bound: it holds only replies to the instance's own requests.
            let (sender, frames) = mpsc::unbounded_channel();
            instances.insert(id, sender);
            tasks.spawn(instance::run(id, spec.clone(), frames, agent.clone()));
        }
        let is_known = instances.get(&id).is_some_and(|instance| instance.send(frame).is_ok());
        if is_abort && !is_known {
            send_frame(&agent, id, FromWorker::Aborted).await;
        }
    }
}

async fn write(mut socket: OwnedWriteHalf, mut frames: mpsc::Receiver<Frame<FromWorker>>) -> io::Result<()> {
    let (mut batch, mut bytes) = (Vec::new(), BytesMut::new());
    while frames.recv_many(&mut batch, MAX_QUEUED_FRAMES).await > 0 {
        for frame in batch.drain(..) {
            frame.write_head(&mut bytes);
            bytes.extend_from_slice(&frame.body);
        }
        socket.write_all_buf(&mut bytes).await?;
    }
    Ok(())
}

async fn send_frame(agent: &ToAgent, instance: InstanceId, header: FromWorker) {
    // Without the socket, this process is about to exit.
    drop(agent.send(Frame { instance, header, body: Bytes::new() }).await);
}
