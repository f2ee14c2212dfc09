//! Stops a replay of unedited code before its next side effect if it has skipped a wait at which the earlier run was still waiting. That
//! happens if the code branches on a clock.
//!
//! The role may still be on its way to the wait, so its first new action is held until it gets there, or has been blocked for a while.
//!
//! Under `on_change="pause"`, the replay stops once the role has been blocked for 2 s, or after three claim timeouts
//! plus its time for slow work; otherwise the wait is listed as `changed`. Repeating the last recorded step counts as
//! an effect even if that is read-only, because a polling loop would reach another verdict. Any other read is only
//! listed.

use std::collections::BTreeMap;

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::ledger::{Decision, Dispute, Memo, ReplayNote};
use rekindle_model::journal::Event;
use rekindle_model::printable::excerpt;
use rekindle_model::revision::Policy;

use super::changes;
use super::open_waits::{OpenWait, WaitKind};
use super::skips::{Departure, SHOWN_BYTES, Skips};
use crate::interactions::{Action, CallLog, Inbox, Instance};
use crate::journal::{Env, Reporter, Track, Violation};

/// Precedes the id of a wait in the key of a memo. Its value is the position up to which a replay may skip waits.
const SKIPPED_MEMO: &str = "skipped/";
/// A worker's clock may be ahead of the cluster's.
const CLOCK_TOLERANCE_MS: u64 = 1_000;
/// A worker may call itself idle while its role waits for something in its own process, so a blocked role gets this long to return.
const GRACE_MS: u64 = 2_000;
const CAUSE: &str = "the usual cause is a file, a global variable or another changing value that is read outside a step, also by a \
                     library; read it in a step";

impl Skips {
    fn note_action(&mut self, action: Option<&Action>) {
        let text = match action {
            _ if self.departure.as_ref().is_some_and(|it| it.is_acting) => return,
            Some(Action::Send { to, label, .. }) => {
                format!("sends `{}` to `{}`", excerpt(label, SHOWN_BYTES), excerpt(to, SHOWN_BYTES))
            }
            Some(Action::Output(_)) => "emits an output".to_owned(),
            Some(Action::Done { .. }) => "returns".to_owned(),
            _ => return,
        };
        self.departure = Some(Departure { text, place: None, is_acting: true, pauses: None });
    }

    /// Forgets the waits that belong to other code, or that have ended without an answer.
    fn drop_obsolete(&mut self, track: &Track, build: Option<u64>) {
        let since = self.waits.values().map(|it| it.position).min().unwrap_or(u64::MAX);
        let branch = track.passed_since(since).rfind(|(_, event)| matches!(event, Event::Taken(_))).map(|(at, _)| at);
        self.waits.retain(|_, wait| {
            let is_open = !matches!(wait.kind, WaitKind::Receive(before) if before != track.progress.received.sum());
            wait.build == build && is_open && branch.is_none_or(|at| at < wait.position)
        });
    }

    /// The position up to which the role may skip its waits. One that has expired also ends those that it was racing.
    fn excused_position(&self, track: &Track, env: &Env, calls: &CallLog, inbox: &Inbox) -> Option<u64> {
        let own = inbox.fired.iter().chain(&inbox.withheld).filter(|(role, _)| *role == track.role);
        let fired: BTreeMap<&str, EntryTime> = own.map(|(_, timer)| (timer.key.as_str(), timer.time)).collect();
        let is_awaited = |name: &str| self.waits.values().any(|it| it.kind == WaitKind::Signal && it.name == name);
        let answered = inbox.signals.iter().find(|it| it.role == track.role && is_awaited(it.name())).map(|it| it.time);
        let now = EntryTime(env.real_time().0.saturating_add(CLOCK_TOLERANCE_MS));
        let has_expired = |wait: &OpenWait| {
            let end = fired.get(wait.id.as_str()).copied().or_else(|| wait.end(track).filter(|end| *end <= now));
            end.is_some_and(|end| answered.is_none_or(|time| end < time))
        };
        // A wait that has outlasted a timer does not race the later ones, such as those of a heartbeat.
        let lasting = self.waits.values().filter(|wait| wait.kind != WaitKind::Timer && !has_expired(wait));
        let outlasted = lasting.map(|wait| wait.position).min().and_then(|since| {
            track.passed_since(since).find(|(_, event)| matches!(event, Event::Fired(_) | Event::Elapsed(_)))
        });
        let excuse = |wait: &OpenWait| {
            let is_race = has_expired(wait) && outlasted.is_none_or(|(at, _)| wait.position <= at);
            let memo = calls.state.replays_of(track.role).and_then(|it| it.memos.get(&memo_key(wait)));
            memo.and_then(|it| it.value.parse().ok()).or(is_race.then_some(wait.position))
        };
        self.waits.values().filter_map(excuse).max()
    }

    /// Lets this and later replays skip the waits up to a position. Returns their keys.
    fn excuse(&mut self, position: u64, track: &Track, env: &Env, (reporter, calls): Outputs) -> Vec<String> {
        let excused: Vec<_> = self.waits.extract_if(.., |_, wait| wait.position <= position).collect();
        let is_stored = |wait: &OpenWait| {
            calls.state.replays_of(track.role).is_some_and(|it| it.memos.contains_key(&memo_key(wait)))
        };
        if let Some((_, wait)) = excused.first().filter(|_| !excused.iter().any(|(_, wait)| is_stored(wait))) {
            let memo = Memo { value: position.to_string(), position: Some(track.end()) };
            let note = ReplayNote::Memo { key: memo_key(wait), memo };
            calls.decide(Decision::Replay { role: track.role, note }, env, reporter);
        }
        let timers = excused.iter().filter(|(_, wait)| wait.kind == WaitKind::Timer);
        self.passed.extend(timers.map(|(key, _)| (key.clone(), track.progress.position)));
        excused.into_iter().map(|(key, _)| key).collect()
    }

