//! Checks that a changed protocol has not moved a message across a role's checkpoint, which would repeat or skip it.
//!
//! A journal begins at its checkpoint, so only the two machines can show that a change has moved a message across it.

use std::collections::{HashSet, VecDeque};

use super::paths::{described, expected};
use super::routes::{CHECKPOINT, Range, Routes};
use super::{Checkpoint, Doubt};
use crate::image::{Action, Direction};
use crate::mutants::Mutant;
use crate::network::{Cursor, Network, PROMPT, Participant, declared_name};

/// Bounds the pairs of cursors that are compared, each weighted by its lanes.
const MAX_WORK: usize = 8_000_000;
const TOO_LARGE: &str = "has a checkpoint with too many possible pasts to compare them with the new protocol";

/// A role in one of the two protocols.
pub(super) struct Side<'a> {
    pub(super) machine: &'a Participant,
    pub(super) checkpoint: &'a Cursor,
    /// Where the role is now.
    pub(super) end: &'a Cursor,
}

/// `network` is the new protocol. `saved` is `None` for a checkpoint that the role has yet to reach.
pub(super) fn doubt(network: &Network, old: &Side<'_>, new: &Side<'_>, saved: Option<&Checkpoint>) -> Option<Doubt> {
    if old.machine == new.machine || old.machine.is_retired() || new.machine.is_retired() {
        return None;
    }
    let unchecked = |text: String| Doubt { role: new.machine.name.clone(), text, miscounted_by: None };
    let Some(before) = Routes::new(old.machine, old.checkpoint, old.end) else {
        return Some(unchecked(TOO_LARGE.to_owned()));
    };
    let is_blank = saved.is_some_and(|it| it.sent.is_empty() && it.received.is_empty()) && before.start == CHECKPOINT;
    let difference = first_difference(network, &before, new, is_blank)?;
    let miscount = Routes::new(new.machine, new.checkpoint, new.end).and_then(|after| {
        let has_rounds = !is_blank && saved.is_none_or(|it| may_have_rounds(&before, it.sent.sum()));
        miscount(network, (&before, &after), has_rounds)
    });
    let Some((action, how)) = miscount else { return Some(unchecked(difference)) };
    let (label, peer) = (&action.label, network.role_name(action.peer));
    let text = format!(
        "could send `{label}` to `{peer}` {how} often than either protocol allows, because the change moves that \
         message across a checkpoint"
    );
    Some(Doubt { miscounted_by: Some(peer.to_owned()), ..unchecked(text) })
}

/// Describes the shortest old path to the checkpoint that is not a new path to it. A blank checkpoint has only the empty one.
fn first_difference(network: &Network, old: &Routes<'_>, new: &Side<'_>, is_blank: bool) -> Option<String> {
    let (machine, place) = (new.machine, new.checkpoint.normalized(new.machine));
    let leads_to_checkpoint = old.ancestors();
    let start = (old.start, Cursor::at(machine.initial));
    let mut seen = HashSet::from([start.clone()]);
    let mut open = VecDeque::from([start]);
    let mut work = MAX_WORK;
    while let Some((at, cursor)) = open.pop_front() {
        let expectation = || expected(network, machine, &cursor);
        if at == CHECKPOINT && cursor != place && !Mutant::HiddenPastMayEndElsewhere.is_injected() {
            return Some(format!("may have a checkpoint where the new protocol expects it to {}", expectation()));
        }
        if at == CHECKPOINT && (is_blank || Mutant::HiddenPastHasNoRounds.is_injected()) {
            continue;
        }
        for &(action, next) in old.edges[at].iter().filter(|(_, next)| leads_to_checkpoint[*next]) {
            let same = cursor.find(machine, action.direction, action.peer, &action.label);
            let Some(same) = same.filter(|same| same.edge.action.payload == action.payload) else {
                if Mutant::HiddenPastMayLeaveMachine.is_injected() {
                    continue;
                }
                let (did, expectation) = (described(network, action, true), expectation());
                return Some(format!(
                    "may have {did} before its checkpoint, where the new protocol expects it to {expectation}"
                ));
            };
            let mut after = cursor.clone();
            after.take(machine, same);
            let Some(rest) = work.checked_sub(1 + after.lanes().len()) else { return Some(TOO_LARGE.to_owned()) };
            work = rest;
            let pair = (next, after.normalized(machine));
            if seen.insert(pair.clone()) {
                open.push_back(pair);
            }
        }
    }
    None
}

