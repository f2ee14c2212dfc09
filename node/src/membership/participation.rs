//! Stores the identity of the cluster to which this node belongs, and decides whether the node may take part in its Raft group.
//!
//! A node with an empty data directory neither votes nor counts towards a quorum: it may have lost its disk, and could
//! then cause the loss of entries that it had acknowledged. It may participate once it has stored the cluster's
//! identity.
//!
//! Invariants
//! * the identity is on disk before the node reports it, and before the node answers any Raft call;
//! * the identity never changes;
//! * a directory with a log but no identity comes from a release that predates identities, and continues without one.

use std::fmt;
use std::io;

use bytes::Bytes;
use rekindle_proto::payload::Format;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};
use tonic::service::Interceptor;
use tonic::{Request, Status};

use crate::membership::peers::{self, Peers};
use crate::storage::writer::Writer;
use crate::storage::{Disk, Op, Table};

const IDENTITY_KEY: &[u8] = b"identity";
/// The stored format of [`ClusterIdentity`].
pub(crate) const IDENTITY_FORMAT: Format = Format::disk("cluster's identity", 1);

/// Distinguishes a cluster from all others, even those with the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ClusterIdentity([u8; 16]);

impl ClusterIdentity {
    pub(crate) fn random() -> Self {
        ClusterIdentity(rand::random())
    }

    #[cfg(test)]
    pub(crate) const fn of_byte(byte: u8) -> Self {
        ClusterIdentity([byte; 16])
    }

    pub(crate) fn from_wire(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(ClusterIdentity)
    }

    pub(crate) fn to_wire(self) -> Vec<u8> {
        self.0.to_vec()
    }
}

impl fmt::Display for ClusterIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

/// The cluster that the data directory belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Affiliation {
    /// The node belongs to no cluster yet.
    None,
    /// The node belongs to this cluster.
    Of(ClusterIdentity),
    /// The node belongs to a cluster created by a release that predates identities.
    Unnamed,
}

impl Affiliation {
    pub(crate) fn identity(self) -> Option<ClusterIdentity> {
        match self {
            Affiliation::Of(identity) => Some(identity),
            Affiliation::None | Affiliation::Unnamed => None,
        }
    }
}

/// This node's cluster affiliation, on disk and in memory.
pub(crate) struct Participation {
    writer: Writer,
    /// The peers that this node was started with.
    peers: Peers,
    affiliation: watch::Sender<Affiliation>,
    /// Serializes writes of the identity, so that only one is ever stored.
    joining: Mutex<()>,
}

/// Why a node cannot accept a cluster's identity.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error("this node already belongs to another cluster, {0}")]
    Elsewhere(ClusterIdentity),
    #[error("this node already belongs to a cluster that an earlier release created without an identity")]
    Unnamed,
    #[error(transparent)]
    Disk(#[from] io::Error),
}

impl Participation {
    /// Loads the affiliation from disk. `history` is whether the node has a log.
    pub(crate) fn open(disk: &dyn Disk, writer: Writer, peers: Peers, history: bool) -> io::Result<Self> {
        let affiliation = match stored(disk)? {
            Some(identity) => Affiliation::Of(identity),
            None if history => Affiliation::Unnamed,
            None => Affiliation::None,
        };
        Ok(Participation { writer, peers, affiliation: watch::Sender::new(affiliation), joining: Mutex::default() })
    }

    pub(crate) fn affiliation(&self) -> Affiliation {
        *self.affiliation.borrow()
    }

    /// Subscribes to the affiliation, which changes at most once.
    pub(crate) fn changes(&self) -> watch::Receiver<Affiliation> {
        self.affiliation.subscribe()
    }

    /// Accepts a cluster's identity. Returns once it is on disk.
    pub(crate) async fn join(&self, identity: ClusterIdentity) -> Result<(), JoinError> {
        let _one_at_a_time = self.joining.lock().await;
        match self.affiliation() {
            Affiliation::Of(own) if own == identity => return Ok(()),
            Affiliation::Of(own) => return Err(JoinError::Elsewhere(own)),
            Affiliation::Unnamed => return Err(JoinError::Unnamed),
            Affiliation::None => {}
        }
        self.writer.commit(vec![peers::keep(&self.peers), keep(identity)]).await?;
        self.affiliation.send_replace(Affiliation::Of(identity));
        Ok(())
    }
}

/// The cluster that a disk belongs to.
pub(crate) fn stored(disk: &dyn Disk) -> io::Result<Option<ClusterIdentity>> {
    let decode = |bytes: Vec<u8>| IDENTITY_FORMAT.decode(&bytes);
    disk.get(Table::Meta, IDENTITY_KEY)?
        .map(decode)
        .transpose()
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// The write that stores the cluster's identity.
pub(crate) fn keep(identity: ClusterIdentity) -> Op {
    let value = IDENTITY_FORMAT.encode(&identity).into();
    Op::Put { table: Table::Meta, key: Bytes::from_static(IDENTITY_KEY), value }
}

/// Rejects Raft calls while this node belongs to no cluster.
#[derive(Clone)]
pub(crate) struct Gate(watch::Receiver<Affiliation>);

impl Gate {
    pub(crate) fn of(participation: &Participation) -> Self {
        Gate(participation.changes())
    }
}

impl Interceptor for Gate {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        match *self.0.borrow() {
            Affiliation::Of(_) | Affiliation::Unnamed => Ok(request),
            Affiliation::None => {
                Err(Status::unavailable("the directory of this node is empty: it is not a member of the cluster"))
            }
        }
    }
}
