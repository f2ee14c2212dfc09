//! Conversions between wire and domain types.

pub mod apps;
pub mod children;
pub mod closed;
pub mod recovery_table;
pub mod request;
pub mod rollbacks;
pub mod timeline;
pub mod token;
pub mod view;
