//! Serves one connection of an attached worker, from its admission to the end of its lease.
//!
//! Invariant: the lease ends here no earlier than on the worker, which counts from when it sent its request.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::num::NonZeroUsize;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rekindle_model::cluster::access::TokenDigest;
use rekindle_model::directive::attachment::{Bearer, ConnectionId, WorkerClaim};
use rekindle_model::ids::TokenName;
use rekindle_model::printable::excerpt;
use rekindle_net::attachment::{Attach, CLOSE_TIMEOUT, Close, Code};
use rekindle_net::secret::{CallCredential, Guard};
use rekindle_net::server::incoming::ConnectionInfo;
use rekindle_net::transport::ByteStream;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker, VERSION, VERSIONS};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout};

use super::frames::{self, Incoming, Renewals, Writer, lost};
use super::neighbour::{self, Neighbour};
use super::parts::Assembly;
use super::roster::{Change, Ending, Peer, Roster, Standing};
use crate::shell::workers::charges;
use crate::shell::workers::mask::Mask;

/// How long the leader may take to answer a claim.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(10);
const READ_BYTES: usize = 64 << 10;
/// A read buffer that has held more is replaced, because it would keep its size while the connection lasts.
const MAX_REUSED_BYTES: usize = 1 << 20;
/// The connection is not read while this many of its batches wait for an engine.
const BATCHES_IN_FLIGHT: usize = 4;
const NAME_CHARACTERS: usize = 128;
const PROCESS_BYTES: usize = 64;

pub(in crate::shell) async fn serve(
    mut socket: impl ByteStream,
    info: ConnectionInfo,
    roster: Arc<Roster>,
    guard: Guard,
) {
    let (frames, outgoing) = mpsc::unbounded_channel();
    let attach = Attach::read(&mut socket, Some(&info)).await;
    let neighbour = attach.as_ref().ok().and_then(|attach| attach.origin.clone()).and_then(Neighbour::find);
    let opened = attach.and_then(|attach| {
        let (max_steps, editions) = (attach.max_steps, attach.editions.clone());
        let process = Some(attach.process.clone()).filter(|process| !process.is_empty());
        let claim = claim(attach, &roster, &guard)?;
        Connection::new(roster, claim, process, max_steps, editions, frames)
    });
    let mut connection = match opened {
        Ok(connection) => connection,
        Err(close) => return close.send(socket).await,
    };
    let last = match connection.admit().await {
        Ok(lease_ms) => {
            info.keep_slot();
            connection.exchange(&mut socket, outgoing, lease_ms).await
        }
        Err(close) => {
            if close.code == Code::Unauthenticated {
                guard.log_rejection(&connection.peer.name, "a worker's token that is not known, or was revoked");
            }
            // It has been sent nothing. The engine may have reclaimed attempts for it, whose last contact must not move back.
            connection.lease_ends = Instant::now() + connection.lease;
            connection.peer.ended.cancel();
            connection.close(&close);
            Some(close)
        }
    };
    let closing = async move {
        if let Some(close) = last {
            close.send(socket).await;
        }
    };
    tokio::join!(closing, connection.await_end(neighbour.as_ref()));
}

fn claim(attach: Attach, roster: &Roster, guard: &Guard) -> Result<WorkerClaim, Close> {
    let name = excerpt(&attach.name, NAME_CHARACTERS);
    let bearer = match guard.inspect_headers(&attach.headers()) {
        CallCredential::NotRequired | CallCredential::Secret => Bearer::Trusted,
        CallCredential::Token(token) => Bearer::Token(TokenName(token.name.clone()), TokenDigest(token.digest())),
        CallCredential::Invalid(problem) => {
            guard.log_rejection(&name, problem);
            return Err(Close::unauthenticated(problem));
        }
    };
    if attach.process.len() > PROCESS_BYTES {
        return Err(Close::new(Code::Invalid, format!("names a `process` of more than {PROCESS_BYTES} bytes")));
    }
    let Attach { protocol, agent, app, version, roles, registration, uncertified, .. } = attach;
    if !VERSIONS.contains(&protocol) {
        return Err(Close::new(Code::Invalid, format!("speaks worker protocol {protocol} instead of {VERSION}")));
    }
    if agent != roster.agent.0 {
        return Err(Close::new(Code::Unavailable, "has reached another agent than it named"));
    }
    Ok(WorkerClaim { bearer, app, version, roles, registration, name, is_uncertified: uncertified, is_leaving: false })
}

