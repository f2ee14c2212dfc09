//! Matches a replayed call with a recorded one whose changed arguments an operator has accepted, or that were already reported. From then
//! on, both the old and the new arguments match the record.
//!
//! An accepted order cuts the journal where it differs, and compensates nothing. Equal requests then claim the
//! leftovers in any order, so a call with an undeclared timestamp runs again. Timers keep their times, and an open wait
//! starts its timeout again.

use rekindle_model::interactions::signature::{Argument, Deviation, Signature};

/// The record belongs to a later request. Its new values stay only if they are that request's.
pub(super) fn mark_distinct(record: &mut Signature, keeps_values: bool) {
    for deviations in [&mut record.accepted, &mut record.reported] {
        deviations.retain(|it| keeps_values || !matches!(it, Deviation::Value { .. }));
    }
    record.is_distinct = true;
}

fn of_value(name: &str, request: &Signature) -> Deviation {
    let own = request.arguments.iter().find(|it| it.0 == name);
    // An argument that the request lacks may have been replaced by any other.
    let all = || request.arguments.iter().fold(0_u64, |digest, it| digest.rotate_left(7) ^ it.1);
    Deviation::Value { argument: name.to_owned(), digest: own.map_or_else(all, |it| it.1) }
}

/// The deviations that cover one argument of a request. Either is enough.
pub(super) fn deviations(name: &str, request: &Signature) -> [Deviation; 2] {
    [of_value(name, request), Deviation::AnyValue { argument: name.to_owned(), build: request.build }]
}

/// The number of arguments with neither their recorded nor an allowed value. `None` if the two cannot be compared.
pub(crate) fn differences(record: &Signature, request: &Signature) -> Option<usize> {
    let counts = |it: &&Argument| !record.allows(&of_value(&it.0, request));
    Some(record.differences(request)?.into_iter().filter(counts).count())
}
