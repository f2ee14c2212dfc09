//! Implements the rules of the state machine that the nodes replicate with Raft. Its data is in `rekindle-model`, and the state that the
//! rules change is in `rekindle-state`.
//!
//! Pure and synchronous: [`StateMachine::apply`] takes an entry, and returns a reply and the effects that the leader is
//! to carry out. Time and ids come in with the entry. The same entries give the same bytes on every node.
//!
//! Invariants
//! * `apply` is total: a bad command is refused with a [`Rejection`](rekindle_model::reply::Rejection) and changes nothing but time
//!   and the client table;
//! * effects may be lost with a leader, because the next one derives every directive from the state;
//! * an entry changes at most one session, apart from its parent and children, the receivers of its signals, its successors in queues, and
//!   expiring history;
//! * a session is assigned to at most one agent, and only reports of the current assignment are applied, once each and in order;
//! * a session that an agent runs is never offloaded;
//! * an id is in use from the start of its session until its history expires, and starts nothing in that time.
//!
//! The [`rules`] change the state, the [`views`] only read it, and the [`StateMachine`] dispatches entries.

mod machine;
pub mod rules;
pub mod views;

pub use self::machine::{Applied, StateMachine};
