//! Why a node does not start, or stops.

use std::io;
use std::path::PathBuf;

use rekindle_proto::client::ClientError;
use rekindle_statemachine::features::Level;
use rekindle_statemachine::ids::NodeId;

use crate::runtime::exit::{Ending, is_full};

const HINT_OF_LEVEL: &str = "hint: start it with the release of the other nodes, and without --highest-level; nothing leads back from a feature level";

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration contradicts itself.
    #[error("wrong configuration: {0}")]
    Config(String),
    /// The folder belongs to another node.
    #[error(
        "{} belongs to node {node} of cluster `{cluster}`: give this node a folder of its own, or start it as that node",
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
    #[error("{} holds the data of a node already: a new cluster begins in a folder of its own", path.display())]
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
    #[error("{} is in use: a node runs on it already; stop that one first", path.display())]
    Locked {
        /// The data folder.
        path: PathBuf,
    },
    /// What is in the folder is not what a node left there.
    #[error(
        "{} is damaged: {reason}\nnothing was changed. The other nodes go on while they are a majority; keep a copy, and do not start this node \
         on an empty folder: it would have forgotten what it acknowledged\nhint: `rekindle cluster replace` puts a new node in its place",
        path.display()
    )]
    Corrupt {
        /// The data folder.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The folder cannot be used.
    #[error("cannot use {}: {source}; check that it may be written and that there is space", path.display())]
    DataDir {
        /// The data folder.
        path: PathBuf,
        /// What the system said.
        source: io::Error,
    },
    /// The nodes are others than those of the cluster.
    #[error(
        "--peers does not name the nodes that node {id} knows from its log: {}\nnothing was changed. Start it with --peers \
         {known}; nodes are added and replaced by commands to the cluster, and one that is to live elsewhere is started there \
         with --join instead of --peers (docs/guides/nodes.md)",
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
        "node {id} cannot recover its log: {reason}\nhint: if its folder is damaged, keep a copy, and replace the node: `rekindle cluster replace {id}` says how"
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
#[error("node {id} cannot go on: {cause}")]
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
    pub fn ending(&self) -> Ending {
        match self {
            FailureCause::Refused(Refusal::Removed { .. }) => Ending::Removed,
            FailureCause::Refused(_) => Ending::NoPart,
            FailureCause::Disk(_) => Ending::DiskFailed,
            FailureCause::Stopped(_) => Ending::Stopped,
        }
    }
}

impl StartError {
    /// How the process should end, if there is a status for it.
    pub fn ending(&self) -> Option<Ending> {
        match self {
            StartError::PeersChanged { .. } | StartError::Refused(_) => Some(Ending::NoPart),
            // Restarting does not help: the cluster has a voter at this address, or is at a feature level that this node lacks.
            StartError::Join { source: ClientError::Refused { reason, .. } }
                if matches!(reason.as_str(), "ADDRESS_TAKEN" | "LEVEL") =>
            {
                Some(Ending::NoPart)
            }
            StartError::DataDir { source, .. } if is_full(source) => Some(Ending::DiskFull),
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
        "the folder {} is empty, but node {node} at {endpoint} has the log of a cluster that node {id} is part of: what \
         node {id} had acknowledged would be forgotten, so it neither votes nor counts. Nothing was stored\n\
         hint: if its disk is only not mounted, mount it and start the node again; if it is lost, replace the node: \
         `rekindle cluster replace {id}` says how. The others go on while they are a majority. If the log of node {node} is \
         the left-over of an older cluster, empty that folder instead",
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
        "node {id} is not part of the cluster that node {node} at {endpoint} is part of: its nodes are {members}. Nothing \
         was stored\nhint: check --id and --peers; a node that is to join a cluster which runs is started with --join {endpoint} \
         instead of --peers"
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
        "the folder {} is part of another cluster than node {node} at {endpoint}, though both may have the same name\n\
         hint: check that each node has its own folder and its own peers; an older cluster may have left that folder. If the cluster \
         was restored from a snapshot, its other nodes join it with empty folders",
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
        "the folder {} is older than what node {id} has acknowledged: its log ends with entry {end}, and node {node} at \
         {endpoint}, which leads, has the word of node {id} for all up to {acknowledged}. What was acknowledged since would be \
         forgotten, so it neither votes nor counts any more\nhint: a node's folder is never put back from a copy; replace the node: \
         `rekindle cluster replace {id}` says how",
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
        "node {id} speaks the feature levels {} to {highest}, and the cluster is at {level}, says node {node} at {endpoint}: it could \
         not apply the log as the others do, and takes no part\n{}",
        Level::LOWEST,
        if level > highest {
            HINT_OF_LEVEL
        } else {
            "hint: start it with the release of the other nodes, and go to this one through those between them"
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
        "node {id} speaks no feature level above {highest}, and the cluster has gone on to {level}: it could not apply the log as the \
         others do, and takes no part\n{HINT_OF_LEVEL}"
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
        "node {id} cannot take part with the folder {}: {message}\nhint: nothing was stored in it yet; empty it and start the node \
         again, and the cluster gives it a new number",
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
        "node {id} was removed from the cluster{}, and takes no part in it any more\nhint: the folder {} is of no more use; to \
         take part again, start a node on an empty folder with --join",
        by.map(|by| format!(", says node {by}")).unwrap_or_default(),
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
