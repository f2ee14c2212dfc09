//! Applies an agent's records to a session.

use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;

use super::command::{AppEffect, AppReply, Refusal};
use super::history::spill;
use super::journal::{Checkpoint, Event, Record, Release, Report, Signal};
use super::payload::Payload;
use super::revision::{self, RevisionSpec};
use super::scheduling::finish;
use super::session::{AppSession, Pause, Phase, Stop, Timer};
use super::summary::{BranchSummary, Status};
use super::{ApplyContext, children, flow, measurements, reshaping, rollback};
use crate::features::Feature;
use crate::ids::EntryTime;

/// A role's outputs move from memory to the history store when they reach this count, or `SPILL_BYTES`.
const SPILL_OUTPUTS: usize = 256;
const SPILL_BYTES: usize = 256 << 10;

pub(super) fn apply(context: &mut ApplyContext<'_>, report: &Report) -> Result<AppReply, Refusal> {
    let session = context.state.session(report.session).filter(|session| session.epoch == report.epoch);
    let session = session.ok_or(Refusal::Stale)?;
    if report.sequence <= session.sequence {
        return Ok(AppReply::Done);
    }
    if session.host().is_none() || report.sequence != session.sequence + 1 {
        return Err(Refusal::Stale);
    }
    let rolled_back = report.records.iter().flat_map(|record| match record {
        Record::Rollback(change) => change.roles(),
        _ => Vec::new(),
    });
    if report.records.iter().filter_map(role_of).chain(rolled_back).any(|role| role.index() >= session.roles.len()) {
        return Err(Refusal::Invalid("a report names a role that the protocol does not have".to_owned()));
    }
    let (now, entry, revision) = (context.now, context.entry, session.revision);
    let stop = context.change(report.session, |session, spec, effects| {
        session.sequence = report.sequence;
        for record in &report.records {
            if session.level.has(Feature::Extensions) {
                session.note_record(record, now, !spec.omits_arguments);
            }
            measurements::of_record(record, session, &spec.app, effects);
            apply_record(session, spec, record, (now, entry), effects);
        }
        session.prune_waits();
        if report.records.iter().any(|record| matches!(record, Record::Checkpoint { .. })) {
            session.measure();
        }
        session.stop.clone()
    })?;
    rollback::follow_report(context, report);
    flow::buckets::grant(context, report.session)?;
    match (report.records.last(), stop) {
        (Some(Record::Finish { result: None }), Some(stop)) => {
            finish(context, report.session, stop.status, stop.reason, None);
        }
        // The session completed before its agent learned of a stop, so nothing was compensated.
        (Some(Record::Finish { result }), _) => {
            finish(context, report.session, Status::Completed, String::new(), result.clone());
        }
        (Some(Record::Release(Release::Reshaped { .. })), None) => revision::collect(context, revision),
        (_, Some(_)) => children::follow_stop(context, report.session),
        _ => {}
    }
    Ok(AppReply::Done)
}

fn role_of(record: &Record) -> Option<RoleId> {
    match record {
        Record::Event { role, .. }
        | Record::Output { role, .. }
        | Record::Begin { role, .. }
        | Record::SetTimer { role, .. }
        | Record::DropTimer { role, .. }
        | Record::Child { role, .. }
        | Record::Store { to: role, .. }
        | Record::Checkpoint { role, .. }
        | Record::Failed { role, .. }
        | Record::Note { role, .. }
        | Record::Permit { role, .. }
        | Record::Question { role, .. } => Some(*role),
        Record::Rollback(_)
        | Record::Timeline { .. }
        | Record::ChildTrace { .. }
        | Record::Recovery(_)
        | Record::Log(_)
        | Record::Fail { .. }
        | Record::Release(_)
        | Record::Finish { .. } => None,
    }
}

fn apply_record(
    session: &mut AppSession,
    spec: &RevisionSpec,
    record: &Record,
    (now, entry): (EntryTime, u64),
    effects: &mut Vec<AppEffect>,
) {
    match record {
        Record::Event { role, event } => {
            if let Event::Taken(taken) = event {
                let question = session.roles[role.index()].question.as_ref().map(|question| question.number);
                session.note_branch(BranchSummary { time: now, role: *role, trigger: taken.trigger.clone(), question });
            }
            append(session, *role, event);
        }
        Record::Output { role, payload } => {
            let position = session.roles[role.index()].journal.end();
            append(session, *role, &Event::Output);
            session.bytes += payload.data.len() as u64;
            if spec.has_nondeterministic_role() && !Mutant::OutputReleasedEarly.is_injected() {
                session.rollbacks_mut().hold(*role, position, payload);
            } else {
                release_output(session, *role, payload.clone(), effects);
            }
        }
        Record::Rollback(change) => rollback::apply(session, change, effects),
        Record::Begin { role, attempt } => session.roles[role.index()].journal.begun.push(attempt.clone()),
        Record::SetTimer { role, key, duration_ms } => {
            if !session.timers.iter().any(|timer| timer.role == *role && timer.key == *key) {
                let due = EntryTime(now.0.saturating_add(*duration_ms));
                session.timers.reserve_exact(1);
                session.timers.push(Timer { role: *role, key: key.clone(), due, fired: false, outcome: None });
            }
        }
        Record::DropTimer { role, key } => {
            session.timers.retain(|timer| timer.role != *role || timer.key != *key);
            session.ignore_child(*role, key);
        }
        Record::Child { role, request } => session.request_child(*role, request),
        Record::Store { to, message } => {
            session.bytes += message.bytes() as u64;
            session.roles[to.index()].journal.stored.push(message.clone());
        }
        Record::Checkpoint { role, checkpoint } => {
            if !session.rollbacks.as_mut().is_some_and(|it| it.stage(*role, checkpoint)) {
                store_checkpoint(session, *role, checkpoint);
            }
        }
        Record::Question { role, question } => session.roles[role.index()].question = Some(question.clone()),
        Record::Failed { role, failures, retried } => {
            session.roles[role.index()].journal.failures = *failures;
            session.retract(*role, retried);
        }
        Record::Note { role, note } => session.apply_note(*role, note, now),
        Record::Permit { role, change } => session.change_permit(*role, change, entry),
        Record::Recovery(recovery) => session.note_recovery(recovery.clone()),
        Record::Log(line) => session.bytes += session.log.push(line.clone()),
        Record::Fail { reason } => {
            session.stop.get_or_insert_with(|| Box::new(Stop::new(Status::Failed, reason.clone())));
        }
        Record::Release(release) => {
            effects.extend(
                session.host().map(|host| AppEffect::Direct { host: host.clone(), session: session.generation }),
            );
            session.end_delegations(effects);
            if let Release::Reshaped { number, border, leaving } = release
                && session.stop.is_none()
            {
                reshaping::complete(session, spec, (*number, border), leaving);
            }
            session.rollbacks.iter_mut().for_each(|rollbacks| rollbacks.accepts_divergence = false);
            session.phase = phase_after(session, release);
        }
        Record::ChildTrace { id, context } => session.trace_child(id, context),
        Record::Timeline { .. } => {}
        Record::Finish { .. } => session.release_outputs(|_, _| true, effects),
    }
}

