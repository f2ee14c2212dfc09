//! Computes a role's recovery points, the positions at which it may resume, from its recovery mode, checkpoints and history.

use std::collections::BTreeSet;

use crate::image::{Direction, Image};
use crate::recovery::availability::kept;
use crate::recovery::channels::QueriedRole;
use crate::recovery::policy::Mode;
use crate::recovery::run::Run;

/// The recovery points of one role: a set of positions, counted from the base of its history, that contains 0.
pub(super) struct Points {
    /// Inclusive ranges, ascending, none overlapping another.
    ranges: Vec<(usize, usize)>,
}

impl Points {
    /// The recovery points of a role in this run.
    pub(super) fn of(run: &Run<'_>, queried: &QueriedRole<'_>) -> Self {
        let end = queried.events.len();
        let mut points = Points { ranges: Vec::new() };
        match queried.run.mode {
            Mode::Restart => points.add(0, 0),
            Mode::Checkpoint => bases(run.image, queried).for_each(|base| points.add(base, base)),
            Mode::Stateless => points.add(0, end),
            Mode::Replay => {
                let stops = unkept_receives(run, queried);
                for base in bases(run.image, queried) {
                    let next = stops.partition_point(|&stop| stop < base);
                    points.add(base, stops.get(next).copied().unwrap_or(end));
                }
            }
        }
        if queried.run.failed.is_none() {
            points.add(end, end);
        }
        points
    }

    /// The recovery points that survive the loss of every host.
    pub(super) fn stable(run: &Run<'_>, queried: &QueriedRole<'_>) -> Self {
        let mut points = Points { ranges: Vec::new() };
        match queried.run.mode {
            Mode::Restart => points.add(0, 0),
            Mode::Checkpoint | Mode::Replay => bases(run.image, queried).for_each(|base| points.add(base, base)),
            Mode::Stateless => points.add(0, queried.events.len()),
        }
        points
    }

    /// Adds a range that starts no earlier than any before it.
    fn add(&mut self, first: usize, last: usize) {
        match self.ranges.last_mut() {
            Some(range) if first <= range.1 => range.1 = range.1.max(last),
            _ => self.ranges.push((first, last)),
        }
    }

    /// The greatest point that is not past `bound`.
    pub(super) fn at_most(&self, bound: usize) -> usize {
        let after = self.ranges.partition_point(|&(first, _)| first <= bound);
        after.checked_sub(1).map_or(0, |range| self.ranges[range].1.min(bound))
    }
}

/// The greatest base from which a role in mode `replay` can replay up to its position in the cut, which is a recovery point.
///
/// If replay can reach the position from any base, it can from the latest one, which needs the fewest redelivered messages.
pub(super) fn latest_base(image: &Image, queried: &QueriedRole<'_>) -> usize {
    bases(image, queried).take_while(|&base| base <= queried.position).last().unwrap_or(0)
}

/// The positions from which a role can start, ascending: the base of its history, each checkpoint and, if it is
/// stateless at borders, each border.
fn bases(image: &Image, queried: &QueriedRole<'_>) -> impl Iterator<Item = usize> {
    let saved = queried.run.checkpoints.iter().filter_map(|&checkpoint| queried.relative(checkpoint));
    let mut bases: BTreeSet<usize> = std::iter::once(0).chain(saved).collect();
    if let Some(machine) = image.machines.get(queried.role).filter(|_| queried.run.fresh_at_borders) {
        bases.extend((1..).zip(&queried.events).filter(|(_, event)| machine.is_border(event.after)).map(|(at, _)| at));
    }
    bases.into_iter()
}

/// The positions just before each receive whose message is not kept: replay cannot get past them.
fn unkept_receives(run: &Run<'_>, queried: &QueriedRole<'_>) -> Vec<usize> {
    let history = &queried.run.history;
    let Some(machine) = run.image.machines.get(queried.role) else { return Vec::new() };
    let mut received = history.base.received.clone();
    let mut stuck = Vec::new();
    for (position, (action, _)) in history.walk(machine).map_while(Result::ok).enumerate() {
        if action.direction == Direction::Receive {
            let index = usize::try_from(received.add(action.peer)).unwrap_or(usize::MAX);
            if !kept(run, action.peer.index(), queried.role, index) {
                stuck.push(position);
            }
        }
    }
    stuck
}
