//! The replicated state machine and agents' engines together, with model workers in a deterministic world of faults.

mod agent;
mod attached;
mod audit;
mod capacity;
mod delegates;
mod edits;
mod jobs;
mod ledger;
mod races;
mod receiver;
mod remnants;
mod repairs;
mod replays;
mod replication;
mod rollbacks;
mod rules;
mod simulation;
mod spread;
mod takeovers;
mod transparency;
mod worker;
mod world;
