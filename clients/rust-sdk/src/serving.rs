//! Groups the modules of the attached worker: a user's own process that connects to agents, as `agent/wire/README.md` defines it.
//!
//! Roles and steps run on the user's runtime. The connections have a thread of their own, so that no step can delay a renewal.

mod connection;
mod dialing;
pub(crate) mod embedded;
mod link;
pub(crate) mod options;
mod pacing;
mod registration;
mod router;
mod run;
pub(crate) mod service;
mod supervisor;
pub(crate) mod trial;
pub(crate) mod worker;
