//! Rules for the source tree, and pages that must agree with it.

mod cycles;
mod dependencies;
mod failures_page;
mod limits_page;