fn is_sent_by_code(action: &Action) -> bool {
    action.direction == Direction::Send && action.label != PROMPT
}

/// Whether a role that had sent so many messages at its checkpoint may have been at that place before.
fn may_have_rounds(old: &Routes<'_>, sent: u64) -> bool {
    let Totals { first_arrival, round, .. } = Totals::of(old, is_sent_by_code);
    first_arrival.zip(round).is_some_and(|(first, round)| u64::from(first.min) + u64::from(round.min) <= sent)
}

/// How often a role sends a message in each part of a run. A part that the machine lacks is `None`.
struct Totals {
    first_arrival: Option<Range>,
    /// From the checkpoint back to it.
    round: Option<Range>,
    /// From where the role is now: to its end directly, to its end by way of the checkpoint, and in each further round.
    future: [Option<Range>; 3],
}

impl Totals {
    fn of(routes: &Routes<'_>, counts: impl Fn(&Action) -> bool) -> Self {
        let first_arrival = if routes.start == CHECKPOINT {
            Some(Range::ZERO)
        } else {
            routes.ranges(routes.start, &counts).to_checkpoint
        };
        let (saved, now) = (routes.ranges(CHECKPOINT, &counts), routes.ranges(routes.end, &counts));
        let returning = now.to_checkpoint.map(|rest| rest.plus(saved.to_end.unwrap_or(Range::ZERO)));
        let future = [now.to_end, returning, now.to_checkpoint.and(saved.to_checkpoint)];
        Totals { first_arrival, round: saved.to_checkpoint, future }
    }
}

/// A message that an old past and a new future contain "more" or "less" often than any run of either protocol with as many rounds.
///
/// Such a run has more of the message in its past than the new protocol allows, and more in its future than the old one allows, or less
/// in both.
fn miscount<'a>(
    network: &Network,
    (old, new): (&Routes<'a>, &Routes<'_>),
    has_rounds: bool,
) -> Option<(&'a Action, &'static str)> {
    // The members of a family are alike, so the first stands for all.
    let mut known = HashSet::new();
    let sends = old.edges.iter().flatten().map(|(action, _)| *action).filter(|action| is_sent_by_code(action));
    let mut messages = sends.filter(|it| known.insert((declared_name(network.role_name(it.peer)), it.label.as_str())));
    messages.find_map(|message| {
        let is_same = |it: &Action| is_sent_by_code(it) && it.peer == message.peer && it.label == message.label;
        let (old, new) = (Totals::of(old, is_same), Totals::of(new, is_same));
        let rounds = old.round.zip(new.round).filter(|_| has_rounds && !Mutant::MiscountHasNoRounds.is_injected());
        let past = || old.first_arrival.zip(new.first_arrival).into_iter().chain(rounds);
        let future = || old.future.iter().zip(&new.future).filter_map(|(old, new)| old.zip(*new));
        let is_more = past().any(|(old, new)| old.max > new.max) && future().any(|(old, new)| new.max > old.max);
        let is_less = past().any(|(old, new)| old.min < new.min) && future().any(|(old, new)| new.min < old.min);
        if is_more && !Mutant::MiscountAllowsMore.is_injected() {
            return Some((message, "more"));
        }
        (is_less && !Mutant::MiscountAllowsLess.is_injected()).then_some((message, "less"))
    })
}
