//! The replicated state machine and agents' engines together, with model workers in a deterministic world of faults.

mod absences;
mod agent;
mod attached;
mod audit;
mod capacity;
mod delegates;
mod edits;
mod jobs;
mod ledger;
mod offloading;
mod races;
mod receiver;
mod remnants;
mod repairs;
mod replays;
mod replication;
mod rollbacks;
mod rules;
mod services;
mod simulation;
mod spread;
mod takeovers;
mod transparency;
#[path = "../../../../statemachine/tests/it/twin.rs"]
mod twin;
mod worker;
mod world;
