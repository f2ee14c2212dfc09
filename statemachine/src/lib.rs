//! Implements the state machine that the nodes replicate with Raft. It holds the protocols, sessions, agents, failures and recoveries.
//!
//! Pure and synchronous: [`StateMachine::apply`] takes an entry, and returns a reply and the effects that the leader is
//! to carry out. Time and ids come in with the entry. The same entries give the same bytes on every node.
//!
//! Invariants
//! * `apply` is total: a bad command is refused with a [`Rejection`](command::Rejection) and changes nothing but time
//!   and the client table;
//! * effects may be lost with a leader: [`StateMachine::outstanding`] returns every directive that is still
//!   outstanding.
//!
//! Modules form layers, each of which uses only those before it: ids and limits, `reply`, `cluster`, the sessions ([`apps`], and
//! `deployment` for those that earlier releases stored), [`command`], the [`machine`] that dispatches entries, and its [`codec`].

pub mod apps;
pub mod backoff;
mod cluster;
pub mod codec;
pub mod command;
mod cost;
mod deployment;
mod encoding;
pub mod ids;
pub mod limits;
pub mod machine;
pub mod printable;
mod reply;
pub mod shared;

pub use cluster::{access, features, tokens, traits};
pub use deployment::command::waiting;
pub use deployment::rules::start::check_spec;
pub use deployment::{effect, events, protocols, recovery, saved, session, spec};
pub use machine::queries::Outstanding;
pub use machine::state::State;
pub use machine::{Applied, StateMachine};

pub mod agents {
    pub use crate::cluster::agents::{Agent, check_agent, check_label};
    pub use crate::deployment::views::{AckKind, AwaitedAck};
}

pub mod import {
    pub use crate::machine::deployment::stable_line::{
        CHECKPOINT, Destination, FILE_STATE, ImportRequest, ImportedCheckpoint, RoleMode, StableLine, StableRole,
        family_sizes,
    };
    pub use crate::machine::deployment::summaries::{NO_REVISION, StoredSession};
}

pub mod reasons {
    pub use crate::deployment::reasons::{DeadlockRemedy, FailureReason, StopReason};
    pub use crate::reply::reasons::{Immovable, InvalidReason, Quantity};
}
