//! Names and numbers that identify things in the log, and the secret by which a session's agents know each other.

use std::cmp::Ordering;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::cost;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    };
}

macro_rules! name {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub struct $name(pub String);

        impl Ord for $name {
            fn cmp(&self, other: &Self) -> Ordering {
                cost::count_access();
                self.0.cmp(&other.0)
            }
        }

        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }
    };
}

number!(
    /// A node of the cluster.
    NodeId(u64)
);
number!(
    /// Which run of an agent process: random, chosen by the agent when it starts.
    AgentInstance(u64)
);
number!(
    /// What an agent has on disk: random, chosen when its store was made, and gone with it. See [`StoreId::NONE`].
    StoreId(u64)
);
number!(
    /// Which session of a name: the log index of the entry that started it. A name may be used again once its session
    /// was deleted or forgotten; whatever is said of a session names its generation too.
    Generation(u64)
);
number!(
    /// Which process plays a role: 1 for the first, higher with each restart.
    Incarnation(u64)
);
number!(
    /// Grows by one with each recovery of a session; fences orders and reports.
    Epoch(u64)
);
number!(
    /// A recovery of a session, from 1. 0 is the launch, which is a recovery to the start.
    RecoveryNumber(u32)
);
number!(
    /// Milliseconds since the Unix epoch, as the entries of the log carry it; never decreases.
    EntryTime(u64)
);
name!(
    /// A local supervisor: one per host, named by who runs it.
    AgentId
);
name!(
    /// A running instance of a protocol.
    SessionId
);
name!(
    /// A registered protocol: its name and a digest of its image, `Crawl@1f3c…`.
    ProtocolId
);
name!(
    /// What people call a token by.
    TokenName
);

impl SessionId {
    /// What its name has before the first `-`: `ci` of `ci-17`. A name without one is in no namespace.
    pub fn namespace(&self) -> Option<&str> {
        self.0.split_once('-').map(|(namespace, _)| namespace)
    }
}

/// Names one request of one client, for deduplication. Random.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RequestId(pub [u8; 16]);

impl fmt::Debug for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// What the agents of one session know and nobody else: what they tell each other of it is proved with this. Random,
/// made by who proposes the session; never shown.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionSecret([u8; 32]);

impl SessionSecret {
    /// Of random bytes.
    pub fn new(random: [u8; 32]) -> Self {
        SessionSecret(random)
    }

    /// The key for proofs.
    pub fn key(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for SessionSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SessionSecret(not shown)")
    }
}

impl AgentInstance {
    /// No process has this number: it stands for one that never held the lease, or holds it no more.
    pub const NONE: AgentInstance = AgentInstance(0);
}

impl StoreId {
    /// Of an agent that keeps nothing on disk.
    pub const NONE: StoreId = StoreId(0);
    /// Of an agent that was given up with its disk.
    pub(crate) const LOST: StoreId = StoreId(u64::MAX);
}

impl Generation {
    /// Stands for whichever session has the name: in reports that were logged before sessions had generations, and where
    /// whoever asks does not know it.
    pub const UNNAMED: Generation = Generation(0);
    /// Of sessions in snapshots from before sessions had generations. No entry of a client has this index.
    pub const LEGACY: Generation = Generation(1);
}

/// Names a recovery table by what it says: the first half of its BLAKE3.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TableId(pub(crate) [u8; 16]);
