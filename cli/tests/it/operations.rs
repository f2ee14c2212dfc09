//! Running and observing a cluster.

mod config;
mod health;
mod leases;
mod logs;
mod members;
mod monitoring;
mod node_ends;
mod observing;
mod operating;
mod restored;
