//! Defines the errors with which a node fails to start, or stops.

use std::io;
use std::path::PathBuf;

use rekindle_model::cluster::features::Level;
use rekindle_model::ids::NodeId;
use rekindle_net::encryption::KeyError;
use rekindle_rpc::ClientError;

use crate::runtime::exit::{ExitKind, is_full};

const LEVEL_HINT: &str = "hint: start it with the release of the other nodes, and without --highest-level; a feature level cannot be \
     lowered";

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration contradicts itself.
    #[error("invalid configuration: {0}")]
    Config(String),
    /// The data directory belongs to another node.
    #[error(
        "{} belongs to node {node} of cluster `{cluster}`: give this node its own directory, or start it as that node",
        path.display()
    )]
    Foreign {
        path: PathBuf,
        /// The cluster that owns the directory.
        cluster: String,
        /// The node that owns the directory.
        node: String,
    },
    /// The directory for a new cluster already holds a node's data, or part of it.
    #[error("{} already holds a node's data: a new cluster needs an empty directory", path.display())]
    InUse {
        /// The data directory.
        path: PathBuf,
    },
    /// A new cluster was rebuilt from the directory.
    #[error(
        "a new cluster was rebuilt from {}, so using it again could run every session twice\nhint: use the directory that {} names; \
         delete that file only if the new cluster has never run",
        path.display(),
        marker.display()
    )]
    Retired {
        path: PathBuf,
        /// The file that marks it.
        marker: PathBuf,
    },
    /// Another process has locked the data directory.
    #[error("{} is in use by a running node; stop that node first", path.display())]
    Locked {
        /// The data directory.
        path: PathBuf,
    },
    /// The data directory is corrupt.
    #[error(
        "{} is damaged: {reason}\n\
         nothing was changed. The other nodes continue while they have a quorum. Keep a copy, and do not start this \
         node on an empty directory: it would lose entries that it has acknowledged\n\
         hint: `rekindle cluster replace` replaces it with a new node",
        path.display()
    )]
    Corrupt {
        /// The data directory.
        path: PathBuf,
        /// A description of the corruption.
        reason: String,
    },
    /// The key of the data directory is missing or wrong.
    #[error("cannot open {}: {reason}", path.display())]
    Key {
        /// The data directory.
        path: PathBuf,
        /// Which key it needs.
        reason: KeyError,
    },
    /// The data directory cannot be used.
    #[error("cannot use {}: {source}; check that it is writable and that the disk has free space", path.display())]
    DataDir {
        /// The data directory.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The configured peers differ from the cluster's members.
    #[error(
        "--peers does not match the members in the log of node {id}: {}\n\
         nothing was changed. Start it with --peers {known}. Use `rekindle cluster add` or `replace` to change the \
         members; to move a node, start it at its new address with --join instead of --peers \
         (docs/guides/operating/nodes.md)",
        differences.join("; ")
    )]
    PeersChanged {
        id: NodeId,
        /// One sentence for each node that differs.
        differences: Vec<String>,
        /// The members according to the log, in the syntax of `--peers`.
        known: String,
    },
    /// The request to join the cluster failed.
    #[error("this node cannot join: {source}")]
    Join {
        /// The cluster's rejection, or why it is unreachable.
        source: ClientError,
    },
    /// The listener cannot be used.
    #[error("cannot listen: {0}")]
    Listen(#[source] io::Error),
    /// Threads cannot be spawned.
    #[error("cannot start threads: {0}; check the limits of this process")]
    Threads(#[source] io::Error),
    /// The node's own data shows that it must not participate.
    #[error(transparent)]
    Refused(Refusal),
    /// Log and state could not be recovered.
    #[error(
        "node {id} cannot recover its log: {reason}\n\
         hint: if its directory is damaged, keep a copy, and replace the node with `rekindle cluster replace {id}`"
    )]
    Recovery {
        /// This node's ID.
        id: NodeId,
        /// Why the recovery failed.
        reason: String,
    },
}

/// Why a running node stopped. The process should exit: the node can only resume through a restart.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("node {id} cannot continue: {cause}")]
pub struct NodeFailure {
    pub id: NodeId,
    pub cause: FailureCause,
}

/// The cause of a [`NodeFailure`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FailureCause {
    /// The node must not participate. A restart does not help.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A write hangs, a read fails, or the data directory is gone.
    #[error("{0}")]
    Disk(String),
    /// A component of the node stopped.
    #[error("{0}")]
    Stopped(String),
}

impl FailureCause {
    /// The exit status for this failure.
    pub fn ending(&self) -> ExitKind {
        match self {
            FailureCause::Refused(Refusal::Removed { .. }) => ExitKind::Removed,
            FailureCause::Refused(_) => ExitKind::NoPart,
            FailureCause::Disk(_) => ExitKind::DiskFailed,
            FailureCause::Stopped(_) => ExitKind::Stopped,
        }
    }
}

