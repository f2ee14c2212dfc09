//! The replicated state machine: protocols, sessions, agents, failures, recoveries.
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
//! The two engines are [`apps`], for applications, and `deployment`, for deployment files.
//!
//! Modules form layers, each of which uses only those below: the vocabulary (ids, limits, specification, commands,
//! directives, events, the data of agents, recoveries and sessions), the stored state, the rules, and on top the
//! machine that calls the rules and its codec. `tests/it/layering.rs` checks that.

pub mod access;
pub mod agents;
pub mod apps;
pub mod backoff;
mod bytes;
mod clients;
pub mod codec;
pub mod command;
mod cost;
mod deployment;
pub mod features;
pub mod ids;
mod labels;
pub mod limits;
pub mod machine;
mod named;
pub mod printable;
pub mod reasons;
pub mod saved;
pub mod shared;
mod silent_agents;
pub mod spec;
mod state;
pub mod tokens;
pub mod traits;
mod view;
pub mod waiting;

pub use deployment::rules::start::check_spec;
pub use deployment::{effect, events, protocols, recovery, session};
pub use machine::{Applied, StateMachine};
pub use silent_agents::SilentAgents;
pub use view::{Outstanding, Refusal, View};
