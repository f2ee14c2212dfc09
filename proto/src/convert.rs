//! Groups the conversions between the generated gRPC messages and the state machine's types, such as commands, sessions and tokens.

pub mod apps;
pub mod children;
pub mod closed;
pub mod recovery_table;
pub mod request;
pub mod rollbacks;
pub mod timeline;
pub mod token;
pub mod view;
