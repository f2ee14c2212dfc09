//! Why a node does not start, or stops.

use std::io;
use std::path::PathBuf;

use rekindle_rpc::ClientError;
use rekindle_statemachine::features::Level;
use rekindle_statemachine::ids::NodeId;

use crate::runtime::exit::{ExitKind, is_full};

const LEVEL_HINT: &str = "hint: start it with the release of the other nodes, and without --highest-level; a feature level cannot be \
     lowered";

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration contradicts itself.
    #[error("invalid configuration: {0}")]
    Config(String),
    /// The folder belongs to another node.
    #[error(
        "{} belongs to node {node} of cluster `{cluster}`: give this node its own directory, or start it as that node",
        path.display()
    )]
    Foreign {
        /// The data folder.
        path: PathBuf,
        /// Whose it is.
        cluster: String,
        /// Whose it is.
        node: String,
    },
    /// A new cluster is to begin there, and it holds the data of a node, or a part of it.
    #[error("{} already holds a node's data: a new cluster needs an empty directory", path.display())]
    InUse {
        /// The data folder.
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
        /// The data directory.
        path: PathBuf,
        /// The file that marks it.
        marker: PathBuf,
    },
    /// The folder is in use.
    #[error("{} is in use by a running node; stop that node first", path.display())]
    Locked {
        /// The data folder.
        path: PathBuf,
    },
    /// What is in the folder is not what a node left there.
    #[error(
        "{} is damaged: {reason}\n\
         nothing was changed. The other nodes continue while they have a quorum. Keep a copy, and do not start this \
         node on an empty directory: it would lose entries that it has acknowledged\n\
         hint: `rekindle cluster replace` replaces it with a new node",
        path.display()
    )]
    Corrupt {
        /// The data folder.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The folder cannot be used.
    #[error("cannot use {}: {source}; check that it is writable and that the disk has free space", path.display())]
    DataDir {
        /// The data folder.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// The nodes are others than those of the cluster.
    #[error(
        "--peers does not match the members in the log of node {id}: {}\n\
         nothing was changed. Start it with --peers {known}. Use `rekindle cluster add` or `replace` to change the \
         members; to move a node, start it at its new address with --join instead of --peers (docs/guides/nodes.md)",
        differences.join("; ")
    )]
    PeersChanged {
        /// This node.
        id: NodeId,
        /// One sentence for each node that differs.
        differences: Vec<String>,
        /// As the log has it, in the notation of the command line.
        known: String,
    },
    /// The cluster that the node is to join gives it no place.
    #[error("this node cannot join: {source}")]
    Join {
        /// What the cluster said, or why it cannot be asked.
        source: ClientError,
    },
    /// The listener cannot be used.
    #[error("cannot listen: {0}")]
    Listen(#[source] io::Error),
    /// The system gives no threads.
    #[error("cannot start threads: {0}; check the limits of this process")]
    Threads(#[source] io::Error),
    /// Its own folder says that it may not take part.
    #[error(transparent)]
    Refused(Refusal),
    /// Log and state could not be recovered.
    #[error(
        "node {id} cannot recover its log: {reason}\n\
         hint: if its directory is damaged, keep a copy, and replace the node with `rekindle cluster replace {id}`"
    )]
    Recovery {
        /// This node.
        id: NodeId,
        /// What is wrong.
        reason: String,
    },
}

/// Why a running node stopped. The process should exit: the node can only go on by being started again.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("node {id} cannot continue: {cause}")]
pub struct NodeFailure {
    /// This node.
    pub id: NodeId,
    /// What happened.
    pub cause: FailureCause,
}

/// What ended a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FailureCause {
    /// It may not take part. To start it again changes nothing.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// A write hangs, a read fails, or the data folder is gone.
    #[error("{0}")]
    Disk(String),
    /// A part of it stopped.
    #[error("{0}")]
    Stopped(String),
}

