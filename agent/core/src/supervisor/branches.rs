//! Takes a branch of the protocol on a role's behalf when a timeout (`after`), a signal (`on signal`) or the role's failure (`on failure`,
//! `crash`) triggers it.
//!
//! The agent alone decides between a trigger and the role's own choice, and records the decision, so replay takes the same branch.
//! If the branch ends the role, its instance stays for its compensations but can do nothing else. If it continues a loop, the role
//! restarts, and replay hides that round from it. Replay also hides the answer on which an ended role has killed its process.
//!
//! No replay registers the compensations of a hidden round, or of a role that stays down. The outcomes of such a role's steps therefore
//! describe their compensations, and its later instances adopt them.
//!
//! A role without a worker cannot receive the request that takes it to its choice, so the request's arrival opens the branches. If one
//! fires, the agent receives the request for the role, and replay hides that too: the role's code might have done something else first.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::effects::Call;
use rekindle_model::journal::{DEADLINE_KEY, Event, StepOutcome, Taken, Verdict};
use rekindle_model::report::Record;
use rekindle_model::values::blobs::REFERENCE;
use rekindle_model::values::payload::{Payload, is_json};
use rekindle_protocol::image::Direction;
use rekindle_protocol::network::{Fallback, Participant, Transition, Trigger};

use super::checkpoints::commits;
use super::{Role, Slot, Stores};
use crate::channels::Channels;
use crate::interactions::CallLog;
use crate::journal::{Env, Reporter, Track};

/// A larger payload is left out of the description of a failure.
const MAX_FAILED_MESSAGE_BYTES: usize = 1 << 20;

/// Takes the role's branch whose deadline has passed or whose signal has come, and keeps the deadline's timer up to date.
pub(crate) fn advance(slot: &mut Slot, env: &Env, stores: &mut Stores) {
    let role = slot.track.role;
    let request = unreceived_request(slot, env, &stores.channels);
    let fallbacks = request.map_or_else(|| open_fallbacks(&slot.track, env), |(_, fallbacks)| fallbacks);
    if fallbacks.is_empty() && slot.deadline.is_none() {
        return;
    }
    let numbered = || (0_u16..).zip(fallbacks);
    let after =
        numbered().filter_map(|(at, it)| if let Trigger::After { ms } = it.trigger { Some((ms, at)) } else { None });
    let after = after.min();
    // The message count identifies the timer: it does not change while the role is at this choice.
    let messages = slot.track.progress.sent.sum() + slot.track.progress.received.sum() + u64::from(request.is_some());
    // A rollback that takes a message back restarts the deadline.
    let withdrawn = stores.calls.state.effects_of(role).filter(|it| it.was_cut).map_or(0, |it| it.withdrawn_questions);
    let suffix = if withdrawn > 0 { format!("~{withdrawn}") } else { String::new() };
    let key = after.map(|_| format!("{DEADLINE_KEY}{messages}{suffix}"));
    if slot.track.recorded().is_none() && slot.deadline != key {
        if let Some(key) = std::mem::replace(&mut slot.deadline, key.clone()) {
            stores.reporter.push(Record::DropTimer { role, key });
        }
        if let Some((key, (duration_ms, _))) = key.clone().zip(after) {
            stores.reporter.push_now(Record::SetTimer { role, key, duration_ms });
        }
    }
    let fired = stores.inbox.fired.iter().find(|(its, timer)| *its == role && Some(&timer.key) == key.as_ref());
    let expired = fired.map(|(_, timer)| timer.time).zip(after).map(|(time, (_, at))| (time, at, None));
    let signalled = stores.inbox.signals.iter().filter(|signal| signal.role == role).find_map(|signal| {
        let is_its =
            |fallback: &Fallback| matches!(&fallback.trigger, Trigger::Signal { name } if *name == signal.label);
        numbered().find(|(_, fallback)| is_its(fallback)).map(|(at, _)| (signal.time, at, Some(signal.number)))
    });
    let Some((time, branch, signal)) = signalled.into_iter().chain(expired).min_by_key(|(time, ..)| *time) else {
        return;
    };
    if slot.role.is_none()
        && stores.inbox.next_answer(&slot.track, &env.network, &stores.calls).is_some_and(|it| it.time <= time)
    {
        return;
    }
    let trigger = stores.inbox.signals.iter().find(|it| Some(it.number) == signal);
    let payload = trigger.map_or_default(|it| it.payload.clone());
    let mut received_at = None;
    if let Some((transition, _)) = request {
        received_at = receive_hidden(&mut slot.track, env, stores, transition, &fallbacks[usize::from(branch)]);
        if received_at.is_none() {
            return;
        }
    }
    if take(slot, env, stores, (branch, signal, time), payload, received_at) {
        stores.inbox.signals.retain(|it| Some(it.number) != signal && !(it.role == role && it.question.is_some()));
        if let Some((ms, _)) = after.filter(|_| signal.is_none()) {
            let deadline = Duration::from_millis(ms);
            let text = format!("the deadline of {deadline:?} passed; the runtime took its `after` branch");
            stores.reporter.log(role, "info", text, env);
        }
    }
}

