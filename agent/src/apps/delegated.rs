//! Workers that this agent runs for sessions whose home is another agent.
//!
//! Invariants
//! * a worker starts only for a caller with the token of a delegation that the leader has sent to this agent;
//! * it is killed when its stream, its delegation or this agent's lease ends;
//! * the end of a delegation is confirmed only after all its workers have exited.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, FuturesUnordered};
use rekindle_apps::ProcessId;
use rekindle_net::secret::same;
use rekindle_proto::v1::remote_workers_server::RemoteWorkers;
use rekindle_proto::v1::{WorkerInput, WorkerLaunch, WorkerOutput, worker_input, worker_output};
use rekindle_statemachine::apps::directive::ToLeader;
use rekindle_statemachine::apps::spread::{DelegationId, Permit, Stage};
use rekindle_statemachine::ids::{AgentId, Generation};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Request, Response, Status, Streaming};

use super::code::CodeDir;
use super::process::{self, Event, Process};
use super::remote::{assemble, chunks};
use super::shared::{BufferId, SharedBodies};
use super::socket::{Outgoing, ToProcess};
use super::{Environment, memory};

/// The home agent may learn of a delegation before this agent does.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);
const MEASUREMENT_INTERVAL: Duration = Duration::from_millis(200);
/// Events and messages that wait for a slow home agent.
const RELAY_QUEUE_CAPACITY: usize = 16;

/// The delegations of the current lease, by session.
pub(super) type Grants = watch::Sender<BTreeMap<Generation, Grant>>;

#[derive(Clone)]
pub(super) struct Grant {
    permit: Permit,
    code: Arc<CodeDir>,
    stop: CancellationToken,
    /// Holds a token for each worker until it has exited.
    workers: TaskTracker,
    /// Of the lease.
    tasks: TaskTracker,
}

/// Follows the leader's directives. Dropping it kills the workers.
pub(super) struct Delegations {
    agent: AgentId,
    grants: Grants,
    tasks: TaskTracker,
    closing: FuturesUnordered<BoxFuture<'static, ToLeader>>,
}

impl Delegations {
    pub(super) fn new(agent: AgentId, grants: Grants, tasks: TaskTracker) -> Self {
        Delegations { agent, grants, tasks, closing: FuturesUnordered::new() }
    }

    pub(super) fn count(&self) -> usize {
        self.grants.borrow().len()
    }

    pub(super) fn grant(&mut self, session: Generation, permit: Permit, code: Arc<CodeDir>) {
        self.remove(|known, grant| known == session && grant.permit.entry != permit.entry);
        let (stop, workers) = match self.grants.borrow().get(&session) {
            Some(known) => (known.stop.clone(), known.workers.clone()),
            None => (CancellationToken::new(), TaskTracker::new()),
        };
        if permit.stage >= Stage::Closing {
            stop.cancel();
            workers.close();
            let (workers, id) = (workers.clone(), self.id(session, &permit));
            self.closing.push(Box::pin(async move {
                workers.wait().await;
                ToLeader::Delegation(id, Stage::Ended)
            }));
        }
        let grant = Grant { permit, code, stop, workers, tasks: self.tasks.clone() };
        self.grants.send_modify(|grants| drop(grants.insert(session, grant)));
    }

    pub(super) fn revoke(&self, session: Generation) {
        if self.grants.borrow().contains_key(&session) {
            self.remove(|known, _| known == session);
        }
    }

    pub(super) fn retain(&self, sessions: &BTreeSet<Generation>) {
        self.remove(|known, _| !sessions.contains(&known));
    }

    fn remove(&self, is_over: impl Fn(Generation, &Grant) -> bool) {
        self.grants.send_if_modified(|grants| {
            grants.extract_if(.., |session, grant| is_over(*session, grant)).for_each(|(_, grant)| grant.stop.cancel());
            // Callers wait only for new grants.
            false
        });
    }

    fn id(&self, session: Generation, permit: &Permit) -> DelegationId {
        DelegationId { session, agent: self.agent.clone(), entry: permit.entry }
    }

    /// The requests of a draining agent.
    pub(super) fn leave(&self) -> Vec<ToLeader> {
        let grants = self.grants.borrow();
        let open = grants.iter().filter(|(_, grant)| grant.permit.stage == Stage::Open);
        open.map(|(session, grant)| ToLeader::Delegation(self.id(*session, &grant.permit), Stage::Leaving)).collect()
    }

    /// The next confirmation for the leader. Returns `None` at once if no delegation is closing. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<ToLeader> {
        self.closing.next().await
    }
}

impl Drop for Delegations {
    fn drop(&mut self) {
        self.remove(|_, _| true);
    }
}

/// Serves [`RemoteWorkers`].
pub(crate) struct WorkerService {
    pub(super) environment: Arc<Environment>,
}

impl WorkerService {
    async fn authorize(&self, launch: &WorkerLaunch) -> Result<Grant, Status> {
        let find = |grants: &BTreeMap<Generation, Grant>| {
            grants.get(&Generation(launch.session)).filter(|grant| grant.permit.entry == launch.entry).cloned()
        };
        let mut grants = self.environment.grants.subscribe();
        drop(timeout(PERMIT_TIMEOUT, grants.wait_for(|grants| find(grants).is_some())).await);
        let grant = find(&grants.borrow()).filter(|grant| same(grant.permit.token.key(), &launch.token));
        grant.ok_or_else(|| Status::permission_denied("the leader has not placed roles of this session on this agent"))
    }
}

