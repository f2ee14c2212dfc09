//! Runs workers for sessions that are assigned to another agent (their *home*), when the leader has delegated roles to this one.
//!
//! Invariants
//! * a worker starts only for a caller with the token of a delegation that the leader has sent to this agent;
//! * it is killed when its delegation or this agent's lease ends, and when its stream ends unless a new home agent can take it over;
//! * the end of a delegation is confirmed only after all its workers have exited, and so is the end of a terminated session.

mod relay;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, FuturesUnordered};
use rekindle_agent_core::ProcessId;
use rekindle_model::directive::{Assignment, ToLeader};
use rekindle_model::ids::{AgentId, Generation};
use rekindle_model::session::placement::{DelegationId, Permit, Stage};
use rekindle_net::secret::same;
use rekindle_proto::v1::remote_workers_server::RemoteWorkers;
use rekindle_proto::v1::{WorkerInput, WorkerLaunch, WorkerOutput, worker_input, worker_output};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::{Request, Response, Status, Streaming};

use self::relay::{Link, Relay, Site};
use super::Environment;
use super::code::CodeDir;
use super::remote::chunks;
use super::workers::process;
use super::workers::shared::SharedBodies;

/// The home agent may learn of a delegation before this agent does.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of events and messages that are queued for a slow home agent.
const RELAY_QUEUE_CAPACITY: usize = 16;

/// The delegations of the current lease, by session.
pub(super) type Grants = watch::Sender<BTreeMap<Generation, Grant>>;

#[derive(Clone)]
pub(super) struct Grant {
    permit: Permit,
    code: Arc<CodeDir>,
    site: Site,
    stop: CancellationToken,
    /// Holds a token for each worker until it has exited.
    workers: TaskTracker,
    /// The tasks of the current lease.
    tasks: TaskTracker,
}

/// Follows the leader's directives. Dropping it kills the workers.
pub(super) struct Delegations {
    agent: AgentId,
    grants: Grants,
    tasks: TaskTracker,
    /// The workers of revoked delegations, of which some may not have exited yet.
    revoked: Vec<(Generation, TaskTracker)>,
    closing: FuturesUnordered<BoxFuture<'static, Exit>>,
}

/// The confirmation that all workers of a delegation or a session have exited, which the leader is waiting for.
pub(super) enum Exit {
    Delegation(DelegationId),
    /// Answers [`Delegations::vacate`].
    Session(Generation),
}

impl Delegations {
    pub(super) fn new(agent: AgentId, grants: Grants, tasks: TaskTracker) -> Self {
        Delegations { agent, grants, tasks, revoked: Vec::new(), closing: FuturesUnordered::new() }
    }

    pub(super) fn count(&self) -> usize {
        self.grants.borrow().len()
    }

    pub(super) fn grant(&mut self, session: Generation, permit: Permit, code: Arc<CodeDir>) {
        self.remove(|known, grant| known == session && grant.permit.entry != permit.entry);
        let (site, stop, workers) = match self.grants.borrow().get(&session) {
            Some(known) => (known.site.clone(), known.stop.clone(), known.workers.clone()),
            None => (Site::default(), CancellationToken::new(), TaskTracker::new()),
        };
        if permit.stage >= Stage::Closing {
            stop.cancel();
            workers.close();
            let (workers, id) = (workers.clone(), self.id(session, &permit));
            self.closing.push(Box::pin(async move {
                workers.wait().await;
                Exit::Delegation(id)
            }));
        }
        let grant = Grant { permit, code, site, stop, workers, tasks: self.tasks.clone() };
        self.grants.send_modify(|grants| drop(grants.insert(session, grant)));
    }

    pub(super) fn revoke(&mut self, session: Generation) {
        if self.grants.borrow().contains_key(&session) {
            self.remove(|known, _| known == session);
        }
    }

    /// Waits for the exit of a terminated session's workers.
    pub(super) fn vacate(&mut self, session: Generation) {
        self.revoke(session);
        let revoked = self.revoked.iter().filter(|(its, _)| *its == session);
        let workers: Vec<_> = revoked.map(|(_, workers)| workers.clone()).collect();
        self.closing.push(Box::pin(async move {
            for workers in workers {
                workers.wait().await;
            }
            Exit::Session(session)
        }));
    }

