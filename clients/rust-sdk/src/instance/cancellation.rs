//! Lets the blocking code of a step, which no dropped future stops, ask whether it should end.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::frames::{Port, ToAgent};
use crate::grants::running::Running;

/// Tells a step whether it should end. Get it with [`cancellation`](crate::cancellation), and move it into blocking code.
///
/// While it exists, a stopped session keeps its key and the step's permit, and an attempt that has timed out keeps its permit.
/// An attached worker counts the step as running.
pub struct Cancellation {
    threads: Arc<Threads>,
    request: u64,
    follows_stop: bool,
    is_given_up: Arc<AtomicBool>,
    running: Option<Arc<Running>>,
}

impl fmt::Debug for Cancellation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cancellation").field("is_cancelled", &self.is_cancelled()).finish_non_exhaustive()
    }
}

impl Cancellation {
    pub(crate) fn new(
        threads: &Arc<Threads>,
        request: u64,
        follows_stop: bool,
        is_given_up: &Arc<AtomicBool>,
        running: Option<Arc<Running>>,
    ) -> Self {
        threads.state().requests.push(request);
        Cancellation {
            threads: Arc::clone(threads),
            request,
            follows_stop,
            is_given_up: Arc::clone(is_given_up),
            running,
        }
    }

    /// Whether the session is stopping, or the attempt has timed out, was abandoned or may be taken over. The code should then return an error.
    pub fn is_cancelled(&self) -> bool {
        self.is_given_up.load(Ordering::Relaxed)
            || (self.follows_stop && self.threads.state().stage == Stage::Stopping)
            || self.running.as_ref().is_some_and(|running| running.is_cancelled())
    }
}

impl Clone for Cancellation {
    fn clone(&self) -> Self {
        Cancellation::new(&self.threads, self.request, self.follows_stop, &self.is_given_up, self.running.clone())
    }
}

impl Drop for Cancellation {
    fn drop(&mut self) {
        let mut state = self.threads.state();
        if let Some(at) = state.requests.iter().position(|request| *request == self.request) {
            state.requests.swap_remove(at);
        }
        let has_ended = !state.requests.contains(&self.request);
        if has_ended && state.reported.remove(&self.request) && state.reported.is_empty() {
            self.threads.write(Vec::new());
        }
    }
}

/// Sets the flag when the attempt that owns it ends or is dropped.
pub(crate) struct GivesUp(pub(crate) Arc<AtomicBool>);

impl Drop for GivesUp {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    #[default]
    Running,
    Stopping,
    /// The steps that run now are cleanup, which has to finish.
    CleaningUp,
}

/// The [`Cancellation`]s of one instance.
pub(crate) struct Threads {
    /// `None` for the compensation of a late success, of which the agent knows nothing.
    port: Option<Port>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    stage: Stage,
    /// One for each handle.
    requests: Vec<u64>,
    reported: BTreeSet<u64>,
}

impl Threads {
    pub(crate) fn new(port: Option<Port>) -> Self {
        Threads { port, state: Mutex::default() }
    }

    pub(crate) fn advance(&self, to: Stage) {
        let mut state = self.state();
        state.stage = state.stage.max(to);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.state().stage > Stage::Running
    }

    /// Tells the agent which attempts run on. Precedes a frame after which it would free their permits or the session's key.
    pub(crate) fn report(&self) {
        self.report_where(|_| true);
    }

    pub(crate) fn report_where(&self, is_meant: impl Fn(&u64) -> bool) {
        let mut state = self.state();
        let requests: Vec<u64> = state.requests.iter().copied().filter(is_meant).collect();
        if !requests.is_empty() {
            state.reported.extend(&requests);
            self.write(requests);
        }
    }

    fn write(&self, requests: Vec<u64>) {
        if let Some(port) = &self.port {
            port.write(ToAgent::Straggling { requests });
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
