//! Cancellation of long checks.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use rekindle_protocol::load;

const TEXT: &str = "global protocol P(role A, role B, role C) {
    a() from A to B;
    choice at B { b() from B to A, C; } or { c() from B to A, C; }
}";

/// Compiles with a continue check that returns true `yes` times. Returns whether compilation succeeded, and the number
/// of calls.
fn compile(yes: usize) -> (bool, usize) {
    let asked = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&asked);
    let program = load("P.scr", &[], &mut |_| Some(TEXT.to_owned())).expect("a protocol");
    let compiled = program.with_continue_check(move || count.fetch_add(1, Ordering::Relaxed) < yes).compile(None);
    (compiled.is_ok(), asked.load(Ordering::Relaxed))
}

#[test]
fn a_cancelled_check_stops_at_its_next_step() {
    let (compiled, steps) = compile(usize::MAX);
    assert!(compiled && steps > 6, "each role is a step: {steps}");
    for yes in 0..steps {
        let (compiled, asked) = compile(yes);
        assert!(!compiled, "it ended early");
        // It may call the check once more while unwinding.
        assert!(asked <= yes + 2, "{asked} steps after {yes}");
    }
}