    /// Handles an assignment that makes this agent the session's home. A delegation to this agent is revoked unless the assignment still
    /// lists it.
    pub(super) fn follow_assignment(&mut self, assignment: &Assignment) {
        let mut delegations = assignment.notices.layout.iter().flat_map(|layout| &layout.delegations);
        if !delegations.any(|delegation| delegation.share.host.agent == self.agent) {
            self.revoke(assignment.generation);
        }
    }

    pub(super) fn retain(&mut self, sessions: &BTreeSet<Generation>) {
        self.remove(|known, _| !sessions.contains(&known));
    }

    fn remove(&mut self, is_over: impl Fn(Generation, &Grant) -> bool) {
        self.revoked.retain(|(_, workers)| !workers.is_empty());
        self.grants.send_if_modified(|grants| {
            for (session, grant) in grants.extract_if(.., |session, grant| is_over(*session, grant)) {
                grant.stop.cancel();
                grant.workers.close();
                self.revoked.push((session, grant.workers));
            }
            // Callers wait only for new grants.
            false
        });
    }

    fn id(&self, session: Generation, permit: &Permit) -> DelegationId {
        DelegationId { session, agent: self.agent.clone(), entry: permit.entry }
    }

    /// The requests that a draining agent sends to the leader to give up its open delegations.
    pub(super) fn leave(&self) -> Vec<ToLeader> {
        let grants = self.grants.borrow();
        let open = grants.iter().filter(|(_, grant)| grant.permit.stage == Stage::Open);
        open.map(|(session, grant)| ToLeader::Delegation(self.id(*session, &grant.permit), Stage::Leaving)).collect()
    }

    /// Waits for the next exit to confirm. Returns `None` at once if none is pending. Cancel-safe.
    pub(super) async fn next(&mut self) -> Option<Exit> {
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
    fn launch(&self, grant: Grant, launch: &WorkerLaunch, link: Link) -> Result<(), Status> {
        let Grant { code, site, stop, workers, tasks, .. } = grant;
        let role = usize::try_from(launch.role).ok().filter(|role| *role < code.spec.roles.len());
        let role = role.ok_or_else(|| Status::invalid_argument("the revision has no such role"))?;
        // Take the token before checking `stop`, so that either the exit confirmation waits for this worker or the worker does not start.
        let running = workers.token();
        if stop.is_cancelled() {
            return Err(Status::failed_precondition("the session's roles have left this agent"));
        }
        let (id, links) = site.launch(launch.epoch, role)?;
        let ((sender, events), (bodies, released)) = (mpsc::channel(RELAY_QUEUE_CAPACITY), SharedBodies::new());
        let is_measured = code.spec.roles[role].restart_above_bytes.is_some();
        let (number, environment) = (ProcessId(launch.process), Arc::clone(&self.environment));
        let process = process::spawn(number, (code, Some(role)), environment, (sender, bodies), &tasks);
        let relay = Relay::new((site, id), (process, events, released), is_measured);
        tasks.spawn(relay.run((link, links), stop, running));
        Ok(())
    }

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

impl RemoteWorkers for WorkerService {
    type RunStream = BoxStream<'static, Result<WorkerOutput, Status>>;
    type InheritStream = Self::RunStream;

    async fn run(&self, request: Request<Streaming<WorkerInput>>) -> Result<Response<Self::RunStream>, Status> {
        let mut inputs = request.into_inner();
        let first = timeout(PERMIT_TIMEOUT, inputs.message()).await.unwrap_or(Ok(None))?;
        let Some(worker_input::Kind::Launch(launch)) = first.and_then(|input| input.kind) else {
            return Err(Status::invalid_argument("the stream must begin with a launch"));
        };
        let grant = self.authorize(&launch).await?;
        let (outputs, messages) = mpsc::channel(RELAY_QUEUE_CAPACITY);
        let link = Link { epoch: launch.epoch, inputs, outputs };
        if launch.worker == 0 {
            self.launch(grant, &launch, link)?;
        } else {
            grant.site.attach(&launch, link)?;
        }
        Ok(Response::new(ReceiverStream::new(messages).map(|kind| Ok(WorkerOutput { kind: Some(kind) })).boxed()))
    }

    async fn inherit(&self, request: Request<WorkerLaunch>) -> Result<Response<Self::InheritStream>, Status> {
        let frames = self.authorize(request.get_ref()).await?.site.hand_over(request.get_ref().epoch)?;
        let output = |chunk| Ok(WorkerOutput { kind: Some(worker_output::Kind::Frames(chunk)) });
        Ok(Response::new(stream::iter(chunks(frames)).map(output).boxed()))
    }
}
