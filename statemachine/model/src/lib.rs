//! Defines the data of the replicated state machine: revisions, sessions, journals, commands, and the directives for agents. Agents,
//! clients and the CLI need only this crate. It applies no log entry, and it has no I/O, clock or randomness.
//!
//! One agent runs a session, although its workers may be [spread](session::placement) over others. Messages stay in that agent's
//! memory. The log holds each role's [`Journal`](journal::Journal), which is enough for any agent to bring the roles back to where
//! they were.
//!
//! The only rules here are those that agents and nodes must follow alike: the [ledger](interactions::ledger) of a session's calls, and
//! the plan of a [`recovery`].

pub mod cluster;
pub mod codec;
pub mod command;
pub mod directive;
pub mod effect;
pub mod encoding;
pub mod ids;
pub mod import;
pub mod interactions;
pub mod journal;
pub mod limits;
pub mod printable;
pub mod recovery;
pub mod reply;
pub mod report;
pub mod revision;
pub mod rollback;
pub mod session;
pub mod shared;
pub mod values;