    /// The wait that a message names. A signal says more than the timer beside it.
    fn first(&self) -> Option<(&String, &OpenWait)> {
        let owed = self.waits.iter().filter(|(_, wait)| wait.is_owed(self.checkpoint, self.end));
        owed.min_by_key(|(_, wait)| (wait.kind == WaitKind::Timer, wait.position))
    }
}

type Outputs<'a> = (&'a mut Reporter, &'a mut CallLog);

fn memo_key(wait: &OpenWait) -> String {
    format!("{SKIPPED_MEMO}{}", wait.id)
}

fn describe(wait: &OpenWait) -> String {
    match wait.kind {
        WaitKind::Signal => format!("its open wait for the signal `{}`", excerpt(&wait.name, SHOWN_BYTES)),
        WaitKind::Timer => format!("its open timer `{}`, which is not due", excerpt(&wait.id, SHOWN_BYTES)),
        WaitKind::Receive(_) => "its open `receive`".to_owned(),
    }
}

/// Whether no task of the role runs. A timeout that is due would end the held call.
fn is_blocked(instance: &Instance) -> bool {
    let has_returned = instance.actions.iter().any(|it| matches!(it, Action::Done { .. }));
    let is_quiet = instance.outbox.idle || instance.outbox.awaits_only_timeouts() || instance.has_due_timeout();
    has_returned || (is_quiet && !instance.is_out_of_credit())
}

/// Judges the next action of a live instance: holds it, lists the skipped wait, or stops the replay. A role that never blocks gets
/// `patience_ms` to return to its waits.
pub(crate) fn judge(
    (track, instance): (&Track, &mut Instance),
    (env, patience_ms): (&Env, u64),
    (reporter, calls): Outputs,
    inbox: &Inbox,
) -> Result<(), Violation> {
    // Most sessions wait for long after their replays, and must stay small.
    instance.matcher.skips.take_if(|it| it.waits.is_empty() && it.passed.is_empty());
    if instance.matcher.skips.as_ref().is_none_or(|it| it.waits.is_empty()) {
        return Ok(());
    }
    let is_blocked = is_blocked(instance);
    let Instance { matcher, actions, .. } = instance;
    let Some(skips) = matcher.skips.as_deref_mut() else { return Ok(()) };
    if env.stop.is_some() || track.was_ended() || track.is_retired() {
        skips.waits.clear();
        return Ok(());
    }
    skips.note_action(actions.front());
    if skips.departure.is_none() {
        return Ok(());
    }
    // A wide fan-out is not searched again for each of its frames.
    if skips.deadline.is_none_or(|at| at <= env.now) || is_blocked {
        skips.drop_obsolete(track, matcher.build);
        if let Some(position) = skips.excused_position(track, env, calls, inbox) {
            for key in skips.excuse(position, track, env, (reporter, calls)) {
                matcher.unrepeated.remove(&key);
            }
        }
    }
    let Some(((key, wait), departure)) = skips.first().zip(skips.departure.as_ref()) else {
        skips.waits.clear();
        return Ok(());
    };
    // A role that has chosen to roll back when it differs has accepted its new course.
    let may_stop = track.policy != Policy::ReplayOrRollBack && !calls.state.accepts_divergence;
    let pauses = wait.pauses.or(skips.last_step.as_ref().map(|(_, pauses)| *pauses)).or(departure.pauses);
    let (is_acting, stops) = (departure.is_acting, departure.is_acting && may_stop && pauses == Some(true));
    let delay_ms = match (is_blocked, stops) {
        (false, _) => patience_ms,
        (true, true) => GRACE_MS,
        (true, false) => 0,
    };
    let deadline = skips.deadline.into_iter().fold(EntryTime(env.now.0.saturating_add(delay_ms)), EntryTime::min);
    if env.now < deadline {
        skips.deadline = Some(deadline);
        return Ok(());
    }
    let text = format!("it skips {}, and {} instead", describe(wait), departure.text);
    if stops {
        let dispute = Dispute::Memo { key: memo_key(wait), value: track.end().to_string() };
        matcher.dispute = Some(Box::new((dispute, track.progress.position)));
        let what = format!(
            "{text}; hint: {CAUSE}; hint: correct the code, or skip the wait with `session resume --accept-changes`"
        );
        return Err(Violation::Divergence { at: departure.place.clone(), what, mismatch: None });
    }
    let summary = format!(", which was open when a replay skipped it: the role {} instead", departure.text);
    changes::list(track.role, (key.clone(), wait.name.clone(), summary), (&text, CAUSE), env, (reporter, calls));
    calls.findings.changed.get_or_insert((track.role, text));
    (skips.departure, skips.deadline, skips.has_listed) = (None, None, true);
    matcher.unrepeated.retain(|key| !skips.waits.contains_key(key));
    // After a read, the role may yet return to the wait, or act.
    if is_acting {
        skips.excuse(track.end(), track, env, (reporter, calls));
    }
    Ok(())
}
