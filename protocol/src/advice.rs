//! Groups the modules that suggest an edit to a protocol's source: `on demand` or `external` roles that make it valid, or `patch` blocks
//! that keep an earlier version. Each edit is found by search, and is checked before it is offered.

mod alignment;
mod conversation;
mod external;
mod on_demand;
mod patch;

pub use on_demand::OnDemandFix;