struct Connection {
    id: ConnectionId,
    peer: Arc<Peer>,
    roster: Arc<Roster>,
    /// Zero for a worker on this host whose closed socket proves its death.
    lease: Duration,
    lease_ends: Instant,
    is_draining: bool,
    has_exited: bool,
}

impl Connection {
    fn new(
        roster: Arc<Roster>,
        claim: WorkerClaim,
        process: Option<String>,
        max_steps: Option<NonZeroUsize>,
        editions: BTreeMap<String, u32>,
        frames: mpsc::UnboundedSender<Vec<Frame<ToWorker>>>,
    ) -> Result<Self, Close> {
        let secret = format!("{:032x}", rand::random::<u128>());
        let standing = watch::Sender::new(Standing::Pending);
        let peer = Arc::new(Peer {
            name: claim.name.clone(),
            process,
            max_steps,
            editions,
            secret,
            frames,
            standing,
            ended: <_>::default(),
        });
        let id = roster.add(Arc::clone(&peer), claim)?;
        Ok(Connection {
            id,
            peer,
            roster,
            lease: Duration::ZERO,
            lease_ends: Instant::now(),
            is_draining: false,
            has_exited: false,
        })
    }

    /// Waits for the leader's answer, and returns the length of the lease.
    async fn admit(&mut self) -> Result<u64, Close> {
        let mut standing = self.peer.standing.subscribe();
        drop(timeout(ADMISSION_TIMEOUT, standing.wait_for(|it| !matches!(it, Standing::Pending))).await);
        let no_leader = || Close::new(Code::Unavailable, "cannot attach, because the agent has no leader");
        let lease_ms = match &*standing.borrow() {
            Standing::Pending => return Err(no_leader()),
            Standing::Closed(close) => return Err(close.clone()),
            Standing::Granted(grant) => grant.lease_ms,
        };
        self.lease = Duration::from_millis(lease_ms);
        if lease_ms == 0 || self.renew() { Ok(lease_ms) } else { Err(no_leader()) }
    }

    fn renew(&mut self) -> bool {
        let may_renew = self.roster.has_lease();
        if may_renew {
            self.lease_ends = Instant::now() + self.lease;
        }
        may_renew
    }

    /// Serves the worker until the connection ends. Returns the last frame, if it can still be sent.
    async fn exchange(
        &mut self,
        socket: impl ByteStream,
        outgoing: mpsc::UnboundedReceiver<Vec<Frame<ToWorker>>>,
        lease_ms: u64,
    ) -> Option<Close> {
        tracing::info!(worker = self.peer.name, "a worker has attached");
        let (input, output) = tokio::io::split(socket);
        let (renewed, renewals) = watch::channel(Renewals::default());
        // An attached worker gets no secrets from its agent.
        let (id, roster, mask, mut refused) = (self.id, Arc::clone(&self.roster), Mask::default(), BTreeSet::new());
        let refuse_secrets = move |frames: &mut _| match mask.restore_all(frames, &mut refused) {
            failures if failures.is_empty() => Ok(()),
            failures => roster.deliver(id, failures, Vec::new()),
        };
        let mut writing = pin!(
            Writer::new(
                output,
                &self.peer.secret,
                lease_ms,
                self.peer.process.is_some(),
                self.peer.max_steps.is_some()
            )
            .run(outgoing, renewals, refuse_secrets)
        );
        let (close, is_writing) = tokio::select! {
            biased;
            Err(close) = self.read(input, renewed) => (close, true),
            Err(close) = &mut writing => (close, false),
        };
        if self.is_draining || lease_ms == 0 {
            tracing::info!(worker = self.peer.name, "an attached worker {}", close.cause);
        } else {
            tracing::warn!(worker = self.peer.name, "an attached worker {}", close.cause);
        }
        self.close(&close);
        (is_writing && matches!(timeout(CLOSE_TIMEOUT, writing).await, Ok(Ok(())))).then_some(close)
    }

