//! Writes the hint of a session that a step's error has paused: the commands with which an operator can continue it safely.

use std::collections::BTreeSet;

use rekindle_model::interactions::effects::Fate;
use rekindle_model::journal::{Attempt, Event, StepOutcome, Verdict};
use rekindle_model::report::Release;
use rekindle_model::rollback::Rollback;
use rekindle_model::rollback::rewind::{Rewind, Target};
use rekindle_model::session::lifecycle::Retry;
use rekindle_model::values::payload::truncated;
use rekindle_protocol::image::RoleId;

use super::{Slot, Stores, rollback};
use crate::interactions::matching::remedies;
use crate::journal::Env;

/// The number of effects that a hint names.
const LISTED_EFFECTS: usize = 8;
const UNKNOWN: &str =
    "ask its provider, and then set its result with `session repair --result`, or run it again with `session repair`";

/// Adds a hint to a pause if a resume would repeat an effect, or would not repeat the step whose error has caused it.
pub(crate) fn add(mut pause: Release, slots: &[Slot], env: &Env, stores: &Stores) -> Release {
    if let Release::Paused { reason, retry: Some(retry) } = &mut pause
        && env.stop.is_none()
        && let Some(hint) = hint(retry, slots, env, stores)
    {
        *reason = truncated(format!("{reason}\nhint: {hint}"));
    }
    pause
}

fn hint(retry: &Retry, slots: &[Slot], env: &Env, stores: &Stores) -> Option<String> {
    let Slot { track, role, .. } = &slots[retry.role.index()];
    let mut failures = track.events().iter().rev().filter_map(Event::outcome).filter(|it| it.verdict == Verdict::Error);
    let cause = role.as_ref().and_then(|it| it.restart.as_ref()).map_or("", |it| it.cause.as_str());
    let is_cause = |it: &&StepOutcome| !it.error.is_empty() && cause.ends_with(&it.error);
    let last = track.events().iter().rev().find_map(Event::outcome).filter(is_cause);
    if let Some(step) = last.filter(|it| it.verdict == Verdict::Unknown) {
        return Some(format!(
            "a resume only replays this error, unless new code can look up step `{}`; {UNKNOWN}",
            step.attempt.name
        ));
    }
    if retry.steps.is_empty() {
        let failure = failures.find(is_cause).filter(|_| !track.is_nondeterministic())?;
        return rewind_hint((track.role, &failure.attempt), slots, env, stores);
    }
    let may_act_twice = |it: &StepOutcome| {
        stores.calls.call(track.role, it.attempt.step()).is_some_and(|call| call.is_unknown() && !call.is_idempotent())
    };
    let name = &failures.find(|it| retry.steps.contains(&it.order) && may_act_twice(it))?.attempt.name;
    Some(format!(
        "step `{name}` may have taken effect, and a resume runs it again; check that first, or cancel the session. If it has, \
         give it its result with `session repair --result`"
    ))
}

fn rewind_hint((role, failed): (RoleId, &Attempt), slots: &[Slot], env: &Env, stores: &Stores) -> Option<String> {
    let (key, name) = (failed.step(), &failed.name);
    let effects = later_effects((role, key), slots, env, stores)?;
    if !effects.is_empty() {
        let more =
            effects.len().checked_sub(LISTED_EFFECTS).filter(|more| *more > 0).map(|more| format!("{more} more"));
        let listed: Vec<String> = effects.into_iter().take(LISTED_EFFECTS).chain(more).collect();
        return Some(format!(
            "these effects have followed the error of step `{name}`: {}. A resume only replays the error, and retrying that step \
             alone would run it after them, as without a lock, and then repeat them. {}",
            listed.join(", "),
            remedies::after_cleanup(role, key, env, &stores.calls)
        ));
    }
    // A name stands for its last call, and only if one role has it.
    let is_namesake = |slot: &Slot| {
        let mut attempts = slot.track.events().iter().filter_map(Event::outcome).map(|it| &it.attempt);
        attempts.any(|it| it.name == *name && (slot.track.role, it.step()) != (role, key))
    };
    let step = if slots.iter().any(is_namesake) {
        format!("`{key}` of role `{}`", env.network.role_name(role))
    } else {
        format!("`{name}`")
    };
    let call = stores.calls.call(role, key);
    let precaution = if call.is_some_and(|call| !call.is_effect()) {
        ""
    } else if !stores.calls.state.edition_rules(role).keeps_failed_keys {
        ", which gets a new idempotency key: first check that it has had no effect, and if it has, pass its `--result`"
    } else if call.is_some_and(|call| call.is_unknown() && !call.is_idempotent()) {
        ", which may have taken effect: check that first, and if it has, pass its `--result`"
    } else {
        ""
    };
    Some(format!(
        "other calls have followed this error, so a resume only replays it; to retry, run `session repair` for step {step}{precaution}"
    ))
}

/// The effects and outputs, in any role, that a rewind to this step would pass. `None` if no rewind can reach it.
fn later_effects((role, key): (RoleId, &str), slots: &[Slot], env: &Env, stores: &Stores) -> Option<BTreeSet<String>> {
    let rewind = Rewind { target: Some(Target { role, step: Some(key.to_owned()) }), ..Rewind::default() };
    let trace = rollback::trace(slots, &env.network, &stores.channels);
    let bounds = rewind.bounds(&trace, &stores.calls.state, |_, _| false).ok()?;
    let line = rollback::plan(slots, env, &trace, &bounds, rewind.describe()).ok()?;
    let preview = rollback::preview(slots, stores, &trace);
    let Rollback { steps, cuts, .. } = preview.complete(Rollback { terms: Some(Box::default()), ..line });
    let effects = steps.into_iter().filter(|it| it.fate != Fate::Repeated && (it.role, it.key.as_str()) != (role, key));
    Some(effects.chain(preview.outputs(&cuts)).map(|it| it.describe(&env.network)).collect())
}
