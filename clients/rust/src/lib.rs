//! A library for the workers of deployment files. The full SDK is `rekindle-sdk`.
//!
//! A worker implements one role of a session. The agent starts it and exchanges JSON lines with it over standard input
//! and output, as defined in `docs/reference/worker-api.md`. This crate is a thin layer over that API: it has no
//! threads, no async runtime and no knowledge of the protocol (the agent checks every send and receive).
//!
//! ```no_run
//! use rekindle_worker::{Error, Worker};
//!
//! /// The shop role: replies to each order with a price until the customer sends `bye`.
//! fn main() -> Result<(), Error> {
//!     let mut worker = Worker::from_stdio()?;
//!     loop {
//!         let message = worker.receive_from("A")?;
//!         if message.label == "bye" {
//!             return Ok(());
//!         }
//!         let items: u32 = message.expect("order")?;
//!         worker.send("A", "price", &(3 * items))?;
//!     }
//! }
//! ```
//!
//! Standard output is reserved for the worker API, so a worker must not print to it. Standard error goes to the agent's
//! log.
//!
//! [`Error::Closed`] means that the agent has exited or has disconnected this worker. The worker should then exit.
//!
//! Values are encoded as JSON. A value that would not survive a round trip is rejected with [`Error::Encode`] before
//! anything is written: infinity, NaN, integers beyond 64 bits, `Some(None)`, and more than 126 levels of nesting.
//! Outputs are only checked for infinity and NaN.
//!
//! [`Worker::new`] takes any reader and writer, so a worker's logic can be tested without a process.

#![warn(missing_docs)]

mod error;
mod json;
mod line;
mod message;
mod start;
pub mod typed;
pub mod undoing;
mod worker;

pub use error::Error;
pub use message::Message;
pub use start::{Limits, Mode, Start};
pub use worker::{Attempt, Worker};

/// Compiles the README's example as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Maximum length of a line, in bytes including the newline, if the agent sends no [`Limits`].
pub const LINE_LIMIT: usize = 1 << 20;

/// Maximum size of a checkpoint, in bytes of JSON, if no blob store is configured.
pub const CHECKPOINT_LIMIT: usize = 64 << 10;

/// Maximum size of an [output](Worker::output), in bytes of JSON.
pub const OUTPUT_LIMIT: usize = 64 << 10;

/// Maximum size of the result of a [step](Worker::step) or an [input](Worker::input), in bytes of JSON.
pub const RESULT_LIMIT: usize = 64 << 10;
