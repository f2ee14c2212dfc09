//! A generated program. `../../generator/programs.py` defines the fields.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The input of a session.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Job {
    pub(crate) program: Program,
    pub(crate) path: PathBuf,
    /// For a child session, the id and token of the operation that started it.
    pub(crate) origin: (u32, usize),
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Program {
    pub(crate) ops: Vec<Op>,
    pub(crate) ending: String,
    pub(crate) setup: Vec<Op>,
    pub(crate) helper_checkpoint: Option<String>,
    pub(crate) first_draw: Option<u32>,
    pub(crate) rollback: Option<String>,
}

/// An operation. The struct has the fields of all kinds of operation.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent options")]
pub(crate) struct Op {
    pub(crate) kind: String,
    pub(crate) id: u32,
    pub(crate) noisy: bool,
    pub(crate) name: String,
    pub(crate) recovery: String,
    pub(crate) compensate: bool,
    pub(crate) attempts: u32,
    pub(crate) backoff_ms: u64,
    pub(crate) errors: usize,
    pub(crate) crash: Option<String>,
    pub(crate) lookup_errors: usize,
    pub(crate) timeout: Option<String>,
    pub(crate) catch: bool,
    pub(crate) limited: bool,
    pub(crate) ms: u64,
    pub(crate) repeat: bool,
    pub(crate) branches: Vec<Vec<Op>>,
    pub(crate) ops: Vec<Op>,
    pub(crate) abandon: bool,
    pub(crate) program: Option<Box<Program>>,
}
