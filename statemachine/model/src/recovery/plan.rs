//! Computes the plan of a rollback: given the positions to which some roles must go back, finds the recovery line, and for each affected
//! role where its journal is cut and why.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::PROMPT;

use super::trace::{Exchange, Points, Trace};
use crate::ids::EntryTime;
use crate::interactions::ledger::Link;
use crate::limits;
use crate::rollback::{Arrow, Cut, Origin, Reason, Rollback};

/// A role must roll back to this position or an earlier one.
#[derive(Clone, Debug)]
pub struct Bound {
    pub role: RoleId,
    pub position: u64,
    pub reason: Reason,
}

/// The recovery line lies before the start of the retained journals.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the checkpoint of role `{receiver}` depends on a later message of `{sender}`, and its earlier journal is gone"
)]
pub struct OutOfReach {
    sender: String,
    receiver: String,
}

impl Trace<'_> {
    /// Plans a rollback that satisfies `bounds`. For a role that cannot replay, `checkpoints` returns the positions of its checkpoints
    /// after the journal's.
    pub fn plan(
        &self,
        bounds: &[Bound],
        checkpoints: impl Fn(RoleId) -> Option<Vec<u64>>,
        (origin, cause, time): (Origin, String, EntryTime),
    ) -> Result<Rollback, OutOfReach> {
        let bound_of = |role| bounds.iter().filter(|it| it.role == role).min_by_key(|it| it.position);
        let points = |role| Points { bound: bound_of(role).map(|it| it.position), checkpoints: checkpoints(role) };
        let line = self.line(&self.network.role_ids().map(points).collect::<Vec<_>>());
        let mut cuts = Vec::new();
        for ((role, timeline), sent) in self.network.role_ids().zip(&self.timelines).zip(self.sent_at(&line)) {
            let own = bound_of(role);
            // An orphan message is the reason only if it takes the role further back than its own bound does.
            let reach = |own: &Bound| match checkpoints(role) {
                Some(all) => all.into_iter().filter(|it| *it <= own.position).max().unwrap_or(timeline.base.position),
                None => own.position,
            };
            let orphan =
                self.first_orphan(role, &line).filter(|it| own.is_none_or(|own| it.received < Some(reach(own))));
            let orphan = orphan.map(|it| Reason::Orphan { from: it.from, label: it.label.to_owned() });
            if let Some(reason) = orphan.or_else(|| own.map(|it| it.reason.clone())) {
                let (from, to, is_external) = (timeline.end(), line[role.index()], timeline.is_external);
                cuts.push(Cut { role, from, to, sent, reason, is_external });
            }
        }
        self.break_circles(&mut cuts, bounds, &line);
        // Skip the check for a failure: it never rolls back past the stable line, although a message that a quorum discarded may make it
        // seem so.
        if origin != Origin::Failure {
            cuts.iter().try_for_each(|cut| self.check_reach(cut))?;
        }
        Ok(Rollback { time, origin, cause, messages: self.arrows(&line), cuts, ..Rollback::default() })
    }

    /// Makes every chain of reasons end at a bound. Roles that resume at checkpoints may each have received an orphan of the other.
    fn break_circles(&self, cuts: &mut [Cut], bounds: &[Bound], line: &[u64]) {
        let mut open: BTreeSet<RoleId> = cuts.iter().map(|cut| cut.role).collect();
        while !open.is_empty() {
            let before = open.len();
            for cut in &*cuts {
                if !matches!(&cut.reason, Reason::Orphan { from, .. } if open.contains(from)) {
                    open.remove(&cut.role);
                }
            }
            if open.len() < before {
                continue;
            }
            let is_orphan =
                |it: &&Exchange<'_>| it.received.is_some() && it.sent.is_some_and(|sent| sent >= line[it.from.index()]);
            let mut orphans = self.exchanges.iter().filter(is_orphan);
            let orphan = orphans.find(|it| open.contains(&it.to) && !open.contains(&it.from));
            let orphan = orphan.map(|it| (it.to, Reason::Orphan { from: it.from, label: it.label.to_owned() }));
            let own = bounds.iter().filter(|it| open.contains(&it.role));
            let own = own.min_by_key(|it| (it.reason == Reason::Stopped, it.reason == Reason::Lost));
            let Some((role, reason)) = own.map(|it| (it.role, it.reason.clone())).or(orphan) else { return };
            open.remove(&role);
            if let Some(cut) = cuts.iter_mut().find(|cut| cut.role == role) {
                cut.reason = reason;
            }
        }
    }

    /// The received messages whose sends these cuts undo, in causal order. `foresees_cuts` adds all others in the journals, whose sends
    /// a later cut may undo, if a clock has space for every role.
    pub fn links(&self, cuts: &[Cut], foresees_cuts: bool) -> Vec<Link> {
        if foresees_cuts && self.timelines.len() <= Link::MAX_ROLES {
            let mut sends: Vec<u64> = self.timelines.iter().map(|it| it.base.sent.sum()).collect();
            let link = |it: &Exchange<'_>| {
                let (sent, number) = (it.sent?, sends.get_mut(it.from.index())?);
                *number += 1;
                Some(Link { from: it.from, sent, number: *number, to: it.to, received: it.received })
            };
            return self.exchanges.iter().filter_map(link).collect();
        }
        let mut line: BTreeMap<_, _> = cuts.iter().map(|cut| (cut.role, (cut.to, cut.sent.sum()))).collect();
        let undone = |it: &Exchange<'_>| {
            let (end, sends) = line.get_mut(&it.from)?;
            let sent = it.sent.filter(|sent| *sent >= *end)?;
            *sends += 1;
            Some(Link { from: it.from, sent, number: *sends, to: it.to, received: Some(it.received?) })
        };
        self.exchanges.iter().filter_map(undone).collect()
    }

    fn check_reach(&self, cut: &Cut) -> Result<(), OutOfReach> {
        let is_undone = |it: &&Exchange<'_>| it.from == cut.role && it.sent.is_some_and(|sent| sent >= cut.to);
        let is_saved = |to: &RoleId| self.timelines[to.index()].base.received.get(cut.role) > cut.sent.get(*to);
        let name = |role| self.network.role_name(role).to_owned();
        let receiver = self.exchanges.iter().filter(is_undone).map(|it| it.to).find(is_saved);
        receiver.map_or(Ok(()), |receiver| Err(OutOfReach { sender: name(cut.role), receiver: name(receiver) }))
    }

    /// The messages around the first one that is rolled back.
    fn arrows(&self, line: &[u64]) -> Vec<Arrow> {
        let is_undone = |it: &Exchange<'_>| it.sent.is_some_and(|sent| sent >= line[it.from.index()]);
        let (undone, kept): (Vec<&Exchange<'_>>, Vec<_>) =
            self.exchanges.iter().filter(|it| it.label != PROMPT).partition(|it| is_undone(it));
        let half = limits::SUMMARY_ENTRIES / 2;
        let arrow = |it: &&Exchange<'_>| Arrow {
            from: it.from,
            to: it.to,
            label: it.label.to_owned(),
            sent: it.sent,
            received: it.received,
            is_undone: is_undone(it),
        };
        kept[kept.len().saturating_sub(half)..].iter().chain(undone.iter().take(half)).map(arrow).collect()
    }
}
