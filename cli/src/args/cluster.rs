//! `rekindle cluster …`

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

/// `cluster`
#[derive(Subcommand, Debug)]
pub(crate) enum Cluster {
    /// Show nodes, leader, log, and agents
    Status {
        /// Ask just one node, also one that does not know a leader
        #[arg(long)]
        stale: bool,
    },
    /// List the nodes of the cluster: where they are, and which of them vote
    Members {
        /// Ask just one node, also one that does not know a leader
        #[arg(long)]
        stale: bool,
    },
    /// Make a place for a new node, say how to start it, and wait until it votes
    Add {
        /// Where the other nodes will reach it, host:port
        endpoint: String,
        #[command(flatten)]
        newcomer: Newcomer,
    },
    /// Give a node its vote as soon as it has the log, without waiting for it to keep up for a while
    Promote {
        /// Its number
        node: u64,
    },
    /// Take a node out for good. If it runs, it ends by itself
    Remove {
        /// Its number
        node: u64,
    },
    /// Take a node out that is gone, or has lost its disk, make a place for a new one, and wait until that votes
    Replace {
        /// Its number; the new node gets another one
        node: u64,
        /// Where the other nodes will reach the new node, host:port; without it, where the old one was
        #[arg(long, value_name = "ENDPOINT")]
        at: Option<String>,
        #[command(flatten)]
        newcomer: Newcomer,
    },
    /// Let another node lead
    TransferLeader {
        /// The number of the node that is to lead; without it, whichever is fit
        #[arg(value_name = "NODE")]
        to: Option<u64>,
    },
    /// Show the feature level, and what a higher one waits for: see docs/guides/nodes.md
    Level {
        /// Raise it now, without waiting for a time of calm. No release can be run from then on that does not speak it
        #[arg(long)]
        raise: bool,
    },
    /// The whole state of a cluster in a file, and a new cluster that begins with it
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Make a secret for a new cluster, by which its nodes and agents know each other
    Secret {
        /// The file to write it to, readable by its owner only; it must not exist
        file: PathBuf,
    },
    /// Replace the secret in --secret-file while the cluster runs
    #[command(subcommand)]
    RotateSecret(RotateSecret),
    /// Create a new cluster from the one node that survived the loss of the quorum
    ///
    /// Stop that node first. Without --accept-data-loss this only prints what may be lost.
    Rebuild(Rebuild),
    /// Tokens, by which clients show what they may do
    #[command(subcommand)]
    Token(TokenCommand),
}

/// `cluster rotate-secret`
#[derive(Subcommand, Debug)]
pub(crate) enum RotateSecret {
    /// Add a new secret to the file; then copy the file to every node and agent
    Begin,
    /// Check that every node and agent accepts the new secret, and remove the old one from the file; then copy the file again
    Finish {
        /// Skip the check
        #[arg(long)]
        force: bool,
    },
}

/// `cluster rebuild`
#[derive(Args, Debug)]
pub(crate) struct Rebuild {
    /// Data directory of the surviving node. It keeps its data, but no node starts on it afterwards
    #[arg(long, value_name = "DIR")]
    pub(crate) from: PathBuf,
    /// Directory of the new node
    #[arg(long)]
    pub(crate) data_dir: PathBuf,
    /// Where others will reach the new node, host:port
    #[arg(long, value_name = "ENDPOINT")]
    pub(crate) at: String,
    /// A blob store of the agents, in which large checkpoints are copied for the new cluster; can be repeated
    #[arg(long, value_name = "URL")]
    pub(crate) blobs: Vec<String>,
    /// Rebuild, although changes that only the lost nodes had are undone
    #[arg(long)]
    pub(crate) accept_data_loss: bool,
}

/// `cluster snapshot`
#[derive(Subcommand, Debug)]
pub(crate) enum SnapshotCommand {
    /// Write the state of the cluster to a file, readable by its owner only
    ///
    /// Large checkpoints are copied from the agents' blob stores into the same file, so this host needs access to those stores.
    Save {
        /// The file. What is there stays until the new one is whole
        file: PathBuf,
        /// A blob store to read instead of those that the agents report; can be repeated
        #[arg(long, value_name = "URL")]
        blobs: Vec<String>,
        /// Write the file even if a blob store is unreachable, without the checkpoints in that store
        #[arg(long)]
        allow_incomplete: bool,
    },
    /// Read a whole file, and say what is in it and whether anything in it has changed
    Verify {
        /// The file
        file: PathBuf,
    },
    /// Make the data directory of a node that begins a new cluster with what is in a file
    ///
    /// Nodes and agents of the old cluster have no part in the new one, which gets an identity of its own.
    Restore {
        /// The file
        file: PathBuf,
        /// Directory of the new node
        #[arg(long)]
        data_dir: PathBuf,
        /// Where others will reach the new node, host:port
        #[arg(long, value_name = "ENDPOINT")]
        at: String,
        /// The blob store of the new agents, to which large checkpoints are written; by default the stores that they came from
        #[arg(long, value_name = "URL")]
        blobs: Option<String>,
        /// Name of the new cluster; without it, that of the old one
        #[arg(long)]
        cluster: Option<String>,
    },
}

/// `cluster token`
#[derive(Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// Make a token. The cluster keeps a digest of it: whoever loses the file needs another one
    Create {
        /// What to call it
        name: String,
        /// The file to write it to, readable by its owner only; it must not exist
        file: PathBuf,
        /// The permission that the token grants
        #[arg(long = "permission", alias = "right", value_name = "PERMISSION", default_value = "read", value_enum)]
        right: Right,
        /// Limit it to sessions whose names have this prefix
        #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
        sessions: String,
    },
    /// List tokens, and what they are for
    List,
    /// Revoke a token at once; open watches that use it end too
    Revoke {
        /// Its name
        name: String,
    },
}

/// What the bearer of a token may do. Each includes those before it.
#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Right {
    /// See sessions, protocols, nodes, agents, and what workers say.
    Read,
    /// Register protocols and command sessions: have any program run.
    Operate,
    /// Command nodes and agents, and make tokens.
    Admin,
}

/// Of a node that is to come.
#[derive(Args, Debug)]
pub(crate) struct Newcomer {
    /// Do not wait until the new node votes
    #[arg(long)]
    pub(crate) no_wait: bool,
}
