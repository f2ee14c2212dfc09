//! Rekindle's protocol language and the theory of recovery.
//!
//! Pure: no I/O, no async, no clock, no randomness. Text goes in, values come out.
//!
//! * [`program`]: a source with its imports, parsed and resolved; the entry point.
//! * [`diagnostics`], [`code`]: the front end's findings and their rule codes.
//! * [`codegen`]: an API for the workers of a role, for type checkers.
//! * [`graph`]: a protocol as a picture.
//! * [`image`]: a compiled protocol, one communicating machine per role.
//! * [`network`]: a compiled protocol with families and lanes, and its monitor, for applications.
//! * [`fit`]: whether a session can move to another protocol.
//! * [`advice`]: the edits that repair a protocol.
//! * [`history`], [`counts`]: what a role has done so far, as a path of its machine, and its messages by peer.
//! * [`mutants`]: deliberate bugs, to test the simulation.
//! * [`recovery`]: recovery modes, failures, the recovery line and the recovery table.

pub mod advice;
pub mod check;
pub mod code;
pub mod codegen;
mod compile;
pub mod components;
pub mod corpus;
pub mod counts;
pub mod diagnostics;
pub mod explain;
pub mod fit;
mod global;
pub mod graph;
pub mod history;
pub mod image;
mod local;
pub mod mutants;
pub mod network;
pub mod program;
pub mod projection;
pub mod recovery;
mod syntax;

pub use check::CheckOptions;
pub use compile::Releases;
pub use global::inline::MAX_ROLES;
pub use program::{Program, load};
