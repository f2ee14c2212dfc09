//! The history of client requests and responses.
//!
//! Times are nanoseconds on the harness's monotonic clock since the run began. An operation is recorded when its
//! outcome is known or the client gives up; its invocation time is taken before anything is sent.

pub mod edn;

use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// The outcome of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<A> {
    /// The operation took effect with this response. A committed rejection counts as a response.
    Known(A),
    /// It did not take effect, and never will.
    Failed,
    /// It may have taken effect, may do so later, or never.
    Unknown,
}

/// One operation of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation<C, A> {
    /// The client. It has one operation in flight at a time.
    pub client: u32,
    /// The request.
    pub call: C,
    pub outcome: Outcome<A>,
    /// When it was invoked.
    pub invoked: u64,
    /// When the client stopped waiting.
    pub returned: u64,
    /// The index of the operation's log entry, if the log shows that it has changed the object.
    pub index: Option<u64>,
}

/// The clock of a run, and everything recorded on it.
#[derive(Debug)]
pub struct Recorder<C, A> {
    begin: Instant,
    operations: Mutex<Vec<Operation<C, A>>>,
}

impl<C, A> Recorder<C, A> {
    /// A recorder that measures time from `begin`.
    pub fn new(begin: Instant) -> Self {
        Recorder { begin, operations: Mutex::default() }
    }

    /// Nanoseconds since the run began.
    pub fn now(&self) -> u64 {
        nanos(self.begin)
    }

    /// Adds a finished operation.
    pub fn record(&self, operation: Operation<C, A>) {
        self.operations.lock().unwrap_or_else(PoisonError::into_inner).push(operation);
    }

    /// Removes and returns all recorded operations, sorted by invocation time.
    pub fn take(&self) -> Vec<Operation<C, A>> {
        let mut operations = std::mem::take(&mut *self.operations.lock().unwrap_or_else(PoisonError::into_inner));
        operations.sort_by_key(|operation| (operation.invoked, operation.client));
        operations
    }
}

/// Nanoseconds since `begin`.
pub fn nanos(begin: Instant) -> u64 {
    u64::try_from(begin.elapsed().as_nanos()).unwrap_or(u64::MAX)
}
