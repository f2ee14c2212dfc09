//! Running and observing a cluster.

mod config;
mod health;
mod logs;
mod members;
pub(crate) mod monitoring;
mod node_ends;
mod observing;
mod operating;
mod restored;
