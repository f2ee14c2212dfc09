#![doc = include_str!("../README.md")]
#![warn(missing_docs, missing_debug_implementations)]

mod app;
mod child;
pub mod client;
mod commands;
mod context;
mod declared;
mod edition;
mod error;
mod frames;
mod grants;
mod host;
mod instance;
// Both Rust libraries reject the same values, and neither depends on the other: the file is a symbolic link.
#[expect(dead_code, reason = "the worker library uses the rest")]
mod json;
mod labels;
mod limit;
mod logging;
mod panics;
mod payload;
mod post;
mod retry;
mod role;
mod schedule;
mod serving;
mod step;
pub mod testing;
mod text;
pub mod typed;
mod uuid;
mod workflow;

pub use app::{App, OnChange, OnOrphan};
pub use child::{Child, ChildCall};
pub use client::Client;
pub use context::{Callback, CallbackRequest, Context, Family, Request, Signal, Web};
pub use declared::StepDef;
pub use error::{BoxError, CommandFailed, Error, ErrorKind, Result};
pub use frames::Restart;
pub use instance::cancellation::Cancellation;
pub use instance::mailbox::Message;
pub use instance::pulse::Heartbeat;
pub use labels::labels;
pub use limit::{Limit, Permit};
pub use logging::{SkipReplays, is_replaying};
pub use payload::{Decode, Encode, Payload};
pub use rekindle_macros::{protocol, role, step};
pub use retry::Retry;
pub use role::{RoleFn, RoleSettings};
pub use schedule::Schedule;
pub use serving::options::ServeOptions;
pub use serving::service::Serving;
pub use step::{Step, attempt, cancellation, heartbeat, idempotency_key, remaining_time};
pub use workflow::{Workflow, WorkflowHandle};

/// The items that the generated code of [`macro@step`] and [`macro@role`] needs.
#[doc(hidden)]
pub mod __private {
    pub use crate::declared::{Call, state};
    pub use crate::error::{Fallible, boxed};
    pub use crate::instance::attempt::nested_limits::check_limit;
    pub use crate::instance::shared::StateType;
}
