//! Defines the size and count limits on agents, tokens, compiled protocols and remembered requests. Past one, a command is refused with
//! [`Rejection::Limit`](crate::reply::Rejection::Limit) and nothing changes.
//!
//! Every replica must apply the same limits to the same entry, so they are constants: a change of one is a change of
//! the state's format.

/// Agents that hold a lease.
pub const AGENTS: usize = 4_096;
/// Agents that are cordoned or drained.
pub const CORDONED_AGENTS: usize = 4_096;
/// Bytes of an agent's name.
pub const AGENT_BYTES: usize = 64;
/// Labels of an agent.
pub const LABELS: usize = 16;
/// Bytes of a label.
pub const LABEL_BYTES: usize = 64;
/// Bytes of an agent's address.
pub const ADDRESS_BYTES: usize = 256;
/// Bytes of a session's name.
pub const SESSION_BYTES: usize = 64;
/// Tokens of clients.
pub const TOKENS: usize = 1_024;
/// Bytes of a token's app prefix.
pub(crate) const APP_BYTES: usize = 64;
/// Bytes of a token's name.
pub const TOKEN_BYTES: usize = 64;
/// Requests whose reply is kept for deduplication. When reached: oldest deleted; a later retry counts as new.
pub const REQUESTS: usize = 65_536;
/// How long a reply is kept, in milliseconds of entry time.
pub const REQUEST_TTL_MS: u64 = 10 * 60 * 1_000;
/// How long the history keeps them, and the default `keep` of an app.
pub const KEEP_MS: u64 = 7 * 24 * 60 * 60_000;
/// Bytes of a protocol's encoded image.
pub const IMAGE_BYTES: usize = 1 << 20;
/// Roles of a protocol.
pub const ROLES: usize = 1_024;
/// Edges of one state.
pub const EDGES: usize = 4_096;
/// Bytes of a protocol's or role's name.
pub const NAME_BYTES: usize = 256;
/// Bytes of text in a failure or violation. When reached: truncated.
pub const MESSAGE_BYTES: usize = 4_096;
