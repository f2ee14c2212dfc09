//! Finds the copies of a session that have the step at which a fork begins.

use std::collections::{BTreeMap, BTreeSet};

use rekindle_model::encoding::bytes;
use rekindle_model::interactions::inbox::CALLBACK_PREFIX;
use rekindle_model::journal::{Event, Signal, Verdict};
use rekindle_model::recovery::plan::Bound;
use rekindle_model::reply::Refusal;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::rollback::Reason;
use rekindle_model::rollback::rewind::Target;
use rekindle_model::session::lineage::EarlierCopy;
use rekindle_model::session::saved::Saved;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::declared_name;

use super::inventory::{Item, events};
use super::relatives::Relatives;
use crate::views::forks::inventory::items_of;
use crate::views::rewinds::{calls_in, find_target};

/// A copy from which a fork can be made, and how far the request takes it back.
#[derive(Debug)]
pub struct Source {
    pub saved: Saved,
    pub(super) target: Option<Target>,
    /// In addition to those of the target.
    pub(super) bounds: Vec<Bound>,
    /// The newer copies, newest first.
    later: Vec<Saved>,
}

/// The copies that have the target, newest first, and at least one. `step` may also be the key or id of a child.
pub fn sources_of(
    mut newest: Saved,
    spec: &RevisionSpec,
    role: Option<&str>,
    step: Option<&str>,
) -> Result<impl Iterator<Item = Source> + use<>, Refusal> {
    if newest.rollbacks.as_ref().and_then(|it| it.request.as_ref()).is_some_and(|it| it.is_fork) {
        return Err(Refusal::Invalid("the session is a fork that has not run\nhint: fork its original".to_owned()));
    }
    receive_stopped_steps(&mut newest);
    let earlier = std::mem::take(&mut newest.earlier);
    let current = resolve_target(&newest, role, step);
    let mut found: Vec<_> = current.iter().map(|(target, bounds)| (0, target.clone(), bounds.clone())).collect();
    let mut copies = vec![newest];
    for copy in earlier.iter().rev().filter(|_| step.is_some()) {
        let Some(saved) = open_copy(&copies[0], copy) else { break };
        // A name stands for its last call, and not for that of each round.
        let resolved = resolve_target(&saved, role, step).ok();
        if let Some((target, mut bounds)) =
            resolved.filter(|(target, _)| found.first().is_none_or(|first| target.is_some() && first.1 == *target))
        {
            bounds.extend(earlier_bounds(&saved, spec, copy));
            found.push((copies.len(), target, bounds));
        }
        copies.push(saved);
    }
    if found.is_empty() {
        current?;
    }
    Ok(found.into_iter().map(move |(at, target, bounds)| {
        let (mut saved, later) = (copies[at].clone(), copies[..at].to_vec());
        buffer_signals_of(&mut saved, &later);
        Source { saved, target, bounds, later }
    }))
}

/// Moves each stop behind the steps that it has let finish and that stay in effect, so that a fork borrows them.
fn receive_stopped_steps(saved: &mut Saved) {
    let Some(rollbacks) = &mut saved.rollbacks else { return };
    for (role, (journal, ..)) in (0..).map(RoleId).zip(&mut saved.roles) {
        let Some(mut stop) = journal.events.iter().position(|it| matches!(it, Event::Stopped(_))) else { continue };
        let start = journal.end() - journal.events.len() as u64;
        for at in stop + 1..journal.events.len() {
            let Some(outcome) = journal.events[at].outcome().filter(|it| it.verdict == Verdict::Ok) else {
                continue;
            };
            let call = rollbacks.of(role).calls.get_mut(outcome.attempt.step());
            if let Some(call) = call.filter(|it| it.is_unreceived) {
                call.position = call.position.min(start + stop as u64);
                journal.events[stop..=at].rotate_right(1);
                stop += 1;
            }
        }
    }
}

fn resolve_target(
    saved: &Saved,
    role: Option<&str>,
    step: Option<&str>,
) -> Result<(Option<Target>, Vec<Bound>), Refusal> {
    let roles = saved.network.role_ids().filter(|id| role.is_none_or(|name| name == saved.network.role_name(*id)));
    let calls = roles.flat_map(|role| calls_in(saved, role).map(move |(key, call)| (role, key, call)));
    let named = calls.filter(|(_, key, call)| call.is_child() && step.is_some_and(|it| it == *key || it == call.name));
    let bounds: Vec<Bound> = named
        .map(|(role, _, call)| Bound {
            role,
            position: call.position,
            reason: Reason::Requested { step: Some(call.name.clone()) },
        })
        .collect();
    Ok(if bounds.len() == 1 { (None, bounds) } else { (find_target(saved, role, step)?, Vec::new()) })
}

/// `None` if the copy was too large to keep, or is from before a resize.
fn open_copy(newest: &Saved, copy: &EarlierCopy) -> Option<Saved> {
    let saved = bytes::decode::<Saved>(&copy.encoded).ok().filter(|it| it.network == newest.network)?;
    Some(Saved { input: newest.input.clone(), labels: newest.labels.clone(), ..saved })
}

/// Whatever was in flight when the copy was taken has ended after it, and runs again too.
fn earlier_bounds(saved: &Saved, spec: &RevisionSpec, copy: &EarlierCopy) -> Vec<Bound> {
    let bound = |role: RoleId| {
        let journal = &saved.roles[role.index()].0;
        let runs =
            !spec.is_external(saved.network.role_name(role)) && journal.checkpoint.iter().all(|it| !it.progress.down);
        let position = copy.cuts.get(&role).copied().or(runs.then(|| journal.end()))?;
        Some(Bound { role, position, reason: Reason::EarlierRound })
    };
    saved.network.role_ids().filter_map(bound).collect()
}

/// Buffers the signals for roles with code that have arrived since this copy was taken.
fn buffer_signals_of(saved: &mut Saved, later: &[Saved]) {
    let Some(newest) = later.first() else { return };
    let received = later.iter().flat_map(Saved::journals).flat_map(events).filter_map(|(_, event)| match event {
        Event::Signal(signal) => Some(&**signal),
        _ => None,
    });
    let counts = |signal: &&Signal| {
        let is_open = saved.inbox.as_ref().is_some_and(|inbox| inbox.callbacks.contains_key(&signal.label));
        signal.number > saved.signalled
            && (is_open || !signal.label.starts_with(CALLBACK_PREFIX))
            && !saved.external.iter().any(|name| name == declared_name(saved.network.role_name(signal.role)))
    };
    let signals: BTreeMap<u64, &Signal> =
        received.chain(&newest.signals).filter(counts).map(|it| (it.number, it)).collect();
    saved.signals.extend(signals.into_values().map(|signal| Signal { question: None, ..signal.clone() }));
    saved.signalled = newest.signalled;
}

impl Source {
    /// The steps and children that only the newer copies have.
    pub(super) fn later_items(&self, relatives: &Relatives) -> Vec<Item> {
        if self.later.is_empty() {
            return Vec::new();
        }
        let mut seen: BTreeSet<_> = items_of(&self.saved, relatives).into_iter().map(|it| (it.role, it.key)).collect();
        let items = self.later.iter().rev().flat_map(|saved| items_of(saved, relatives));
        items.filter(|it| seen.insert((it.role, it.key.clone()))).collect()
    }
}