impl StartError {
    /// The exit status for this error, if it has a specific one.
    pub fn ending(&self) -> Option<ExitKind> {
        match self {
            StartError::PeersChanged { .. } | StartError::Refused(_) | StartError::Key { .. } => Some(ExitKind::NoPart),
            // Restarting does not help: the cluster has a voter at this address, or this node lacks its feature level or its key.
            StartError::Join { source: ClientError::Refused { reason, .. } }
                if matches!(reason.as_str(), "ADDRESS_TAKEN" | "LEVEL" | "NO_KEY") =>
            {
                Some(ExitKind::NoPart)
            }
            StartError::DataDir { source, .. } if is_full(source) => Some(ExitKind::DiskFull),
            StartError::Config(_)
            | StartError::Foreign { .. }
            | StartError::InUse { .. }
            | StartError::Retired { .. }
            | StartError::Locked { .. }
            | StartError::Corrupt { .. }
            | StartError::DataDir { .. }
            | StartError::Join { .. }
            | StartError::Listen(_)
            | StartError::Threads(_)
            | StartError::Recovery { .. } => None,
        }
    }
}

/// Why a node must not participate in its peers' cluster.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The data directory is empty, but the cluster lists the node as a member.
    #[error(
        "the directory {} is empty, but node {node} at {endpoint} has the log of a cluster that node {id} is part \
         of: node {id} has lost entries that it acknowledged, so it must not vote. Nothing was stored\n\
         hint: if its disk is not mounted, mount it and start the node again; if the disk is lost, replace the node \
         with `rekindle cluster replace {id}`. The other nodes continue while they have a quorum. If the log of \
         node {node} is left over from an older cluster, empty that directory instead",
        folder.display()
    )]
    Forgotten {
        id: NodeId,
        folder: PathBuf,
        /// The peer that reported it.
        node: NodeId,
        endpoint: String,
    },
    /// The cluster does not know the node.
    #[error(
        "node {id} is not a member of the cluster of node {node} at {endpoint}: its nodes are {members}. Nothing \
         was stored\n\
         hint: check --id and --peers; to join a running cluster, start the node with --join {endpoint} instead of \
         --peers"
    )]
    NoMember {
        id: NodeId,
        /// The peer that reported it.
        node: NodeId,
        endpoint: String,
        /// The cluster's members, in the syntax of `--peers`.
        members: String,
    },
    /// The data directory belongs to another cluster.
    #[error(
        "the directory {} belongs to a different cluster than node {node} at {endpoint}, even if both have the same \
         name\n\
         hint: check each node's --data-dir and --peers; the directory may be left over from an older cluster. If \
         the cluster was restored from a snapshot, its other nodes must join it with empty directories",
        folder.display()
    )]
    OtherCluster {
        id: NodeId,
        folder: PathBuf,
        /// The peer that reported it.
        node: NodeId,
        endpoint: String,
    },
    /// The data directory was restored from an outdated copy.
    #[error(
        "the directory {} is older than what node {id} has acknowledged: its log ends with entry {end}, but the \
         leader, node {node} at {endpoint}, has acknowledgements from node {id} up to {acknowledged}. The node has \
         lost acknowledged entries, so it must not vote\n\
         hint: never restore a node's directory from a copy; replace the node with `rekindle cluster replace {id}`",
        folder.display()
    )]
    Older {
        id: NodeId,
        folder: PathBuf,
        /// Index of the last entry in the directory's log.
        end: u64,
        /// Index of the last entry that the node has acknowledged.
        acknowledged: u64,
        /// The leader that reported it.
        node: NodeId,
        endpoint: String,
    },
    /// According to a peer, the cluster is at a feature level that this node does not support.
    #[error(
        "node {id} supports feature levels {} to {highest}, but the cluster is at {level} according to node {node} \
         at {endpoint}: it cannot apply the log, and does not join\n\
         {}",
        Level::FIRST,
        if level > highest {
            LEVEL_HINT
        } else {
            "hint: start it with the release of the other nodes, then upgrade through the releases in between"
        }
    )]
    Level {
        id: NodeId,
        /// The highest level that this node supports.
        highest: Level,
        /// The cluster's level.
        level: Level,
        /// The peer that reported it.
        node: NodeId,
        endpoint: String,
    },
    /// The node's own log is at a feature level that the node does not support.
    #[error(
        "node {id} supports no feature level above {highest}, but the cluster is now at {level}: it cannot apply \
         the log, and does not join\n\
         hint: a newer release has upgraded this data directory, unless --highest-level is set; use that release or a \
         later one, without --highest-level; a feature level cannot be lowered"
    )]
    LevelInLog {
        id: NodeId,
        /// The highest level that this node supports.
        highest: Level,
        /// The level in the log.
        level: Level,
    },
    /// The cluster rejected the node's request to join.
    #[error(
        "node {id} cannot join with the directory {}: {message}\n\
         hint: it holds no data yet; empty it and start the node again, and the cluster assigns a new id",
        folder.display()
    )]
    NoPlace {
        id: NodeId,
        folder: PathBuf,
        /// The cluster's reason.
        message: String,
    },
    /// The node was removed from the cluster.
    #[error(
        "node {id} was removed from the cluster{}\n\
         hint: the directory {} is no longer needed; to rejoin, start a node on an empty directory with --join",
        by.map_or_default(|by| format!(", according to node {by}")),
        folder.display()
    )]
    Removed {
        id: NodeId,
        folder: PathBuf,
        /// The peer that reported it; `None` if the node's own log did.
        by: Option<NodeId>,
    },
}
