//! Defines the settings with which a node starts, such as its id, peers, data directory and Raft timings.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rekindle_model::cluster::features::Level;
use rekindle_model::ids::NodeId;
use rekindle_net::secret::ClusterSecret;
use rekindle_net::server::incoming::ConnectionLimits;
use rekindle_net::transport::Transport;
use rekindle_rpc::{Client, ClientError};

use crate::net::connector::Connector;
use crate::runtime::clock::{Clock, SystemClock};
use crate::storage::Disk;
use crate::storage::free_space::FreeSpace;
use crate::storage::writer::WriterMode;

/// The configuration of one node. All initial nodes of a cluster get the same `cluster` and `peers`, at every start.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// This node. One of `peers`.
    pub id: NodeId,
    /// Name of the cluster. A data directory belongs to one cluster permanently.
    pub cluster: String,
    /// The data directory. Created if it does not exist.
    pub data_dir: PathBuf,
    /// The initial nodes of the cluster, including this one, with their `host:port` endpoints. A node that joins later
    /// lists only itself.
    pub peers: BTreeMap<NodeId, String>,
    /// Endpoints of any nodes of the cluster that this node joins or has joined. Empty for an initial node.
    pub join: Vec<String>,
    /// Authenticates nodes and agents. Without a secret, any client that reaches this node can impersonate them.
    pub secret: Option<ClusterSecret>,
    /// The transport for incoming and outgoing connections.
    pub transport: Transport,
    /// How long an agent may run its workers after its last renewal.
    pub lease_ttl: Duration,
    /// The node accepts no new work with fewer free bytes than this on its disk. `None` derives it from the disk size.
    pub keep_free: Option<u64>,
    /// How long a new node must keep up with the log before it is promoted to voter.
    pub vote_after: Duration,
    /// How long all nodes and agents must support a higher feature level before the leader raises it. Until then, a
    /// downgrade to the previous release is possible.
    pub raise_after: Duration,
    /// The highest feature level that this node advertises, which caps the cluster's level as an older release would.
    pub highest_level: Level,
    /// Requests per second that this node accepts for each token.
    pub token_rate: NonZeroU32,
    /// Bytes of stored sessions above which this node, as the leader, rejects new sessions. `None` derives it from the
    /// size of the disk.
    pub history_budget: Option<u64>,
    /// How long after its end this node, as the leader, moves an app session to the blob store. `None` leaves it on the nodes.
    pub archive_after: Option<Duration>,
    /// How long an app session waits before this node, as the leader, offloads it.
    pub offload_after: Duration,
    /// Attached workers run on this host and hold no lease, so that a breakpoint does not end one.
    pub embedded_workers: bool,
    /// Where callbacks reach the HTTP API, such as `https://rekindle.example.org`; empty if it is not known.
    pub public_url: String,
    /// Limits on incoming connections.
    pub connections: ConnectionLimits,
    /// Raft timings.
    pub timings: Timings,
    /// When the log is compacted into a snapshot.
    pub compaction: Compaction,
}

/// Raft timings.
///
/// The defaults were measured on loopback: the leader's death costs about a third of a second, and full load does not
/// cause elections. They fit round trips of up to half of `election_min`: a candidate needs two rounds (pre-vote and
/// vote), which should finish before the next candidate starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timings {
    /// The interval between the leader's heartbeats. It is up to twice as long while the log does not grow.
    pub heartbeat: Duration,
    /// Lower bound of the random election timeout.
    pub election_min: Duration,
    /// Upper bound of the random election timeout.
    pub election_max: Duration,
    /// A replication stream is reopened after this long without a response.
    pub replication_timeout: Duration,
    /// A snapshot must be received and installed within this time.
    pub snapshot_timeout: Duration,
    /// A node whose disk has not finished a write within this time accepts no work and does not lead until the write
    /// finishes.
    pub disk_stall_timeout: Duration,
    /// A node exits if a disk write takes longer than this.
    pub disk_timeout: Duration,
}

impl Timings {
    /// How long another node may take to accept a connection or to identify itself: three round trips with TLS, and
    /// then one more. It is derived from the election timeout, which bounds a round trip.
    pub(crate) fn connect_timeout(&self) -> Duration {
        (self.election_min * 5 / 2).max(Duration::from_millis(500))
    }
}

/// When the log is compacted into a snapshot, and how much of it is kept. Large entries count as several: see
/// [`ENTRY_BYTES`](Compaction::ENTRY_BYTES).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compaction {
    /// Number of entries after which a snapshot is due.
    pub snapshot_after: u64,
    /// The apply time that forces a snapshot. A snapshot costs as much as the whole state, so one that is due is
    /// deferred while the new entries are small by comparison. Once they have taken this long to apply, it is built
    /// anyway, because a restart would have to replay them. With zero, only the number of entries counts.
    pub replay: Duration,
    /// Entries kept behind a snapshot, so that a slow follower need not take the snapshot.
    pub keep: u64,
    /// Entries are purged this many at a time.
    pub purge_batch: u64,
}

impl NodeConfig {
    /// The default [`token_rate`](NodeConfig::token_rate): a small fraction of a node's capacity.
    pub const TOKEN_RATE: NonZeroU32 = NonZeroU32::new(5_000).expect("not 0");

    /// A configuration with default values for all optional settings.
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
            keep_free: None,
            vote_after: Duration::from_secs(10),
            raise_after: Duration::from_mins(10),
            highest_level: Level::HIGHEST,
            token_rate: Self::TOKEN_RATE,
            history_budget: None,
            archive_after: None,
            offload_after: Duration::from_secs(30),
            embedded_workers: false,
            public_url: String::new(),
            connections: ConnectionLimits::default(),
            timings: Timings::default(),
            compaction: Compaction::default(),
        }
    }

    /// A client for other nodes, with this node's secret and transport.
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
    /// The timeout for a heartbeat's response. Just below the election timeout, after which a response is useless.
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
    /// A batch of entries counts as at least one entry per this many bytes.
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
    /// Monotonic time and wall-clock time.
    pub clock: Arc<dyn Clock>,
    /// The storage backend; `None` means `RocksDB` in the data directory.
    pub disk: Option<Arc<dyn Disk>>,
    /// Reports free disk space. `None` uses the file system of the data directory, or unlimited space if there is no
    /// such directory.
    pub free_space: Option<Arc<dyn FreeSpace>>,
    /// Where disk writes run.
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