/// The message that would take a role without a worker to a choice with branches, and those branches.
fn unreceived_request<'a>(slot: &Slot, env: &'a Env, channels: &Channels) -> Option<(Transition<'a>, &'a [Fallback])> {
    let track = &slot.track;
    if !slot.role.as_ref()?.lacks_worker() || !can_branch(track, env) || !open_fallbacks(track, env).is_empty() {
        return None;
    }
    let machine = track.machine(&env.network);
    let peers = track.progress.cursor.transitions(machine).map(|it| it.edge.action.peer);
    let mut arrived = peers.filter(|peer| channels.next_message(track, *peer).is_some());
    arrived.find_map(|peer| {
        let transition = channels.receivable(track, &env.network, peer)?;
        let mut cursor = track.progress.cursor.clone();
        let discarded = cursor.take(machine, transition);
        let fallbacks = cursor.fallbacks(machine);
        (discarded.is_empty() && !fallbacks.is_empty()).then_some((transition, fallbacks))
    })
}

/// Receives a request for a role, and returns the event's position. `None` if the branch would not hide the event.
fn receive_hidden(
    track: &mut Track,
    env: &Env,
    Stores { channels, reporter, .. }: &mut Stores,
    transition: Transition<'_>,
    Fallback { to, .. }: &Fallback,
) -> Option<u64> {
    let repeats_round = *to != transition.edge.to && track.round_start(*to).is_some();
    if !repeats_round && !track.machine(&env.network).node(*to).is_final() {
        return None;
    }
    let position = track.progress.position;
    channels.receive(track, &env.network, transition);
    reporter.record(track, Event::Received { from: transition.edge.action.peer, more: false });
    Some(position)
}

/// Whether a new instance would see nothing before the branch that has ended the role, so that it need not run the role's code.
pub(crate) fn ends_at_once(track: &Track, machine: &Participant) -> bool {
    let Some(Event::Taken(taken)) = track.recorded() else { return false };
    let branch = taken.progress.cursor.fallbacks(machine).get(usize::from(taken.branch));
    taken.hides_from.is_some() && branch.is_some_and(|it| machine.node(it.to).is_final())
}

/// Whether a timer or a signal can make the runtime choose for the role.
pub(crate) fn can_wake(track: &Track, env: &Env) -> bool {
    open_fallbacks(track, env).iter().any(|it| !matches!(it.trigger, Trigger::Failure { .. }))
}

fn open_fallbacks<'a>(track: &Track, env: &'a Env) -> &'a [Fallback] {
    if can_branch(track, env) { track.progress.cursor.fallbacks(track.machine(&env.network)) } else { &[] }
}

fn can_branch(track: &Track, env: &Env) -> bool {
    track.recorded().is_none() && !track.progress.down && env.stop.is_none()
}

/// The index and the failure count of the role's `on failure` branch, if its current state has one.
pub(super) fn on_failure(track: &Track, env: &Env) -> Option<(u16, u32)> {
    let numbered = (0..).zip(open_fallbacks(track, env));
    let counts = numbered
        .filter_map(|(at, it)| if let Trigger::Failure { count } = it.trigger { Some((at, count)) } else { None });
    counts.min_by_key(|(_, count)| *count)
}

