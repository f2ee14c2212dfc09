//! Provides the handle to a running node, which reports its failure and shuts it down.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rekindle_model::ids::NodeId;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::unsupported_level;
use crate::error::{FailureCause, NodeFailure, Refusal};
use crate::membership::leader_transfer::LeaderTransfer;
use crate::raft::consensus::engine::Engine;
use crate::runtime::threads::Threads;
use crate::services::cluster::observer::{Observed, Observer};
use crate::services::server::ServerTask;
use crate::storage::data_dir;
use crate::storage::writer::WriterThread;

/// How long open calls may take when the node stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// A running node. Dropping it stops Raft and leaves the other tasks to the runtime;
/// [`shutdown`](RunningNode::shutdown) stops them all.
pub struct RunningNode {
    pub(super) id: NodeId,
    pub(super) address: SocketAddr,
    pub(super) stop: CancellationToken,
    pub(super) engine: Engine,
    /// The data directory; `None` with an injected disk.
    pub(super) folder: Option<PathBuf>,
    /// Receives the reason if the node must stop participating.
    pub(super) refused: mpsc::Receiver<Refusal>,
    /// Transfers leadership before shutdown.
    pub(super) leader_transfer: LeaderTransfer,
    /// The state behind each [`Observer`].
    pub(super) observed: Arc<Observed>,
    /// The server for nodes, on Raft's threads, and the one for clients.
    pub(super) servers: [ServerTask; 2],
    pub(super) tasks: TaskTracker,
    pub(super) writer: WriterThread,
    pub(super) threads: Threads,
}

impl fmt::Debug for RunningNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunningNode").field("id", &self.id).field("address", &self.address).finish_non_exhaustive()
    }
}

impl RunningNode {
    /// This node.
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// A handle for reading the node's metrics and status.
    pub fn observer(&self) -> Observer {
        Observer::of(&self.observed)
    }

    /// The address on which the node listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Completes when the node cannot continue; the process should then exit.
    pub async fn failed(&mut self) -> NodeFailure {
        let refusals = &mut self.refused;
        let refused = async move {
            match refusals.recv().await {
                Some(refusal) => refusal,
                // The node is shutting down.
                None => std::future::pending().await,
            }
        };
        let removed = async {
            let Some(folder) = &self.folder else { return std::future::pending().await };
            data_dir::removed(folder).await;
            format!("its data directory {} was removed, so acknowledged entries would not be durable", folder.display())
        };
        let [nodes, clients] = &mut self.servers;
        let stopped = |served| match served {
            Ok(Ok(())) => FailureCause::Stopped("it stopped listening".to_owned()),
            Ok(Err(error)) => FailureCause::Stopped(format!("it cannot listen: {error}")),
            Err(error) => FailureCause::Stopped(format!("it cannot listen: {error}")),
        };
        let cause = tokio::select! {
            biased;
            refusal = refused => FailureCause::Refused(refusal),
            cause = &mut self.engine.failure => {
                cause.unwrap_or_else(|_| FailureCause::Stopped("it was stopped".to_owned()))
            }
            reason = removed => FailureCause::Disk(reason),
            served = nodes => stopped(served),
            served = clients => stopped(served),
        };
        let cause = unsupported_level(&self.leader_transfer.config, &self.observed.replica)
            .map_or(cause, FailureCause::Refused);
        NodeFailure { id: self.id, cause }
    }

    /// Stops the node, after transferring leadership if it leads. Returns when everything is on disk and the data
    /// directory is unlocked.
    ///
    /// Correctness does not depend on this: a killed node resumes from the same state.
    pub async fn shutdown(self) {
        let RunningNode { stop, engine, servers, tasks, writer, threads, leader_transfer, observed, .. } = self;
        leader_transfer.before_shutdown().await;
        drop((leader_transfer, observed));
        stop.cancel();
        for mut server in servers {
            if timeout(SHUTDOWN_TIMEOUT, &mut server).await.is_err() {
                server.abort();
                let _ = server.await;
            }
        }
        tasks.close();
        tasks.wait().await;
        engine.stop().await;
        // The writer ends when its last handle is dropped, and all holders were stopped above. The panic hook has
        // already reported any panic in it.
        let end = move || {
            drop(threads);
            writer.join();
        };
        let _ = tokio::task::spawn_blocking(end).await;
    }
}
