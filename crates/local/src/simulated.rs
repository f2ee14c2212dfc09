//! A cluster for the tests of an app: the real state machine and agent core in one thread, with virtual time. The test's own process
//! is every worker. [`crate::search`] drives this cluster, and [`serve`] offers it to the SDKs up to release 0.4, which drive it themselves.
//!
//! Both directions of the pipe carry frames of worker protocol 2. Frames of instance 0 are a [`Request`] or a [`Notice`], and all
//! others pass between the engine and the test unchanged. Nothing is written before a `sync`, so neither side blocks the other.

mod messages;
mod retractions;
mod world;

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use bytes::{Bytes, BytesMut};
use rekindle_console::protocols;
use rekindle_node::apps::local_revision;
use rekindle_statemachine::apps::payload::Payload;
use rekindle_statemachine::apps::revision::RevisionSpec;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId};
use serde_json::value::RawValue;

use self::messages::Request;
pub(crate) use self::messages::{Notice, Observer, Outbox};
pub(crate) use self::world::{World, without_extra_processes};

const READ_BYTES: usize = 1 << 20;

/// Answers requests until `input` ends.
pub fn serve(mut input: impl Read, mut output: impl Write) -> Result<()> {
    let (mut buffer, mut chunk) = (BytesMut::new(), vec![0; READ_BYTES]);
    let mut server = Server::default();
    loop {
        while let Some(frame) = Frame::<Box<RawValue>>::read(&mut buffer).map_err(|it| anyhow!("the test sent {it}"))? {
            match server.handle(frame) {
                Ok(Reply::Later) => {}
                Ok(Reply::Now) => {
                    output.write_all(&server.outbox.take())?;
                    output.flush()?;
                }
                Err(error) => server.outbox.notice(&Notice::Refused { message: format!("{error:#}") }),
            }
        }
        match input.read(&mut chunk)? {
            0 => return Ok(()),
            count => buffer.extend_from_slice(&chunk[..count]),
        }
    }
}

/// Returns the text of a manifest's protocol file. One that `sources` lacks is read from the directory of the file `protocol`.
pub(crate) fn reader(protocol: &str, sources: &BTreeMap<String, String>) -> impl Fn(&str) -> Option<String> {
    let directory = Path::new(protocol).parent().unwrap_or(Path::new(""));
    let from_disk = move |path: &str| protocols::module(&directory.join(path).to_string_lossy()).ok();
    move |path| sources.get(path).cloned().or_else(|| from_disk(path))
}

#[derive(Default)]
struct Server {
    /// Compiled once for all runs.
    apps: Vec<Arc<RevisionSpec>>,
    world: Option<World>,
    outbox: Outbox,
}

enum Reply {
    Now,
    Later,
}

impl Server {
    fn handle(&mut self, Frame { instance, header, body }: Frame<Box<RawValue>>) -> Result<Reply> {
        let reply = if instance == InstanceId(0) {
            self.request(serde_json::from_str(header.get())?, body)?
        } else {
            let mut header: FromWorker = serde_json::from_str(header.get())?;
            // These tests count answers, and skip time.
            header.forbid_running_ahead();
            self.world()?.accept(Frame { instance, header, body });
            Reply::Later
        };
        // Settle after every frame, so that the outcome does not depend on how the test batches frames.
        if let Some(world) = &mut self.world {
            world.settle(&mut self.outbox);
        }
        Ok(reply)
    }

    fn request(&mut self, request: Request, data: Bytes) -> Result<Reply> {
        match request {
            Request::Deploy { protocol, sources } => {
                let compiled = local_revision(std::str::from_utf8(&data)?, reader(&protocol, &sources));
                self.apps.push(Arc::new(compiled.map_err(anyhow::Error::msg)?.with_recovery_tables()));
            }
            Request::Start { app, session, now, content_type } => {
                self.world = None;
                self.world = Some(World::start(&self.apps, (app, session), Payload { content_type, data }, now)?);
            }
            Request::Signal { role, label, content_type } => {
                self.world()?.signal(role, label, Payload { content_type, data })?;
            }
            Request::Send { name, content_type } => self.world()?.send(name, Payload { content_type, data }),
            Request::Cancel { reason } => self.world()?.cancel(reason)?,
            Request::Restart { instance } => self.world()?.restart(InstanceId(instance)),
            Request::Kill { instance } => self.world()?.kill(InstanceId(instance)),
            Request::Advance { to } => self.world()?.advance(to),
            Request::Describe => {
                let roles = self.world()?.expectations();
                self.outbox.notice(&Notice::Expected { roles });
            }
            Request::Sync => {
                self.outbox.notice(&Notice::Synced { next: self.world.as_ref().and_then(World::next_deadline) });
                return Ok(Reply::Now);
            }
        }
        Ok(Reply::Later)
    }

    fn world(&mut self) -> Result<&mut World> {
        self.world.as_mut().context("no session is started")
    }
}