/// Sends the error, with the message that the role was handling, on its `on failure` branch.
pub(super) fn give_up(
    slot: &mut Slot,
    env: &Env,
    stores: &mut Stores,
    branch: u16,
    (error, has_credential): (&str, bool),
    (failures, has_crashed): (u32, bool),
) -> bool {
    let text = |text: &str| serde_json::Value::from(text).to_string();
    let message = stores.channels.last_message(&slot.track).map_or("null".to_owned(), |(from, number, message)| {
        let (from, label) = (text(env.network.role_name(from)), text(&message.label));
        format!(r#"{{"sender":{from},"label":{label},"number":{number},{}}}"#, payload_keys(&message.payload))
    });
    let (role, error) = (text(env.network.role_name(slot.track.role)), text(error));
    let mut payload =
        Payload::json(format!(r#"{{"role":{role},"error":{error},"attempts":{failures},"message":{message}}}"#));
    if has_credential {
        payload.content_type.push_str(rekindle_model::values::payload::CREDENTIAL);
    }
    // A replay runs no step after the branch, so one that has killed the process needs no hiding.
    let is_in_step = slot.role.as_ref().is_none_or(|it| it.instance.runs_a_step() || it.steps.has_open_attempts());
    let is_fatal = has_crashed && !is_in_step && !slot.track.is_nondeterministic();
    let fatal = Some(slot.track.last_answer_position())
        .filter(|from| is_fatal && lost_compensations(&slot.track, *from, &stores.calls).next().is_none());
    take(slot, env, stores, (branch, None, EntryTime::default()), payload, fatal)
}

/// Takes the `on failure` branch of an external role that stands in for code in a test, or else lets the role crash.
pub(crate) fn fail_external(slot: &mut Slot, env: &Env, stores: &mut Stores, error: &str) {
    if slot.role.is_some() || slot.track.progress.down {
        return;
    }
    if let Some((branch, failures)) = on_failure(&slot.track, env) {
        give_up(slot, env, stores, branch, (error, false), (failures, false));
    } else if slot.track.machine(&env.network).may_crash {
        stop_permanently(slot, env, stores);
    }
}

/// The keys that describe the payload of a failed message.
fn payload_keys(Payload { content_type, data }: &Payload) -> String {
    if content_type.is_empty() {
        r#""payload":null"#.to_owned()
    } else if data.len() > MAX_FAILED_MESSAGE_BYTES || content_type == REFERENCE {
        r#""payload":null,"omitted":true"#.to_owned()
    } else if is_json(content_type) && serde_json::from_slice::<serde::de::IgnoredAny>(data).is_ok() {
        // Spliced as text, so that its numbers keep their digits.
        format!(r#""payload":{}"#, String::from_utf8_lossy(data))
    } else {
        let encoded = serde_json::json!({"content_type": content_type, "base64": STANDARD.encode(data)});
        format!(r#""payload":null,"encoded":{encoded}"#)
    }
}

/// Takes a branch for the role. Returns false if the role could not continue afterwards, because it has a checkpoint inside the round that
/// would be hidden. A branch that ends the role hides the events from `fatal` on.
fn take(
    slot: &mut Slot,
    env: &Env,
    stores: &mut Stores,
    (branch, signal, time): (u16, Option<u64>, EntryTime),
    payload: Payload,
    fatal: Option<u64>,
) -> bool {
    let Slot { track, candidate, role, .. } = slot;
    let machine = track.machine(&env.network);
    let fallback = &track.progress.cursor.fallbacks(machine)[usize::from(branch)];
    let (to, trigger) = (fallback.to, fallback.trigger.clone());
    let continues = role.is_some() && !machine.node(to).is_final();
    let hides_from = if continues { track.round_start(to) } else { fatal };
    if continues && hides_from.is_none() {
        return false;
    }
    if let Some((role, from)) = role.as_mut().zip(hides_from) {
        *candidate = None;
        // No replay sends the messages of a hidden round again.
        if track.has_sent_since(from) {
            stores.channels.store_sent(track.role, &track.progress, &mut stores.reporter);
        }
        role.abandon_round(track, env, &mut stores.reporter, &mut stores.calls);
        report_lost_compensations(track, from, env, &mut stores.reporter, &stores.calls);
        if matches!(trigger, Trigger::After { .. }) && track.is_nondeterministic() && track.resume_position() < from {
            count_lost_rounds(role, track, env, stores);
        }
    }
    track.advance_clock(time);
    let taken = Taken { branch, trigger, progress: track.progress.clone(), hides_from, payload, signal };
    stores.reporter.push_now(Record::Event { role: track.role, event: Event::Taken(Box::new(taken.clone())) });
    stores.reporter.mark_choice();
    perform(track, env, &mut stores.reporter, &mut stores.channels, &taken);
    track.pass(Some(Event::Taken(Box::new(taken))));
    true
}

/// Counts a deadline that takes the role back past its own round as a restart, or the earlier rounds might repeat forever.
fn count_lost_rounds(role: &mut Role, track: &Track, env: &Env, stores: &mut Stores) {
    if !stores.calls.state.edition_rules(track.role).counts_lost_rounds {
        return;
    }
    let failures = role.count_failure(track, true, env.now);
    stores.reporter.push(Record::Failed { role: track.role, failures: role.failures, retried: Vec::new() });
    if failures > env.spec.max_restarts {
        stores.calls.pause = Some(format!(
            "role `{}` has missed an `after` deadline {failures} times, and each time goes back past earlier rounds, because it is \
             not deterministic\nhint: call `ctx.checkpoint` at the head of its loop",
            env.network.role_name(track.role)
        ));
    }
}

/// The names of the steps since position `from` whose compensations only a replay could register.
fn lost_compensations<'a>(track: &'a Track, from: u64, calls: &'a CallLog) -> impl Iterator<Item = &'a String> {
    let is_lost = move |outcome: &&StepOutcome| {
        let has_compensation = calls.call(track.role, outcome.attempt.step()).is_some_and(Call::has_compensation);
        has_compensation && outcome.verdict == Verdict::Ok && !outcome.value.describes_undo()
    };
    let events = (track.base().position..).zip(track.events()).filter(move |(at, _)| *at >= from);
    events.filter_map(|(_, event)| event.outcome()).filter(is_lost).map(|outcome| &outcome.attempt.name)
}

/// Logs an error for each of those, because replay will no longer reach the step.
fn report_lost_compensations(track: &Track, from: u64, env: &Env, reporter: &mut Reporter, calls: &CallLog) {
    for name in lost_compensations(track, from, calls) {
        let text = format!(
            "the compensation of step `{name}` is lost: the role does not return to the step, and the compensation \
             could not be saved\nhint: if the session fails or is cancelled, undo the step yourself"
        );
        reporter.log(track.role, "error", text, env);
    }
}

/// Sends the messages of a branch. The caller then advances the track past the event.
pub(crate) fn perform(track: &mut Track, env: &Env, reporter: &mut Reporter, channels: &mut Channels, taken: &Taken) {
    track.progress = taken.progress.clone();
    track.progress.taken += 1;
    let machine = track.machine(&env.network);
    let Some(fallback) = track.progress.cursor.fallbacks(machine).get(usize::from(taken.branch)) else { return };
    for (at, action) in fallback.sends.iter().enumerate() {
        let carries = !action.payload.is_empty() || (at == 0 && taken.signal.is_some());
        let payload = if carries { taken.payload.clone() } else { Payload::default() };
        if let Some(transition) = track.progress.cursor.find(machine, Direction::Send, action.peer, &action.label) {
            channels.send(track, transition, payload, 1, env, reporter);
        }
    }
    track.set_ended(track.progress.cursor.is_final(machine));
}

/// Stops a role permanently. Its peers get the messages that it has sent, and then `crash`.
pub(super) fn stop_permanently(slot: &mut Slot, env: &Env, stores: &mut Stores) {
    let Slot { track, candidate, role, .. } = slot;
    *candidate = None;
    track.progress.down = true;
    if let Some(role) = role {
        role.give_up_steps(track, env, &mut stores.reporter, &mut stores.calls);
    }
    report_lost_compensations(track, 0, env, &mut stores.reporter, &stores.calls);
    if track.describes_undo() {
        let checkpoint = track.final_checkpoint();
        commits::commit_now(track, checkpoint, stores);
    } else {
        commits::commit_stateless(track, stores);
    }
    stores.reporter.mark_choice();
    stores.channels.close(track.role);
}
