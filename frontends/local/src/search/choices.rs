//! Lists the protocol branches among which a role can choose at one position, if the test plays that role in place of a service.

use rekindle_protocol::network::{CRASH, Cursor, Participant, Trigger};

/// One thing that a role can do next. A test names it by the label of its first message.
#[derive(Clone, Copy)]
pub(super) struct Branch<'a> {
    pub(super) label: &'a str,
    /// The types that the protocol declares for the message.
    pub(super) payload: &'a [String],
    pub(super) way: Way<'a>,
}

/// How a played role takes a branch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Way<'a> {
    Send,
    /// It lets the deadline of an `after` branch pass.
    Wait,
    /// It gets the signal of an `on signal` branch.
    Signal(&'a str),
    /// It fails, so that the runtime takes its `on failure` branch, or its peers receive `crash`.
    Fail,
}

/// A branch that a role has taken where it had several.
#[derive(Clone)]
pub(super) struct Choice {
    pub(super) place: Cursor,
    pub(super) label: String,
}

/// Identifies a choice in every round of a loop, also if the loop consists of lanes.
pub(super) fn place(machine: &Participant, cursor: &Cursor) -> Cursor {
    cursor.head(machine).map_or_else(|| cursor.clone(), Cursor::at)
}

/// The role's branches, with the ordinary sends first. There are none while it can only receive.
///
/// `may_fail` is false for a role that is external in production, because that has no code.
pub(super) fn branches<'a>(machine: &'a Participant, cursor: &Cursor, may_fail: bool) -> Vec<Branch<'a>> {
    let mut branches: Vec<Branch<'a>> = Vec::new();
    for action in cursor.answers(machine).map(|transition| &transition.edge.action) {
        let is_known = branches.iter().any(|branch| branch.label == action.label);
        if !is_known && branches.first().is_none_or(|first| !commute(machine, cursor, first.label, &action.label)) {
            branches.push(Branch { label: &action.label, payload: &action.payload, way: Way::Send });
        }
    }
    for fallback in cursor.fallbacks(machine) {
        let way = match &fallback.trigger {
            Trigger::After { .. } => Way::Wait,
            Trigger::Signal { name } => Way::Signal(name),
            Trigger::Failure { .. } if may_fail => Way::Fail,
            Trigger::Failure { .. } => continue,
        };
        branches.extend(fallback.sends.first().map(|send| Branch { label: &send.label, payload: &send.payload, way }));
    }
    if may_fail && machine.may_crash && !branches.is_empty() && branches.iter().all(|branch| branch.way != Way::Fail) {
        branches.push(Branch { label: CRASH, payload: &[], way: Way::Fail });
    }
    branches
}

/// Whether two sends belong to independent parts of a `par`, so that the role makes both and chooses only their order.
fn commute(machine: &Participant, start: &Cursor, one: &str, other: &str) -> bool {
    let after = |cursor: &Cursor, label: &str| {
        let mut moved = cursor.clone();
        for transition in cursor.answers_with(machine, label) {
            moved.take(machine, transition);
        }
        (moved != *cursor).then_some(moved)
    };
    let after_both = |first, second| after(&after(start, first)?, second);
    after_both(one, other).is_some_and(|end| after_both(other, one) == Some(end))
}
