//! The entries of [`Signature::accepted`].
//!
//! A changed argument is accepted with its new value, which from then on fits the record. It is also accepted with any value from the same
//! code, because a timestamp never has the same value again.

use rekindle_statemachine::apps::rollback::signature::{Argument, Signature};

pub(super) const OMITTED: &str = "@omitted";
pub(super) const SHIFTED: &str = "@shifted";
/// A later request has had the record's code, so one with other code is another call, and not the same one with an edited body.
pub(crate) const DISTINCT: &str = "@distinct";

pub(crate) fn has(record: &Signature, entry: &str) -> bool {
    record.accepted.iter().any(|it| it == entry)
}

/// The record belongs to a later request. Accepted values stay only if they are that request's.
pub(super) fn mark_distinct(record: &mut Signature, keeps_values: bool) {
    record.accepted.retain(|it| (keeps_values || !it.contains('=')) && it != DISTINCT);
    record.accepted.push(DISTINCT.to_owned());
}

fn of_value(name: &str, request: &Signature) -> String {
    let own = request.arguments.iter().find(|it| it.0 == name);
    // An argument that the request lacks may have been replaced by any other.
    let all = || request.arguments.iter().fold(0_u64, |digest, it| digest.rotate_left(7) ^ it.1);
    format!("{name}={}", own.map_or_else(all, |it| it.1))
}

/// The entries that accept one argument of a request. Either is enough.
pub(super) fn entries(name: &str, request: &Signature) -> [String; 2] {
    [of_value(name, request), format!("{name}@{}", request.build.unwrap_or(0))]
}

/// The number of arguments with neither their recorded nor an accepted value. `None` if the two cannot be compared.
pub(crate) fn differences(record: &Signature, request: &Signature) -> Option<usize> {
    let counts = |it: &&Argument| record.accepted.is_empty() || !has(record, &of_value(&it.0, request));
    Some(record.differences(request)?.into_iter().filter(counts).count())
}
