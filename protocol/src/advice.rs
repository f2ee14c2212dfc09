//! Writes the edit that repairs a protocol. Each edit is found by search, and is checked before it is offered.

mod alignment;
mod conversation;
mod external;
mod on_demand;
mod patch;

pub use on_demand::OnDemandFix;
