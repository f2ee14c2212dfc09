//! Defines `ClusterHandle`, which the leader's tasks and the handlers of client RPCs share, with its helpers for reads and commands.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use rekindle_model::command::Action;
use rekindle_model::ids::{RequestId, SessionId};
use rekindle_model::reply::{EntryReply, Refusal};
use rekindle_model::shared::Shared;
use rekindle_proto::status::{HISTORY_FULL, RequestError};
use rekindle_protocol::network::Network;
use rekindle_state::entry::EntryCommand;
use tokio_util::sync::CancellationToken;

use super::revisions::changes::Changes;
use crate::access::authorization::Caller;
use crate::admission::blocking_pool::{BlockingPool, WorkLimiter};
use crate::leases::Leases;
use crate::membership::members::Members;
use crate::membership::participation::ClusterIdentity;
use crate::raft::consensus::{Consensus, control};
use crate::state::capacity::{Capacity, Shortage};
use crate::state::replica::Replica;

/// How long a client's commands may wait in the admission queue. Shorter than the client's timeout, so that it gets an
/// overload error, knows that nothing happened, and does not look for another leader.
pub(crate) const ADMISSION_TIMEOUT: Duration = Duration::from_secs(1);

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

/// The parts of a running node through which the leader reads the state and proposes commands.
#[derive(Clone)]
pub(crate) struct ClusterHandle {
    pub(crate) cluster: String,
    pub(crate) consensus: Consensus,
    pub(crate) replica: Arc<Replica>,
    /// Compiles protocols.
    pub(crate) networks: BlockingPool<Result<CompiledNetwork, RequestError>>,
    pub(crate) changes: Arc<Changes>,
    pub(crate) limiter: WorkLimiter,
    pub(crate) leases: Arc<Leases>,
    pub(crate) members: Arc<Members>,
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

impl ClusterHandle {
    /// The lease of an attached worker; zero if it needs none.
    pub(crate) fn worker_lease(&self) -> Duration {
        const LONGEST: Duration = Duration::from_secs(20);
        if self.embedded_workers { Duration::ZERO } else { self.leases.ttl().saturating_mul(2).min(LONGEST) }
    }

    /// The cluster's identity; empty if it has none.
    pub(crate) fn identity(&self) -> Vec<u8> {
        self.members.participation.affiliation().identity().map_or_default(ClusterIdentity::to_wire)
    }

    pub(crate) async fn before_reading(&self, stale: bool) -> Result<(), RequestError> {
        if stale { Ok(()) } else { self.consensus.read_barrier().await }
    }

    pub(crate) async fn change(&self, caller: &Caller, prepared: Prepared) -> Result<EntryReply, RequestError> {
        let (id, command) = prepared?;
        accepted(self.submit(caller, Some(id), command).await?)
    }

    pub(crate) async fn submit(
        &self,
        caller: &Caller,
        id: Option<RequestId>,
        command: EntryCommand,
    ) -> Result<EntryReply, RequestError> {
        if let Some((session, Action::Terminate)) = control(&command) {
            let machine = self.replica.machine();
            if let Some(session) = machine.state().apps().find(session) {
                self.capacity.claim_for_termination(&machine, session.memory() + session.offloaded_bytes())?;
            }
        }
        let answers = self.consensus.submit_queued(&caller.queue_key(), ADMISSION_TIMEOUT, vec![(id, command)]).await?;
        answers.await.pop().unwrap_or_else(|| Err(stopping()))
    }

    /// Rejects a new session while this node lacks the capacity for it. Records are never deleted before `keep` ends to free space.
    pub(crate) fn check_capacity(&self, session: &str) -> Result<(), RequestError> {
        let machine = self.replica.machine();
        let Some(shortage) = self.capacity.shortage(&machine) else { return Ok(()) };
        let id = SessionId(session.to_owned());
        if machine.state().apps().find(&id).is_some()
            || machine.state().deployments.session(&id).is_some()
            || self.consensus.history().find(machine.state().apps(), &id).map_err(unreadable)?.is_some()
        {
            return Ok(());
        }
        let message = format!("{}\nhint: {}", shortage.cause(), shortage.hint());
        Err(match shortage {
            Shortage::Memory { .. } => Refusal::QueueFull(message).into(),
            Shortage::Budget { .. } | Shortage::Disk { .. } => RequestError::Unfit { reason: HISTORY_FULL, message },
        })
    }
}

pub(crate) fn accepted(reply: EntryReply) -> Result<EntryReply, RequestError> {
    match reply {
        EntryReply::Rejected(rejection) => Err(rejection.into()),
        reply => Ok(reply),
    }
}

pub(crate) fn stopping() -> RequestError {
    RequestError::Overloaded { what: "it is stopping".to_owned() }
}

pub(crate) fn unreadable(error: impl Display) -> RequestError {
    RequestError::Unfit { reason: "HISTORY_UNREADABLE", message: format!("the history cannot be read: {error}") }
}

/// A command with its request id, or why the request is invalid.
pub(crate) type Prepared = Result<(RequestId, EntryCommand), RequestError>;
