//! Groups the records of what a role does outside its protocol, such as steps, timers, signals and child sessions, in one module for each
//! kind. A rollback must account for all of them.

mod call;
pub(crate) mod children;
pub mod effects;
pub mod expectations;
pub mod grants;
pub(crate) mod imported_answers;
pub mod inbox;
pub mod ledger;
pub(crate) mod links;
pub mod outgoing_signals;
pub mod permits;
pub mod resolutions;
pub(crate) mod shown;
pub mod signature;
mod subject;
pub(crate) mod successor;
pub(crate) mod timers;
