//! Declares the subcommands and flags of `rekindle cluster`, which manages a cluster's nodes, backups, tokens and keys.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};

/// `cluster`
#[derive(Subcommand, Debug)]
pub(crate) enum Cluster {
    /// Show whether the cluster can work, and its nodes, leader, log and agents
    Status {
        /// Read the local, possibly stale view of one node; works without a leader
        #[arg(long)]
        stale: bool,
    },
    /// List the cluster's nodes with their addresses and voting status
    Members {
        /// Read the local, possibly stale view of one node; works without a leader
        #[arg(long)]
        stale: bool,
    },
    /// Add a node to the cluster, print how to start it, and wait until it becomes a voter
    Add {
        /// The host:port at which the other nodes will reach the new node
        endpoint: String,
        #[command(flatten)]
        newcomer: JoinFlags,
    },
    /// Make a node a voter as soon as it has caught up with the log, without the usual stabilisation period
    Promote {
        /// Id of the node
        node: u64,
    },
    /// Remove a node permanently. If it is running, it shuts down
    Remove {
        /// Id of the node
        node: u64,
    },
    /// Replace a node that has failed or lost its disk, and wait until the new node becomes a voter
    Replace {
        /// Id of the node to replace; the new node gets a different id
        node: u64,
        /// The host:port at which the other nodes will reach the new node; by default the old node's address
        #[arg(long, value_name = "ENDPOINT")]
        at: Option<String>,
        #[command(flatten)]
        newcomer: JoinFlags,
    },
    /// Transfer leadership to another node
    TransferLeader {
        /// Id of the new leader; by default any eligible node
        #[arg(value_name = "NODE")]
        to: Option<u64>,
    },
    /// Show the cluster's feature level and what blocks a higher one; see docs/guides/operating/upgrades.md
    Level {
        /// Raise the level now, without the waiting period. Releases that do not support the new level can no longer run
        #[arg(long)]
        raise: bool,
    },
    /// Back up the cluster's state to a file, or restore a new cluster from one
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Generate the secret with which the nodes and agents of a new cluster authenticate each other
    Secret {
        /// The file to create, readable only by its owner; it must not exist
        file: PathBuf,
    },
    /// Replace the secret in --secret-file while the cluster runs
    #[command(subcommand)]
    RotateSecret(RotateSecret),
    /// Create a new cluster from the one node that survived the loss of the quorum
    ///
    /// Stop that node first. Without --accept-data-loss this only prints what may be lost.
    Rebuild(Rebuild),
    /// Manage the access tokens of clients
    #[command(subcommand)]
    Token(TokenCommand),
    /// Manage the key of encryption at rest
    #[command(subcommand)]
    Key(KeyCommand),
}

/// `cluster key`
#[derive(Subcommand, Debug)]
pub(crate) enum KeyCommand {
    /// Generate a key for --key-file
    Create {
        /// The file to create, readable only by its owner; it must not exist
        file: PathBuf,
    },
    /// Add a new key to the file. Nodes and agents switch to it when they restart
    Rotate {
        /// The key file
        file: PathBuf,
    },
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
    /// Data directory of the new node
    #[arg(long)]
    pub(crate) data_dir: PathBuf,
    /// The host:port at which the new node will be reachable
    #[arg(long, value_name = "ENDPOINT")]
    pub(crate) at: String,
    /// A blob store of the agents, in which large checkpoints and values are copied for the new cluster; may be repeated
    #[arg(long, value_name = "URL")]
    pub(crate) blobs: Vec<String>,
    /// Rebuild even though changes stored only on the lost nodes are discarded
    #[arg(long)]
    pub(crate) accept_data_loss: bool,
}

/// `cluster snapshot`
#[derive(Subcommand, Debug)]
pub(crate) enum SnapshotCommand {
    /// Write the state of the cluster to a file, readable by its owner only. A file that it replaces keeps its group's access, unless it was public
    ///
    /// Large checkpoints and large values of apps are copied from the agents' blob stores into the same file, so this host needs
    /// access to those stores.
    Save {
        /// The snapshot file. An existing file is replaced only when the new one is complete
        file: PathBuf,
        /// A blob store to read instead of those that the agents report; may be repeated
        #[arg(long, value_name = "URL")]
        blobs: Vec<String>,
        /// Write the file even if a blob store is unreachable, without the checkpoints and values in that store
        #[arg(long)]
        allow_incomplete: bool,
    },
    /// Verify the integrity of a snapshot file and summarise its contents
    Verify {
        /// The snapshot file
        file: PathBuf,
    },
    /// Restore a snapshot into a data directory for the first node of a new cluster
    ///
    /// The new cluster has its own identity, so it does not accept nodes or agents of the old one.
    Restore {
        /// The snapshot file
        file: PathBuf,
        /// Data directory of the new node
        #[arg(long)]
        data_dir: PathBuf,
        /// The host:port at which the new node will be reachable
        #[arg(long, value_name = "ENDPOINT")]
        at: String,
        /// The blob store of the new agents, to which large checkpoints and values are written; by default their original stores
        #[arg(long, value_name = "URL")]
        blobs: Option<String>,
        /// Name of the new cluster; by default the name of the old one
        #[arg(long)]
        cluster: Option<String>,
    },
}

/// `cluster token`
#[derive(Subcommand, Debug)]
pub(crate) enum TokenCommand {
    /// Create a token. The cluster stores only its digest, so a lost token cannot be recovered
    Create {
        /// Name of the token
        name: String,
        /// The file to create, readable only by its owner; it must not exist
        file: PathBuf,
        /// The permission that the token grants
        #[arg(long = "permission", value_name = "PERMISSION", default_value = "read", value_enum)]
        right: Permission,
        /// Restrict the token to sessions whose names have this prefix
        #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
        sessions: String,
        /// Restrict the token to apps whose names have this prefix: their deployments, schedules and sessions, and the children that
        /// those may start
        #[arg(long, value_name = "PREFIX", default_value = "", hide_default_value = true)]
        apps: String,
        /// Create a worker token that only attaches workers of exactly this app, and has no access to its sessions
        #[arg(long, value_name = "APP", group = "served", conflicts_with_all = ["right", "sessions", "apps"])]
        serve: Option<String>,
        /// Like --serve, but the token also starts, reads, signals and controls all sessions of the app
        #[arg(long, value_name = "APP", group = "served", conflicts_with_all = ["right", "sessions", "apps"])]
        worker: Option<String>,
        /// Restrict a worker token to serving this role; may be repeated
        #[arg(long = "role", value_name = "ROLE", requires = "served", value_delimiter = ',')]
        roles: Vec<String>,
        /// Show placeholders for values, labels, errors and logs, and refuse deployments and exports
        #[arg(long, conflicts_with = "served")]
        no_values: bool,
        /// Make the token expire after this time, such as 8h
        #[arg(long, value_name = "TIME", value_parser = rekindle_files::parse_duration)]
        expires_in: Option<Duration>,
    },
    /// List tokens and their permissions
    List,
    /// Revoke a token at once; open watches that use it end too
    Revoke {
        /// Name of the token
        name: String,
    },
}

/// The permission of a token. Each includes those before it.
#[derive(ValueEnum, Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Permission {
    /// View sessions, protocols, nodes, agents and worker logs.
    Read,
    /// Also deploy apps and control sessions, which allows running any program.
    Operate,
    /// Also manage nodes and agents, and create tokens.
    Admin,
}

/// Flags for adding a node.
#[derive(Args, Debug)]
pub(crate) struct JoinFlags {
    /// Do not wait until the new node becomes a voter
    #[arg(long)]
    pub(crate) no_wait: bool,
}
