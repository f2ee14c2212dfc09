//! The worker processes of both engines: starting and stopping them, their logs, and local events.

pub mod launcher;
pub mod local_event;
pub mod log;
