//! Groups the records of what a role does outside its protocol, such as steps, timers, signals and child sessions, in one module for each
//! kind. A rollback must account for all of them.

mod call;
pub mod children;
pub mod effects;
pub mod expectations;
pub mod grants;
pub mod imported_answers;
pub mod inbox;
pub mod ledger;
pub mod links;
pub mod outgoing_signals;
pub mod permits;
pub mod resolutions;
pub mod shown;
pub mod signature;
mod subject;
pub mod successor;
pub mod timers;
