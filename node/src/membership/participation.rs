//! Whether this node may take part in a cluster, and in which.
//!
//! An empty folder neither votes nor counts: it may be that of a node that lost its disk, and would then help to forget
//! what it had acknowledged. A folder is let in by the identity of its cluster, which is written when the cluster begins.
//!
//! Invariants
//! * the identity is on disk before anybody hears of it, and before this node answers anything about the log;
//! * it never changes;
//! * a folder with a log but without an identity was begun by a release that had none, and goes on without.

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
/// Of [`ClusterIdentity`].
pub(crate) const IDENTITY_FORMAT: Format = Format::disk("cluster's identity", 1);

/// Tells a cluster from every other one, whatever their names.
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
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// The cluster that the data directory belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Affiliation {
    /// Of nothing yet.
    None,
    /// Of this cluster.
    Of(ClusterIdentity),
    /// Of a cluster that a release without identities began.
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

/// The part that this node has, on disk and in memory.
pub(crate) struct Participation {
    writer: Writer,
    /// What this node was started with.
    peers: Peers,
    affiliation: watch::Sender<Affiliation>,
    /// Held while an identity is written, so that there is never a second one. Guards the order, no data.
    joining: Mutex<()>,
}

/// Why a node does not become part of a cluster that begins.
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
    /// As the disk has it; `history` is whether there is a log.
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

    /// Its changes: there is at most one.
    pub(crate) fn changes(&self) -> watch::Receiver<Affiliation> {
        self.affiliation.subscribe()
    }

    /// Becomes part of a cluster that begins. Returns when that is on disk.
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

/// Makes a folder part of a cluster.
pub(crate) fn keep(identity: ClusterIdentity) -> Op {
    let value = IDENTITY_FORMAT.encode(&identity).into();
    Op::Put { table: Table::Meta, key: Bytes::from_static(IDENTITY_KEY), value }
}

/// Keeps the consensus from answering anybody while this node has no part in the cluster.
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
