//! Finds the step that an operator names in a rewind or a fork, and previews the recovery line to which the roles would go back.

use std::collections::BTreeSet;

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::effects::Call;
use rekindle_model::interactions::ledger::{Kind, round_of, split_id};
use rekindle_model::journal::{Attempt, Event, Journal, Verdict};
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::recovery::plan::Bound;
use rekindle_model::recovery::preview::Preview;
use rekindle_model::recovery::trace::Trace;
use rekindle_model::reply::Refusal;
use rekindle_model::revision::{Policy, RevisionSpec, unknown_role};
use rekindle_model::rollback::rewind::{Rewind, Target};
use rekindle_model::rollback::{Reason, Rollback, Rollbacks};
use rekindle_model::session::saved::Saved;
use rekindle_protocol::image::RoleId;

/// How many steps an error message lists.
const LISTED_STEPS: usize = 12;
/// The `order` of an attempt without an outcome.
const OPEN: u64 = u64::MAX;

/// Resolves the rewind target that an operator has named. `step` is a key, or a step name that stands for its last call. With neither a
/// role nor a step, the target is the latest failed step after which no step of its role has ended.
pub fn find_target(saved: &Saved, role: Option<&str>, step: Option<&str>) -> Result<Option<Target>, Refusal> {
    let names: Vec<&str> = saved.network.roles.iter().map(|role| role.name.as_str()).collect();
    let only = role.map(|name| saved.network.role(name).ok_or_else(|| unknown_role(name, &names))).transpose()?;
    let journals = saved.network.role_ids().zip(saved.journals());
    let journals = journals.filter(|(id, _)| only.is_none_or(|only| only == *id));
    let mut all: Vec<_> = journals.flat_map(|(id, it)| attempts(it).map(move |attempt| (id, attempt))).collect();
    all.sort_by_key(|(_, (_, order, _))| *order);
    let target = |role: RoleId, attempt: &Attempt| Target { role, step: Some(attempt.step().to_owned()) };
    let Some(step) = step else {
        let mut seen = BTreeSet::new();
        let mut last = all.iter().rev().filter(|(id, (_, order, _))| *order != OPEN && seen.insert(*id));
        let failed = last.find(|(_, (.., has_failed))| *has_failed).map(|(id, (it, ..))| target(*id, it));
        return Ok(only.map(|role| Target { role, step: None }).or(failed));
    };
    all.dedup_by_key(|(id, (attempt, ..))| (*id, attempt.step()));
    let mut found = all.iter().rev().filter(|(_, (attempt, ..))| attempt.step() == step || attempt.name == step);
    let shown = excerpt(step, limits::NAME_BYTES);
    let Some((role, (attempt, ..))) = found.next() else {
        let describe = |(id, (attempt, ..)): &(RoleId, (&Attempt, u64, bool))| {
            format!("`{}` of `{}`", excerpt(attempt.step(), limits::NAME_BYTES), names[id.index()])
        };
        let kept: Vec<String> = all[all.len().saturating_sub(LISTED_STEPS)..].iter().map(describe).collect();
        let kept = if kept.is_empty() { "none".to_owned() } else { kept.join(", ") };
        return Err(Refusal::Invalid(format!(
            "no step `{shown}` has run since the last checkpoint; the steps that are available: {kept}"
        )));
    };
    if let Some((other, _)) = found.find(|(other, _)| other != role) {
        let (one, other) = (names[other.index()], names[role.index()]);
        return Err(Refusal::Invalid(format!("roles `{one}` and `{other}` both have a step `{shown}`: name a role")));
    }
    Ok(Some(target(*role, attempt)))
}

/// The position of the role's first request since its last call of `ctx.checkpoint`, if an earlier round follows the saved
/// checkpoint. The SDKs begin each key with its round.
pub fn start_of_round(saved: &Saved, role: RoleId) -> Option<u64> {
    let journal = &saved.roles.get(role.index())?.0;
    let end = journal.end();
    let answers = (end - journal.events.len() as u64..).zip(&journal.events).filter_map(|(position, event)| {
        let key = match event {
            Event::Step(outcome) => &outcome.attempt.key,
            Event::Fired(timer) => &timer.key,
            Event::Withdrawn(wait) => &wait.key,
            _ => return None,
        };
        Some((key, position))
    });
    let timers = saved.timers.iter().filter(|it| it.role == role).map(|it| &it.key);
    let open = journal.begun.iter().map(|it| &it.key).chain(timers).map(|key| (key, end));
    let calls = calls_in(saved, role).map(|(key, call)| (key, call.position));
    let all = answers.chain(open).chain(calls);
    let rounds: BTreeSet<(u64, u64)> = all.map(|(key, position)| (round_of(split_id(key).1), position)).collect();
    let (first, last) = (rounds.first()?.0, rounds.last()?.0);
    rounds.range((last, 0)..).next().filter(|_| first < last).map(|(_, position)| *position)
}

