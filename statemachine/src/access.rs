//! What a client may do.

use serde::{Deserialize, Serialize};

/// A client's permission level. Each level includes the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Permission {
    /// To see sessions, protocols, nodes and local supervisors, and what workers say.
    Read,
    /// To register protocols, and to do with sessions whatever can be done, so to have programs run.
    Operate,
    /// To command nodes and local supervisors, and to make tokens.
    Admin,
}

/// What somebody may do, and with which sessions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// What.
    pub permission: Permission,
    /// How the names of those sessions begin. Empty for all of them.
    pub sessions: String,
}

/// Of a token, which nobody can tell from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenDigest(pub [u8; 32]);

impl Access {
    /// Whether a session is among those.
    pub fn covers(&self, session: &str) -> bool {
        session.starts_with(&self.sessions)
    }
}
