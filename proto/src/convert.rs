//! Conversions between wire and domain types: requests to commands, state to views, failure causes to sentences, and enums and saved
//! sessions in both directions.

pub mod apps;
pub mod cause;
pub mod closed;
pub mod disk;
pub mod outputs;
pub mod recovery_table;
pub mod request;
pub mod rollbacks;
pub mod saved;
pub mod timeline;
pub mod token;
pub mod view;
