//! The identifiers used in the log, and the secret that authenticates a session's agents to each other.

use std::cmp::Ordering;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::shared::cost;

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
    /// Identifies one run of an agent process. The agent chooses it at random when it starts.
    AgentInstance(u64)
);
number!(
    /// Identifies an agent's on-disk store. Chosen at random when the store is created. See [`StoreId::NONE`].
    StoreId(u64)
);
number!(
    /// Distinguishes sessions that reuse a name: the log index of the entry that started the session. A name can be
    /// reused after its session is deleted, so every reference to a session includes its generation.
    Generation(u64)
);
number!(
    /// Numbers a role's processes: 1 for the first, higher after each restart.
    Incarnation(u64)
);
number!(
    /// Increases with each recovery of a session, and fences directives and reports.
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
    /// The name of an agent, chosen by the operator. There is one agent per host.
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
    /// The human-readable name of a token.
    TokenName
);

impl SessionId {
    /// The part of the name before the first `-`: `ci` for `ci-17`. A name without one has no namespace.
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

/// The key with which the agents of one session authenticate their messages to each other. Generated at random by the
/// node that proposes the session, and never displayed.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionSecret([u8; 32]);

impl SessionSecret {
    /// Wraps random bytes.
    pub fn new(random: [u8; 32]) -> Self {
        SessionSecret(random)
    }

    /// The MAC key.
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
    /// Stands for no process: the lease was never held, or has ended.
    pub const NONE: AgentInstance = AgentInstance(0);
}

impl StoreId {
    /// The agent keeps nothing on disk.
    pub const NONE: StoreId = StoreId(0);
    /// The agent and its disk were declared lost.
    pub const LOST: StoreId = StoreId(u64::MAX);
}

/// Identifies a session by its name and generation.
pub type SessionKey = (SessionId, Generation);

impl Generation {
    /// Matches whichever session has the name. Used in reports logged before generations existed, and by clients that
    /// do not know the generation.
    pub const UNNAMED: Generation = Generation(0);
    /// The generation of sessions in snapshots that predate generations. No client's entry has this index.
    pub const LEGACY: Generation = Generation(1);
}

/// Identifies a recovery table by its content: the first half of its BLAKE3 hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TableId(pub [u8; 16]);