    async fn read(
        &mut self,
        mut socket: impl AsyncRead + Unpin,
        renewed: watch::Sender<Renewals>,
    ) -> Result<Infallible, Close> {
        let mut buffer = BytesMut::new();
        let mut assembly = Assembly::new(self.roster.budget.clone());
        let batches = Arc::new(Semaphore::new(BATCHES_IN_FLIGHT));
        let mut closed = pin!(closed(self.peer.standing.subscribe()));
        let mut expiry = pin!(sleep_until(self.lease_ends));
        loop {
            let permit = Arc::clone(&batches).acquire_owned().await.map_err(|_| lost())?;
            if buffer.capacity() == buffer.len() {
                buffer.reserve(READ_BYTES);
            }
            if expiry.deadline() != self.lease_ends {
                expiry.as_mut().reset(self.lease_ends);
            }
            let receive = async {
                assembly.reserve(buffer.len()).await;
                socket.read_buf(&mut buffer).await
            };
            tokio::select! {
                biased;
                close = &mut closed => return Err(close),
                () = &mut expiry, if !self.lease.is_zero() => {
                    return Err(Close::new(Code::Expired, format!("lost its lease, which was not renewed for {:?}", self.lease)));
                }
                count = receive => count.ok().filter(|count| *count > 0).ok_or_else(lost)?,
            };
            let arrived_bytes = buffer.len();
            let mut frames = Vec::new();
            let parsed = self.take_frames(&mut buffer, &mut assembly, &mut frames, &renewed);
            if arrived_bytes - buffer.len() > MAX_REUSED_BYTES {
                buffer = BytesMut::from(&buffer[..]);
            }
            let mut permits = assembly.release(buffer.len());
            if let Some(frame) = frames.iter_mut().find(|frame| awaits_store(frame)) {
                frame.body = charges::charge(std::mem::take(&mut frame.body), std::mem::take(&mut permits));
            }
            permits.push(permit);
            self.roster.deliver(self.id, frames, permits)?;
            parsed?;
        }
    }

    /// Handles the frames that concern the connection, and collects those for the engines.
    fn take_frames(
        &mut self,
        buffer: &mut BytesMut,
        assembly: &mut Assembly,
        frames: &mut Vec<Frame<FromWorker>>,
        renewed: &watch::Sender<Renewals>,
    ) -> Result<(), Close> {
        while let Some(incoming) = frames::parse(buffer)? {
            match incoming {
                Incoming::Instance(frame) => frames.push(Frame { body: assembly.finish(frame.body)?, ..frame }),
                Incoming::Part { body } => assembly.add(&body)?,
                Incoming::Blocked { text } => {
                    let header = FromWorker::Blocked { text };
                    frames.push(Frame { instance: InstanceId(0), header, body: Bytes::new() });
                }
                Incoming::Log { level, text } => {
                    let header = FromWorker::from_log(level, text);
                    frames.push(Frame { instance: InstanceId(0), header, body: Bytes::new() });
                }
                Incoming::Reserved { count } => {
                    let header = FromWorker::Reserved { count };
                    frames.push(Frame { instance: InstanceId(0), header, body: Bytes::new() });
                }
                Incoming::Renew { number, parts } => renewed.send_modify(|renewals| {
                    renewals.parts = parts;
                    if self.renew() {
                        renewals.granted += 1;
                        renewals.number = number;
                    }
                }),
                Incoming::Drain { grace_ms } => {
                    if !std::mem::replace(&mut self.is_draining, true) {
                        self.roster.leave(self.id, Change::Draining { grace_ms });
                    }
                }
                Incoming::Ended { connection } => {
                    self.has_exited |= connection == self.peer.secret;
                    self.roster.confirm(&connection);
                }
            }
        }
        Ok(())
    }

    fn close(&mut self, close: &Close) {
        self.roster.leave(self.id, Change::Closed { close: close.clone(), lease_ends: self.lease_ends });
        if close.code == Code::Drained {
            // No instance waits for a confirmation, so the leader may learn at once that the worker is gone.
            self.lease_ends = Instant::now();
        }
    }

    async fn await_end(self, neighbour: Option<&Neighbour>) {
        let ending = tokio::select! {
            biased;
            () = self.peer.ended.cancelled() => if self.has_exited { Ending::Exited } else { Ending::Confirmed },
            () = neighbour::death(neighbour) => Ending::Died,
            () = sleep_until(self.lease_ends) => Ending::Silent,
        };
        self.roster.remove(self.id, ending);
    }
}

/// Whether the engine keeps the frame's large body only until the blob store has it. Messages and checkpoints also wait for other roles.
fn awaits_store(frame: &Frame<FromWorker>) -> bool {
    charges::applies_to(frame.body.len())
        && matches!(
            frame.header,
            FromWorker::Complete { .. } | FromWorker::Late(_) | FromWorker::Output { .. } | FromWorker::Done { .. }
        )
}

/// Waits until an engine, the leader or the worker's next connection closes this one.
async fn closed(mut standing: watch::Receiver<Standing>) -> Close {
    match standing.wait_for(|it| matches!(it, Standing::Closed(_))).await.as_deref() {
        Ok(Standing::Closed(close)) => close.clone(),
        _ => lost(),
    }
}
