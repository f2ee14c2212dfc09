//! A node of the cluster: consensus, the replicated state machine, and the gRPC services on top.
//!
//! [`start`] runs a node on a listener and a data folder. Crash-only: a node that is killed at any moment is started
//! again with the same arguments and goes on.
//!
//! Inside
//! * `participation`, `founding`: whether this node may take part, and how a cluster begins; `joining`: how a node comes to one
//!   that runs; `belonging`: whether it is still one of it; `introductions`: what nodes say of themselves;
//! * `backup`: the whole state in a file, and a new cluster that begins with it;
//! * `levels`: which feature level all speak; `members`: what the leader does about who the nodes are; `handover`: letting another node lead;
//! * `ending`: how a process ends that cannot go on;
//! * `raft`: the consensus; the only module that knows the library;
//! * `storage`: durable bytes, one writer, one sync for many writes;
//! * `replica`: the applied state; `journal`: the newest events of all sessions;
//! * `hub`: agents that are attached here; `leader`, `leases`, `debts`: what only the
//!   leader does;
//! * `metrics`, `observer`: what it measures, and what others may see of it;
//! * `mutants`: faults on purpose, for tests of tests;
//! * `priority`: which threads come first; `relay`: calls that only the leader can answer;
//! * `turns`: whose commands go to the log next; `rates`: how often a token may ask;
//! * `services`: gRPC; `workshop`: where they leave what takes long; `connections`, `serving`: nodes apart from clients.

pub mod backup;
mod belonging;
pub mod clock;
pub mod config;
mod connections;
mod connector;
mod debts;
mod ending;
mod error;
mod founding;
mod handover;
mod hub;
mod identity;
mod introductions;
mod joining;
mod journal;
mod leader;
mod leases;
mod levels;
mod looks;
mod members;
mod metrics;
pub mod mutants;
mod observer;
mod participation;
mod peers;
mod priority;
mod raft;
mod rates;
mod relay;
mod replica;
mod round_trips;
mod services;
mod serving;
mod start;
mod storage;
mod turns;
mod useless;
mod workshop;

pub use config::{Compaction, NodeConfig, Seams, Timings};
pub use connector::Connector;
pub use ending::{Ending, end};
pub use error::{FailureCause, NodeFailure, Refusal, StartError};
pub use joining::join;
pub use observer::{Observer, Recovered};
pub use raft::LIBRARY_LOG;
pub use raft::inspection::{Content, Logged, NodeNow, Reign};
pub use raft::runtime::seed_thread;
pub use rekindle_files::Volume;
pub use rekindle_statemachine::features::Level;
pub use rekindle_statemachine::ids::NodeId;
pub use services::admission::AUDIT_LOG;
pub use start::{RunningNode, start, start_with};
pub use storage::room::FreeSpace;
pub use storage::writer::WriterMode;
pub use storage::{Disk, Durability, Op, Table, Visit};