/// Previews a rewind of the session as recorded in the log. Unless `is_running`, nondeterministic roles have lost their instances.
pub fn plan_rewind(
    saved: &Saved,
    spec: &RevisionSpec,
    rewind: &Rewind,
    is_running: bool,
    now: EntryTime,
) -> Result<Rollback, Refusal> {
    let journals: Vec<&Journal> = saved.journals().collect();
    let trace = Trace::of(spec, &saved.network, &journals);
    let bounds = bounds_of(saved, spec, &trace, rewind, is_running)?;
    let rollback = recovery_line(saved, spec, &trace, &bounds, (rewind, now))?;
    let open = journals.iter().map(|journal| journal.begun.iter().cloned().collect()).collect();
    let preview = Preview { ledger: &saved.rollbacks(), trace: &trace, open, signals: &saved.signals };
    preview.apply_options(rewind, rollback).map_err(Refusal::Invalid)
}

pub(super) fn bounds_of(
    saved: &Saved,
    spec: &RevisionSpec,
    trace: &Trace<'_>,
    rewind: &Rewind,
    is_running: bool,
) -> Result<Vec<Bound>, Refusal> {
    let is_open = |role: RoleId, key: &str| saved.roles[role.index()].0.begun.iter().any(|it| it.step() == key);
    let mut bounds = rewind
        .bounds(trace, saved.rollbacks.as_deref().unwrap_or(&Rollbacks::default()), is_open)
        .map_err(|why| too_far(&why))?;
    let lost = saved.network.role_ids().zip(&trace.timelines).filter(|(role, timeline)| {
        let has_calls = calls_in(saved, *role).any(|(_, call)| matches!(call.kind(), Kind::Step | Kind::Child));
        !is_running
            && cannot_replay(saved, spec, *role)
            && (has_calls || !timeline.events.is_empty())
            && !timeline.base.down
            && return_position(saved, *role).is_none()
    });
    bounds.extend(lost.map(|(role, timeline)| Bound { role, position: timeline.end(), reason: Reason::Lost }));
    Ok(bounds)
}

pub(super) fn recovery_line(
    saved: &Saved,
    spec: &RevisionSpec,
    trace: &Trace<'_>,
    bounds: &[Bound],
    (rewind, now): (&Rewind, EntryTime),
) -> Result<Rollback, Refusal> {
    let (origin, cause) = rewind.describe();
    let checkpoints = |role| cannot_replay(saved, spec, role).then(|| Vec::from_iter(return_position(saved, role)));
    trace.plan(bounds, checkpoints, (origin, cause, now)).map_err(|why| {
        too_far(&format!(
            "{why}\nhint: name a later step; a repair can pass the last checkpoint, and `keep_checkpoints` allows more"
        ))
    })
}

pub(super) fn calls_in(saved: &Saved, role: RoleId) -> impl Iterator<Item = (&String, &Call)> {
    saved.rollbacks.iter().flat_map(move |it| it.calls_of(role))
}

fn cannot_replay(saved: &Saved, spec: &RevisionSpec, role: RoleId) -> bool {
    spec.policy(saved.network.role_name(role)) == Policy::Checkpoint
}

fn return_position(saved: &Saved, role: RoleId) -> Option<u64> {
    Some(saved.rollbacks.as_ref()?.effects_of(role)?.returned.as_ref()?.progress.position)
}

fn too_far(why: &str) -> Refusal {
    Refusal::Invalid(format!("the session cannot go back that far: {why}"))
}

/// The attempts in a journal before any cleanup, oldest first, each with its `order` and whether it failed.
pub(super) fn attempts(journal: &Journal) -> impl Iterator<Item = (&Attempt, u64, bool)> {
    let outcomes = journal.events.iter().take_while(|event| !event.is_stop()).filter_map(Event::outcome);
    let ended = outcomes.map(|outcome| (&outcome.attempt, outcome.order, outcome.verdict != Verdict::Ok));
    ended.chain(journal.begun.iter().map(|attempt| (attempt, OPEN, false)))
}