impl FailureCause {
    /// How the process should end.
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
    /// How the process should end, if there is a status for it.
    pub fn ending(&self) -> Option<ExitKind> {
        match self {
            StartError::PeersChanged { .. } | StartError::Refused(_) => Some(ExitKind::NoPart),
            // Restarting does not help: the cluster has a voter at this address, or is at a feature level that this node lacks.
            StartError::Join { source: ClientError::Refused { reason, .. } }
                if matches!(reason.as_str(), "ADDRESS_TAKEN" | "LEVEL") =>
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

/// Why a node may not take part in the cluster that its peers are part of.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The folder is empty, and the cluster knows the node.
    #[error(
        "the directory {} is empty, but node {node} at {endpoint} has the log of a cluster that node {id} is part \
         of: node {id} has lost entries that it acknowledged, so it must not vote. Nothing was stored\n\
         hint: if its disk is not mounted, mount it and start the node again; if the disk is lost, replace the node \
         with `rekindle cluster replace {id}`. The other nodes continue while they have a quorum. If the log of \
         node {node} is left over from an older cluster, empty that directory instead",
        folder.display()
    )]
    Forgotten {
        /// This node.
        id: NodeId,
        /// The data folder.
        folder: PathBuf,
        /// Who said so.
        node: NodeId,
        /// Where that is.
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
        /// This node.
        id: NodeId,
        /// Who said so.
        node: NodeId,
        /// Where that is.
        endpoint: String,
        /// The nodes of the cluster, in the notation of the command line.
        members: String,
    },
    /// The folder is part of another cluster.
    #[error(
        "the directory {} belongs to a different cluster than node {node} at {endpoint}, even if both have the same \
         name\n\
         hint: check each node's --data-dir and --peers; the directory may be left over from an older cluster. If \
         the cluster was restored from a snapshot, its other nodes must join it with empty directories",
        folder.display()
    )]
    OtherCluster {
        /// This node.
        id: NodeId,
        /// The data folder.
        folder: PathBuf,
        /// Who said so.
        node: NodeId,
        /// Where that is.
        endpoint: String,
    },
    /// The folder was put back from a copy.
    #[error(
        "the directory {} is older than what node {id} has acknowledged: its log ends with entry {end}, but the \
         leader, node {node} at {endpoint}, has acknowledgements from node {id} up to {acknowledged}. The node has \
         lost acknowledged entries, so it must not vote\n\
         hint: never restore a node's directory from a copy; replace the node with `rekindle cluster replace {id}`",
        folder.display()
    )]
    Older {
        /// This node.
        id: NodeId,
        /// The data folder.
        folder: PathBuf,
        /// Index of the last entry in it.
        end: u64,
        /// Index of the last entry that the node has acknowledged.
        acknowledged: u64,
        /// Who said so.
        node: NodeId,
        /// Where that is.
        endpoint: String,
    },
    /// The rules by which the cluster applies its log are others than those that the node knows.
    #[error(
        "node {id} supports feature levels {} to {highest}, but the cluster is at {level} according to node {node} \
         at {endpoint}: it cannot apply the log, and does not join\n\
         {}",
        Level::LOWEST,
        if level > highest {
            LEVEL_HINT
        } else {
            "hint: start it with the release of the other nodes, then upgrade through the releases in between"
        }
    )]
    Level {
        /// This node.
        id: NodeId,
        /// The highest level that it speaks.
        highest: Level,
        /// That in force.
        level: Level,
        /// Who said so.
        node: NodeId,
        /// Where that is.
        endpoint: String,
    },
    /// The same, as its own log says.
    #[error(
        "node {id} supports no feature level above {highest}, but the cluster is now at {level}: it cannot apply \
         the log, and does not join\n\
         {LEVEL_HINT}"
    )]
    LevelInLog {
        /// This node.
        id: NodeId,
        /// The highest level that it speaks.
        highest: Level,
        /// That of its log.
        level: Level,
    },
    /// The cluster gives a node that wants to join no place.
    #[error(
        "node {id} cannot join with the directory {}: {message}\n\
         hint: it holds no data yet; empty it and start the node again, and the cluster assigns a new id",
        folder.display()
    )]
    NoPlace {
        /// This node.
        id: NodeId,
        /// The data folder.
        folder: PathBuf,
        /// What the cluster said.
        message: String,
    },
    /// The cluster has taken the node out.
    #[error(
        "node {id} was removed from the cluster{}\n\
         hint: the directory {} is no longer needed; to rejoin, start a node on an empty directory with --join",
        by.map(|by| format!(", according to node {by}")).unwrap_or_default(),
        folder.display()
    )]
    Removed {
        /// This node.
        id: NodeId,
        /// The data folder.
        folder: PathBuf,
        /// Who said so, if it was not this node's own log.
        by: Option<NodeId>,
    },
}
