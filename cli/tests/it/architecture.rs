//! Rules for the source tree, and pages that must agree with it.

mod dependencies;
mod failures_page;
mod layers;
mod portability;
