//! Defines `ClusterService`, the state that the handlers of all client RPCs share, with its helpers for reads and commands. The submodules
//! serve the RPCs about nodes, agents, tokens and backups.

pub(crate) mod agents;
pub(super) mod backup;
pub(super) mod history;
pub(crate) mod identity;
pub(crate) mod keys;
pub(crate) mod observer;
pub(crate) mod replication;
pub(super) mod status;
pub(super) mod tokens;
mod verdict;

use std::sync::Arc;
use std::time::{Duration, Instant};

use rekindle_proto::convert::request::Prepared;
use rekindle_proto::status::RequestError;
use rekindle_protocol::network::Network;
use rekindle_statemachine::apps::command::Action;
use rekindle_statemachine::command::{Command, Reply};
use rekindle_statemachine::ids::RequestId;
use rekindle_statemachine::shared::Shared;
use tokio_util::sync::CancellationToken;

use self::observer::Observer;
use super::apps::revisions::changes::Changes;
use super::authorization::{Admission, Caller};
use crate::admission::blocking_pool::{BlockingPool, WorkLimiter};
use crate::leases::Leases;
use crate::membership::feature_level::Levels;
use crate::membership::members::Members;
use crate::membership::participation::ClusterIdentity;
use crate::raft::consensus::{Consensus, control};
use crate::state::capacity::Capacity;
use crate::state::hub::Hub;
use crate::state::replica::Replica;

/// How long a client's commands may wait in the admission queue. Shorter than the client's timeout, so that it gets an
/// overload error, knows that nothing happened, and does not look for another leader.
pub(super) const ADMISSION_TIMEOUT: Duration = Duration::from_secs(1);

/// An app's compiled protocol.
#[derive(Clone)]
pub(crate) struct CompiledNetwork {
    pub(crate) network: Shared<Network>,
    /// The declared roles and families, including those that occur only while a patch is off.
    pub(crate) roles: Vec<String>,
    /// Those that the protocol itself declares external.
    pub(crate) external: Vec<String>,
    /// Families that were given no size. They are compiled at a small default size, so that the protocol can be checked.
    pub(crate) defaulted: Vec<String>,
}

/// Serves clients.
#[derive(Clone)]
pub(crate) struct ClusterService {
    pub(crate) cluster: String,
    pub(crate) started: Instant,
    pub(crate) consensus: Consensus,
    pub(crate) replica: Arc<Replica>,
    /// Compiles protocols.
    pub(crate) networks: BlockingPool<Result<CompiledNetwork, RequestError>>,
    pub(crate) changes: Arc<Changes>,
    pub(crate) limiter: WorkLimiter,
    /// A separate limit for backups, which may take long and must not block other work.
    pub(crate) saving: WorkLimiter,
    pub(crate) hub: Arc<Hub>,
    pub(crate) leases: Arc<Leases>,
    pub(crate) members: Arc<Members>,
    pub(crate) levels: Arc<Levels>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) observer: Observer,
    /// New sessions are rejected while the history is larger.
    pub(crate) capacity: Capacity,
    /// The age at which finished sessions move to the blob store.
    pub(crate) archive_after: Option<Duration>,
    /// How long a session waits before it is offloaded.
    pub(crate) offload_after: Duration,
    pub(crate) embedded_workers: bool,
    /// The base of callback URLs; empty if it is not known.
    pub(crate) public_url: String,
    pub(crate) stop: CancellationToken,
}

impl ClusterService {
    /// The lease of an attached worker; zero if it needs none.
    pub(crate) fn worker_lease(&self) -> Duration {
        const LONGEST: Duration = Duration::from_secs(20);
        if self.embedded_workers { Duration::ZERO } else { self.leases.ttl().saturating_mul(2).min(LONGEST) }
    }

    /// The cluster's identity; empty if it has none.
    pub(super) fn identity(&self) -> Vec<u8> {
        self.members.participation.affiliation().identity().map_or_default(ClusterIdentity::to_wire)
    }

    pub(super) async fn before_reading(&self, stale: bool) -> Result<(), RequestError> {
        if stale { Ok(()) } else { self.consensus.read_barrier().await }
    }

    pub(super) async fn change(&self, caller: &Caller, prepared: Prepared) -> Result<Reply, RequestError> {
        let (id, command) = prepared?;
        accepted(self.submit(caller, Some(id), command).await?)
    }

    pub(super) async fn submit(
        &self,
        caller: &Caller,
        id: Option<RequestId>,
        command: Command,
    ) -> Result<Reply, RequestError> {
        if let Some((session, Action::Terminate)) = control(&command) {
            let state = self.replica.state();
            if let Some(session) = state.apps().find(session) {
                self.capacity.claim_for_termination(&state, session.memory() + session.offloaded_bytes())?;
            }
        }
        let answers = self.consensus.submit_queued(&caller.queue_key(), ADMISSION_TIMEOUT, vec![(id, command)]).await?;
        answers.await.pop().unwrap_or_else(|| Err(stopping()))
    }
}

pub(super) fn accepted(reply: Reply) -> Result<Reply, RequestError> {
    match reply {
        Reply::Rejected(rejection) => Err(rejection.into()),
        reply => Ok(reply),
    }
}

pub(super) fn stopping() -> RequestError {
    RequestError::Overloaded { what: "it is stopping".to_owned() }
}
