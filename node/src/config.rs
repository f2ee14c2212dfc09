//! What a node is told when it starts.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rekindle_net::secret::ClusterSecret;
use rekindle_net::server::incoming::ConnectionLimits;
use rekindle_net::transport::Transport;
use rekindle_rpc::{Client, ClientError};
use rekindle_statemachine::features::Level;
use rekindle_statemachine::ids::NodeId;

use crate::net::connector::Connector;
use crate::runtime::clock::{Clock, SystemClock};
use crate::storage::Disk;
use crate::storage::free_space::FreeSpace;
use crate::storage::writer::WriterMode;

/// A node of a cluster. Every node that the cluster begins with is given the same `cluster` and `peers`, at every start.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// This node. One of `peers`.
    pub id: NodeId,
    /// Name of the cluster. A data folder belongs to one cluster for good.
    pub cluster: String,
    /// Where everything is kept. Made if it does not exist.
    pub data_dir: PathBuf,
    /// Every node that the cluster begins with, and its endpoint, `host:port`, this one included. Of a node that joins
    /// later, itself alone.
    pub peers: BTreeMap<NodeId, String>,
    /// Endpoints of nodes of the cluster that this node joins, or has joined; any of them. Empty for one that the cluster
    /// begins with.
    pub join: Vec<String>,
    /// What nodes and agents know each other by; without one, whoever reaches this node may speak for them.
    pub secret: Option<ClusterSecret>,
    /// How connections to this node are made, and those that it makes.
    pub transport: Transport,
    /// How long an agent may run its workers after its last renewal.
    pub lease_ttl: Duration,
    /// How long an agent may owe the position of a frozen role, or its word that it has let go of one that it has lost. Then another
    /// one gets the role, if one can have it, or the lease is not renewed any more.
    pub position_timeout: Duration,
    /// How long an agent may owe the acknowledgement of a role that it was ordered to restore, before
    /// another one gets the role, if one can have it.
    /// A worker that replays takes as long as its program does, so this is for what hangs, not for what is slow.
    pub restore_timeout: Duration,
    /// With less than this many bytes free on its disk the node takes no new work; `None` is what fits the disk.
    pub keep_free: Option<u64>,
    /// How long a node that was added must have kept up with the log before it gets a vote.
    pub vote_after: Duration,
    /// How long all nodes and agents must have spoken a higher feature level before it is raised. Until then the release before can be run
    /// again.
    pub raise_after: Duration,
    /// The node takes part in no higher feature level, as if it were of an earlier release: so none is raised above it.
    pub highest_level: Level,
    /// Requests a second that this node answers for each token.
    pub token_rate: NonZeroU32,
    /// Bytes of finished sessions on disk above which this node, as the leader, rejects new sessions.
    pub history_budget: u64,
    /// Where callbacks reach the HTTP API, such as `https://rekindle.example.org`; empty if it is not known.
    pub public_url: String,
    /// Of the connections to this node.
    pub connections: ConnectionLimits,
    /// Of the consensus.
    pub timings: Timings,
    /// When the log is made into a snapshot.
    pub compaction: Compaction,
}

/// Timings of the consensus.
///
/// The defaults were measured on loopback: the leader's death costs about a third of a second, and full load does not
/// cause elections. They fit round trips of up to half of `election_min`: a node that stands for election asks twice, and
/// is to be heard before the next one stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timings {
    /// How often the leader is heard from.
    pub heartbeat: Duration,
    /// A follower that hears nothing for a random time between this …
    pub election_min: Duration,
    /// … and this asks whether it may lead.
    pub election_max: Duration,
    /// A replication stream without an answer for this long is opened anew.
    pub replication_timeout: Duration,
    /// A snapshot must be received and installed within this time.
    pub snapshot_timeout: Duration,
    /// A node whose disk has not finished a write within this time accepts no work and does not lead until the write
    /// finishes.
    pub disk_stall_timeout: Duration,
    /// One whose disk has not finished it within this time ends.
    pub disk_timeout: Duration,
}

impl Timings {
    /// How long another node may take to accept a connection or to identify itself: three round trips with TLS, and
    /// then one more. It is derived from the election timeout, which bounds a round trip.
    pub(crate) fn connect_timeout(&self) -> Duration {
        (self.election_min * 5 / 2).max(Duration::from_millis(500))
    }
}

