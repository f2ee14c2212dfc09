//! A node of the cluster: consensus, the replicated state machine, and the gRPC services on top.
//!
//! [`start`] runs a node on a listener and a data directory. Crash-only: a node that is killed at any moment resumes
//! when it is restarted with the same arguments.
//!
//! Modules, each of which uses only those above it in this list:
//! * `runtime`: the clock, threads and their priorities, process exit, and hooks for the simulation;
//! * `net`: outgoing connections, and the listener that separates peers from clients;
//! * `admission`: fair queueing, rate limits, and the pool for expensive requests;
//! * `storage`: durable tables behind a single batching writer;
//! * `state`: the applied state machine, its event journal, attached agents and metrics;
//! * `history`: the records of finished and offloaded sessions on this node's disk, with their search index;
//! * `raft`: consensus; the only module that uses the Raft library;
//! * `membership`: bootstrap, joining, membership changes and feature levels;
//! * `leases`: agent leases and the leader's loop that expires them;
//! * [`backup`]: saving the cluster state to a file and restoring it;
//! * `access`: the authorization and audit of client requests;
//! * `leader`: the scheduler, rollouts, erasure and the leader's other work;
//! * `services`: the gRPC services.

mod access;
mod admission;
pub mod backup;
pub mod config;
mod error;
mod history;
mod leader;
mod leases;
mod membership;
mod net;
mod raft;
mod runtime;
mod services;
mod start;
mod state;
mod storage;

pub use config::{Compaction, Environment, NodeConfig, Timings};
pub use error::{FailureCause, NodeFailure, Refusal, StartError};
pub use membership::join::join;
pub use net::connector::Connector;
pub use raft::LIBRARY_LOG;
pub use raft::consensus::inspection::{Content, LeaderTerm, LoggedEntry, RaftStatus};
pub use rekindle_files::Volume;
pub use rekindle_model::cluster::features::Level;
pub use rekindle_model::ids::NodeId;
pub use runtime::exit::{ExitKind, end};
pub use runtime::simulation::seed_thread;
pub use runtime::{clock, mutants};
pub use services::cluster::observer::{Observer, Recovered};
pub use start::{RunningNode, start, start_with};
pub use storage::free_space::FreeSpace;
pub use storage::writer::WriterMode;
pub use storage::{Disk, Durability, FrozenTable, Op, Span, Table, Visit};

pub use crate::access::audit::AUDIT_LOG;

/// The leader's decisions about apps that need no running node, for a cluster that is simulated in one thread.
pub mod apps {
    pub use crate::leader::directives::Directives;
    pub use crate::leader::revisions::changes::Changes;
    pub use crate::leader::revisions::manifest::{local_revision, partial_revision, service_revision};
    pub use crate::leader::revisions::sizes::for_test;
    pub use crate::leader::revisions::verdicts::{Verdict, count_verdict};
    pub use crate::leader::scheduler::children::child_starts;
    pub use crate::leader::scheduler::wakes;
    pub use crate::services::sessions::exports::{Exported, SessionTrials};
}