/// Lets clients read an output.
pub(super) fn release_output(session: &mut AppSession, role: RoleId, output: Payload, effects: &mut Vec<AppEffect>) {
    let outputs = &mut session.roles[role.index()].outputs;
    if session.rollbacks.as_mut().is_some_and(|it| it.repeats_output(role, &output, &outputs.recent)) {
        return;
    }
    outputs.count = outputs.count.saturating_add(1);
    outputs.recent.push(output);
    let bytes: usize = outputs.recent.iter().map(|output| output.data.len()).sum();
    if outputs.recent.len() >= SPILL_OUTPUTS || bytes >= SPILL_BYTES {
        session.spilled_bytes += spill(session.generation, role, outputs, effects);
        session.bytes = session.bytes.saturating_sub(bytes as u64);
    }
}

fn append(session: &mut AppSession, id: RoleId, event: &Event) {
    if let Event::Signal(signal) = event {
        session.end_wait(signal);
    }
    let role = &mut session.roles[id.index()];
    match event {
        Event::Step(outcome) => {
            role.journal.begun.retain(|attempt| attempt.key != outcome.attempt.key);
            session.steps = session.steps.max(outcome.order);
        }
        Event::Fired(fired) => session.timers.retain(|timer| timer.role != id || timer.key != fired.key),
        Event::Signal(signal) => {
            role.question = None;
            session.signals.retain(|buffered| buffered.number != signal.number);
        }
        Event::Cancelled => session.timers.retain(|timer| timer.role != id),
        Event::Taken(taken) => {
            role.question = None;
            if taken.hides_from.is_some() {
                role.journal.begun.clear();
            }
            // An answer to the question that the branch has closed is void.
            let is_void = |signal: &Signal| signal.role == id && signal.question.is_some();
            session.signals.retain(|buffered| Some(buffered.number) != taken.signal && !is_void(buffered));
        }
        Event::Sent { .. } | Event::Received { .. } | Event::Output => {}
    }
    if matches!(event, Event::Fired(_)) && Mutant::TimerFiresTwice.is_injected() {
        return;
    }
    session.bytes += event.bytes() as u64;
    role.journal.events.push(event.clone());
}

/// Stores a role's checkpoint, and garbage-collects the records that replay no longer needs.
pub(super) fn store_checkpoint(session: &mut AppSession, role: RoleId, checkpoint: &Checkpoint) {
    if let Some(effects) = session.rollbacks.as_mut().and_then(|it| it.effects.get_mut(&role)) {
        effects.forget_before(checkpoint.progress.position);
    }
    let journal = &mut session.roles[role.index()].journal;
    let before = journal.checkpoint.as_ref().map_or(0, |old| old.progress.position);
    let passed = usize::try_from(checkpoint.progress.position.saturating_sub(before)).unwrap_or(usize::MAX);
    let mut folded = Vec::new();
    for event in journal.events.drain(..passed.min(journal.events.len())) {
        if let Event::Step(outcome) = event {
            session.reruns.fold(&mut session.past_steps, role, &outcome.attempt, Some(&outcome));
            folded.push(outcome.attempt);
        }
    }
    session.reruns.prune(role, &folded);
    let received = |from| checkpoint.progress.received.get(from) + u64::from(Mutant::StoredDeletedEarly.is_injected());
    journal.stored.retain(|stored| stored.index > received(stored.from) || Mutant::StoredNeverDeleted.is_injected());
    journal.checkpoint = Some(Box::new(checkpoint.clone()));
}

fn phase_after(session: &mut AppSession, release: &Release) -> Phase {
    if let Release::Paused { reason, retry } = release {
        session.pause = Some(Box::new(Pause { reason: reason.clone(), retry: retry.clone() }));
    }
    if matches!(release, Release::Evicted { .. }) && session.level.has(Feature::Extensions) {
        session.evicted = Some(session.epoch);
    }
    match release {
        _ if session.pause.is_some() => Phase::Paused,
        Release::Evicted { seen } if *seen == session.version => {
            session.roles.iter_mut().for_each(|role| role.journal.events.shrink_to_fit());
            Phase::Waiting
        }
        _ => Phase::Ready,
    }
}