/// When the log is made into a snapshot, and how much of it is kept. Large entries count as several: see
/// [`ENTRY_BYTES`](Compaction::ENTRY_BYTES).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// Entries since the last snapshot.
    pub snapshot_after: u64,
    /// A snapshot costs what the whole state does, however little has changed. So one that is due waits while those entries are few bytes
    /// beside it. But once they took this long to apply, one is made however few they are: a node that starts has to do that again.
    /// With zero, only their number counts.
    pub replay: Duration,
    /// Entries kept behind a snapshot, so that a slow follower need not take the snapshot.
    pub keep: u64,
    /// Entries are purged this many at a time.
    pub purge_batch: u64,
}

impl NodeConfig {
    pub const HISTORY_BUDGET: u64 = 16 << 30;

    /// What [`token_rate`](NodeConfig::token_rate) is if nothing else is said: a small part of what a node can do.
    pub const TOKEN_RATE: NonZeroU32 = NonZeroU32::new(5_000).expect("not 0");

    /// A node with the defaults for everything that can have one.
    pub fn new(
        id: NodeId,
        cluster: impl Into<String>,
        data_dir: impl Into<PathBuf>,
        peers: BTreeMap<NodeId, String>,
    ) -> Self {
        NodeConfig {
            id,
            cluster: cluster.into(),
            data_dir: data_dir.into(),
            peers,
            join: Vec::new(),
            secret: None,
            transport: Transport::default(),
            lease_ttl: Duration::from_secs(3),
            position_timeout: Duration::from_secs(5),
            restore_timeout: Duration::from_mins(5),
            keep_free: None,
            vote_after: Duration::from_secs(10),
            raise_after: Duration::from_mins(10),
            highest_level: Level::HIGHEST,
            token_rate: Self::TOKEN_RATE,
            history_budget: Self::HISTORY_BUDGET,
            public_url: String::new(),
            connections: ConnectionLimits::default(),
            timings: Timings::default(),
            compaction: Compaction::default(),
        }
    }

    /// A client of other nodes, as which this one comes to them.
    pub(crate) fn client<S: AsRef<str>>(&self, nodes: impl IntoIterator<Item = S>) -> Result<Client, ClientError> {
        let client = Client::connect(nodes)?.with_secret(self.secret.as_ref());
        Ok(client.with_transport(self.transport.clone()))
    }

    /// Where the others reach this node.
    pub(crate) fn endpoint(&self) -> &str {
        self.peers.get(&self.id).map_or("", String::as_str)
    }
}

impl Timings {
    /// How long an answer to a heartbeat is waited for: as long as it can be of use, since whoever hears nothing for
    /// longer stands for election.
    pub(crate) fn answer_timeout(&self) -> Duration {
        self.election_min * 7 / 8
    }
}

impl Default for Timings {
    fn default() -> Self {
        Timings {
            heartbeat: Duration::from_millis(40),
            election_min: Duration::from_millis(120),
            election_max: Duration::from_millis(180),
            replication_timeout: Duration::from_secs(1),
            snapshot_timeout: Duration::from_secs(30),
            disk_stall_timeout: Duration::from_secs(2),
            disk_timeout: Duration::from_mins(1),
        }
    }
}

impl Compaction {
    /// Entries count at least as one for each so many bytes that they have together.
    pub const ENTRY_BYTES: u64 = 64;
}

impl Default for Compaction {
    fn default() -> Self {
        Compaction { snapshot_after: 20_000, replay: Duration::from_secs(1), keep: 10_000, purge_batch: 1_000 }
    }
}

/// The dependencies that a simulation replaces. [`Environment::default`] uses the real ones.
#[derive(Clone)]
pub struct Environment {
    /// Time that passes, and time that is shown.
    pub clock: Arc<dyn Clock>,
    /// Where bytes are kept; `None` is `RocksDB` in the data folder.
    pub disk: Option<Arc<dyn Disk>>,
    /// Reports free disk space. `None` uses the file system of the data directory, or unlimited space if there is no
    /// such directory.
    pub free_space: Option<Arc<dyn FreeSpace>>,
    /// Who writes them.
    pub writer: WriterMode,
    /// How other nodes are reached.
    pub connector: Arc<dyn Connector>,
}

impl Default for Environment {
    fn default() -> Self {
        Environment {
            clock: Arc::new(SystemClock::default()),
            disk: None,
            free_space: None,
            writer: WriterMode::Thread,
            connector: Arc::new(Transport::default()),
        }
    }
}
