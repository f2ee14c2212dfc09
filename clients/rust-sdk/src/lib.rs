#![doc = include_str!("../README.md")]
#![warn(missing_docs)]

mod app;
mod child;
pub mod client;
mod context;
mod error;
mod frames;
mod host;
mod instance;
// Both Rust libraries reject the same values, and neither depends on the other: the file is a symbolic link.
#[expect(dead_code, reason = "the worker library uses the rest")]
mod json;
mod limit;
mod panics;
mod payload;
mod retry;
mod role;
mod schedule;
mod step;
pub mod typed;

pub use app::{App, OnChange, OnOrphan};
pub use child::{Child, ChildCall};
pub use client::Client;
pub use context::{Callback, CallbackRequest, Context, Family, Request, Signal, Web};
pub use error::{BoxError, Error, ErrorKind, Result};
pub use frames::Restart;
pub use instance::cancellation::Cancellation;
pub use instance::mailbox::Message;
pub use limit::Limit;
pub use payload::{Decode, Encode, Payload};
pub use rekindle_macros::protocol;
pub use retry::Retry;
pub use role::{RoleFn, RoleSettings};
pub use schedule::Schedule;
pub use step::{Step, attempt, cancellation, idempotency_key};