#[tonic::async_trait]
impl RemoteWorkers for WorkerService {
    type RunStream = BoxStream<'static, Result<WorkerOutput, Status>>;

    async fn run(&self, request: Request<Streaming<WorkerInput>>) -> Result<Response<Self::RunStream>, Status> {
        let mut inputs = request.into_inner();
        let first = timeout(PERMIT_TIMEOUT, inputs.message()).await.unwrap_or(Ok(None))?;
        let Some(worker_input::Kind::Launch(launch)) = first.and_then(|input| input.kind) else {
            return Err(Status::invalid_argument("the stream must begin with a launch"));
        };
        let Grant { code, stop, workers, tasks, .. } = self.authorize(&launch).await?;
        let role = usize::try_from(launch.role).ok().filter(|role| *role < code.spec.roles.len());
        let role = role.ok_or_else(|| Status::invalid_argument("the revision has no such role"))?;
        // In this order, either the confirmation waits for the worker or the worker does not start.
        let running = workers.token();
        if stop.is_cancelled() {
            return Err(Status::failed_precondition("the session's roles have left this agent"));
        }
        let ((sender, events), (bodies, released)) = (mpsc::channel(RELAY_QUEUE_CAPACITY), SharedBodies::new());
        let (outputs, messages) = mpsc::channel(RELAY_QUEUE_CAPACITY);
        let is_measured = code.spec.roles[role].restart_above_bytes.is_some();
        let (id, environment) = (ProcessId(launch.process), Arc::clone(&self.environment));
        let process = process::spawn(id, (code, Some(role)), environment, (sender, bodies), &tasks);
        let mut relay = Relay { events, outputs, is_measured };
        tasks.spawn(async move {
            let cause = relay.run(process, (inputs, released), &stop).await;
            drop(running);
            // After a stop some frames may be missing, and the home agent learns of the exit from the leader.
            if let Some(cause) = cause {
                stop.run_until_cancelled(relay.send(worker_output::Kind::Exited(cause))).await;
            }
        });
        let messages = ReceiverStream::new(messages).map(|kind| Ok(WorkerOutput { kind: Some(kind) }));
        Ok(Response::new(messages.boxed()))
    }
}

/// Connects a worker to its stream.
struct Relay {
    events: mpsc::Receiver<Event>,
    outputs: mpsc::Sender<worker_output::Kind>,
    is_measured: bool,
}

impl Relay {
    /// Returns when the worker has exited, with the cause if the home agent is to be told.
    async fn run(
        &mut self,
        process: Process,
        (inputs, released): (Streaming<WorkerInput>, mpsc::UnboundedReceiver<BufferId>),
        stop: &CancellationToken,
    ) -> Option<String> {
        let feeding = async {
            feed(process, inputs, released).await;
            std::future::pending::<()>().await;
        };
        let cause = tokio::select! {
            cause = self.forward() => cause,
            () = stop.cancelled() => None,
            () = feeding => None,
        };
        // The process is dropped by now, which kills it. The channel closes after its exit.
        while self.events.recv().await.is_some() {}
        cause
    }

    /// Passes the worker's events on until its exit. Returns `None` if the stream ends first.
    async fn forward(&mut self) -> Option<String> {
        let (mut pid, mut measurement) = (None, std::pin::pin!(sleep(MEASUREMENT_INTERVAL)));
        loop {
            tokio::select! {
                event = self.events.recv() => match event? {
                    Event::Exited(_, cause) => return Some(cause),
                    Event::Started(_, started) => {
                        pid = self.is_measured.then_some(started);
                        self.send(worker_output::Kind::Started(started)).await?;
                    }
                    Event::Frames(_, frames) => {
                        for chunk in chunks(frames) {
                            self.send(worker_output::Kind::Frames(chunk)).await?;
                        }
                    }
                    Event::Measured(..) | Event::Unreachable(..) => {}
                },
                () = &mut measurement, if pid.is_some() => {
                    measurement.set(sleep(MEASUREMENT_INTERVAL));
                    self.send(worker_output::Kind::ResidentBytes(memory::resident_bytes(pid?))).await?;
                }
            }
        }
    }

    async fn send(&self, output: worker_output::Kind) -> Option<()> {
        self.outputs.send(output).await.ok()
    }
}

/// Writes the home agent's frames to the worker, and kills it when they end.
async fn feed(
    process: Process,
    mut inputs: Streaming<WorkerInput>,
    mut released: mpsc::UnboundedReceiver<BufferId>,
) -> Option<()> {
    let mut buffer = BytesMut::new();
    loop {
        process.write(tokio::select! {
            input = inputs.message() => {
                let worker_input::Kind::Frames(chunk) = input.ok()??.kind? else { return None };
                Outgoing::Frames(assemble(&mut buffer, &chunk).ok()?)
            }
            // A shared body has been copied to the network by the time it is released.
            Some((_, buffer)) = released.recv() => Outgoing::Process(ToProcess::Release { buffer, reuse: true }),
        });
    }
}
