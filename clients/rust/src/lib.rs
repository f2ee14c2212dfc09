//! A library for Rekindle workers.
//!
//! A worker plays one role of a session. The agent starts it and talks to it in lines of JSON over standard
//! input and output, as `docs/reference/worker-api.md` defines. This crate is a thin layer over those lines: no threads, no
//! async runtime, no knowledge of the protocol (the supervisor checks every step).
//!
//! ```no_run
//! use rekindle_worker::{Error, Worker};
//!
//! /// Plays the shop: answers each order with a price until the customer says `bye`.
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
//! Standard output belongs to the supervisor: a worker must not print to it. Standard error goes to the supervisor's log.
//!
//! After [`Error::Closed`] the supervisor is gone, or does not want this worker any more: exit.
//!
//! Values travel as JSON. One that JSON would change is rejected with [`Error::Encode`] before anything is written: infinity, NaN,
//! integers beyond 64 bits, `Some(None)`, and more than 126 levels of nesting. Outputs are only checked for infinity and NaN.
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

/// Its program is compiled with the tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Longest line, in bytes with its line end, that a worker may write whose supervisor does not say its [`Limits`].
pub const LINE_LIMIT: usize = 1 << 20;

/// Longest checkpoint, in bytes of its JSON text, where there is no blob store.
pub const CHECKPOINT_LIMIT: usize = 64 << 10;

/// Longest [output](Worker::output), in bytes of its JSON text.
pub const OUTPUT_LIMIT: usize = 64 << 10;

/// Longest result of a [step](Worker::step) or an [input](Worker::input), in bytes of its JSON text.
pub const RESULT_LIMIT: usize = 64 << 10;
