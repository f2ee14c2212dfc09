//! Turns a violated invariant, or a panic of the product, into the result of a run.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant's name; `assert` for the product's own assertions.
    pub invariant: &'static str,
    /// A description of the violation.
    pub what: String,
}

/// Ends the run with a violation of `invariant`.
pub(super) fn broken(invariant: &'static str, what: String) -> ! {
    panic::panic_any(Violation { invariant, what })
}

thread_local! {
    /// Whether this thread's panics are captured as violations. `LAST_PANIC` holds the message of the last one.
    static CAPTURE_PANICS: Cell<bool> = const { Cell::new(false) };
    static LAST_PANIC: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Runs a closure, and returns the first violation or panic as an error.
pub(super) fn watched(run: impl FnOnce()) -> Result<(), Violation> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            if CAPTURE_PANICS.get() {
                LAST_PANIC.with_borrow_mut(|said| *said = info.to_string());
            } else {
                usual(info);
            }
        }));
    });
    CAPTURE_PANICS.set(true);
    let outcome = panic::catch_unwind(AssertUnwindSafe(run));
    CAPTURE_PANICS.set(false);
    outcome.map_err(violation)
}

/// Takes the message of a panic on this thread that ended a task but not the run, if there was one since the last call.
pub(super) fn said() -> Option<String> {
    Some(LAST_PANIC.take()).filter(|said| !said.is_empty())
}

fn violation(payload: Box<dyn Any + Send>) -> Violation {
    match payload.downcast::<Violation>() {
        Ok(violation) => *violation,
        Err(_) => Violation { invariant: "assert", what: LAST_PANIC.take() },
    }
}
