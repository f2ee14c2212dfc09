//! Records where a running role waits for a message, or for a signal, timer or permit whose call is not stored, so that a later replay can
//! be checked for returning there.

use rekindle_model::interactions::ledger::{Decision, Memo, ReplayNote};
use rekindle_model::journal::BACKOFF_KEY;
use rekindle_protocol::image::RoleId;

use super::open_waits::{Opening, RECEIVE_MEMO, UNSIGNED_MEMO, Unsigned};
use crate::interactions::{CallLog, Instance, Sleep};
use crate::journal::{Env, Reporter, Track};

/// A memo names at most this many waits.
const MAX_UNSIGNED: usize = 8;
/// Holds the position of the latest step that had to wait for a limit.
const PERMIT_MEMO: &str = "open/permit";

impl Opening {
    fn here(track: &Track, instance: &Instance) -> Self {
        Opening { position: track.end(), received: track.progress.received.sum(), build: instance.matcher.build }
    }

    /// `None` unless the instance is live and waits for a message.
    pub(crate) fn of_receive(track: &Track, instance: &Instance) -> Option<Self> {
        let is_waiting = !instance.receives.is_empty()
            && instance.actions.is_empty()
            && !instance.held
            && track.recorded().is_none();
        is_waiting.then(|| Opening::here(track, instance))
    }

    fn store(
        &self,
        (role, key): (RoleId, &str),
        ids: &[&str],
        env: &Env,
        reporter: &mut Reporter,
        calls: &mut CallLog,
    ) {
        let stamp = (calls.state.count, env.network.roles.len());
        let value = serde_json::json!([stamp, self.received, self.build, ids]).to_string();
        let note = ReplayNote::Replace { key: key.to_owned(), memo: Memo { value, position: Some(self.position) } };
        calls.decide(Decision::Replay { role, note }, env, reporter);
    }
}

/// A role that has made no call has no ledger, and does not get one for this: most such sessions only wait, and must stay small.
fn keeps_memos(track: &Track, instance: &Instance, env: &Env, calls: &CallLog) -> bool {
    instance.matcher.build.is_some()
        && !track.is_nondeterministic()
        && env.stop.is_none()
        && calls.state.effects_of(track.role).is_some()
}

/// Notes that an idle instance waits for a message. The memo travels with the next report.
pub(crate) fn note_receive(
    track: &Track,
    instance: &Instance,
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
) {
    let is_blocked = instance.outbox.idle || instance.outbox.awaits_only_timeouts();
    let Some(opening) = Opening::of_receive(track, instance).filter(|_| is_blocked) else { return };
    let is_known = |(known, _): (Opening, _)| (known.received, known.build) == (opening.received, opening.build);
    if keeps_memos(track, instance, env, calls)
        && !Opening::load(track.role, RECEIVE_MEMO, env, calls).is_some_and(is_known)
    {
        opening.store((track.role, RECEIVE_MEMO), &[], env, reporter, calls);
    }
}

/// Notes that the step which an idle instance has requested after its last answer waits for a limit. Its call is stored only with its permit,
/// so nothing else shows that the role has received that answer.
pub(crate) fn note_permit(track: &Track, instance: &Instance, env: &Env, reporter: &mut Reporter, calls: &mut CallLog) {
    let last = instance.steps.last_place().map(|at| &instance.steps[at]);
    let awaits_permit =
        last.is_some_and(|it| it.limited.is_some() && it.granted.is_none() && it.position == track.end());
    if awaits_permit
        && instance.is_idle()
        && env.stop.is_none()
        && calls.state.effects_of(track.role).is_some()
        && !has_awaited_permit((track.role, track.end()), env, calls)
    {
        Opening::here(track, instance).store((track.role, PERMIT_MEMO), &[], env, reporter, calls);
    }
}

/// Whether the role has requested a step at this position that had to wait for a limit.
pub(crate) fn has_awaited_permit((role, position): (RoleId, u64), env: &Env, calls: &CallLog) -> bool {
    Opening::load(role, PERMIT_MEMO, env, calls).is_some_and(|(opening, _)| opening.position == position)
}

/// Notes the latest waits without a signature, if a live instance has begun one.
pub(crate) fn note_unsigned(
    track: &Track,
    instance: &mut Instance,
    env: &Env,
    reporter: &mut Reporter,
    calls: &mut CallLog,
) {
    let is_new = std::mem::take(&mut instance.matcher.has_new_wait);
    let Some(Unsigned { position, first_request }) = instance.matcher.unsigned.filter(|_| is_new) else { return };
    let is_open = |sleep: &&Sleep| sleep.request >= first_request && sleep.cause.is_none() && !sleep.is_child;
    let is_unsigned = |sleep: &&Sleep| {
        let is_signed = calls.call(track.role, &sleep.call).is_some_and(|it| it.signature.is_some());
        !is_signed && !sleep.key.ends_with(BACKOFF_KEY)
    };
    let latest = instance.sleeps.iter().rev().take(MAX_UNSIGNED);
    let ids: Vec<&str> = latest.filter(is_open).filter(is_unsigned).map(|it| it.key.as_str()).collect();
    if !ids.is_empty() && keeps_memos(track, instance, env, calls) {
        Opening { position, ..Opening::here(track, instance) }.store(
            (track.role, UNSIGNED_MEMO),
            &ids,
            env,
            reporter,
            calls,
        );
    }
}
