//! Groups the rules for a session's life cycle: its start, its assignment to agents, and its move into the history when it finishes.
//!
//! Each assignment has a new epoch. Only reports of the current epoch are applied, once each and in sequence. An assignment ends when the
//! agent releases the session (eviction, pause or drain) or loses its lease. The next agent receives the journals with its assignment. The
//! leader derives timers, queues and schedules from the replicated state, so a new leader needs no handover.

pub mod client_schedules;
pub(crate) mod control;
pub(crate) mod holds;
pub(crate) mod imports;
pub mod moves;
mod orphans;
pub(crate) mod postponement;
mod renumbering;
pub mod reshaping;
pub(crate) mod revisions;
pub(crate) mod schedule_states;
pub mod schedules;
pub(crate) mod scheduling;
pub mod starting;
pub(crate) mod succession;
pub mod transfers;
pub(crate) mod undone;
mod untaken;
