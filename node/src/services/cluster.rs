//! Defines `ClusterService`, the state of the `Cluster` gRPC service. The submodules serve the RPCs about nodes, agents, tokens and backups.

pub(crate) mod agents;
pub(super) mod backup;
pub(crate) mod identity;
pub(crate) mod keys;
pub(crate) mod observer;
pub(crate) mod replication;
pub(super) mod status;
pub(super) mod tokens;
mod verdict;

use std::sync::Arc;
use std::time::Instant;

use self::observer::Observer;
use crate::access::authorization::Admission;
use crate::admission::blocking_pool::WorkLimiter;
use crate::leader::handle::ClusterHandle;
use crate::membership::feature_level::Levels;
use crate::state::hub::Hub;

#[derive(Clone)]
pub(crate) struct ClusterService {
    pub(crate) handle: ClusterHandle,
    pub(crate) started: Instant,
    /// A separate limit for backups, which may take long and must not block other work.
    pub(crate) saving: WorkLimiter,
    pub(crate) hub: Arc<Hub>,
    pub(crate) levels: Arc<Levels>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) observer: Observer,
}
