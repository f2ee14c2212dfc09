//! Applies an agent's report of a session's progress, such as its journal events and checkpoints, to the replicated state.

use std::collections::BTreeMap;

use rekindle_model::effect::Effect;
use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::grants::GrantChange;
use rekindle_model::journal::Event;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::report::{Record, Release, Report};
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::Session;
use rekindle_model::session::absence::rest_bytes;
use rekindle_model::session::activity::BranchSummary;
use rekindle_model::session::lifecycle::{Pause, Phase, Status, Stop};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::mutants::Mutant;
use rekindle_protocol::network::declared_name;

use super::children::{self, request_child};
use super::context::ApplyContext;
use super::lifecycle::succession::finish_and_continue;
use super::lifecycle::{holds, imports, reshaping, revisions};
use super::placement::{end_delegations, floors};
use super::signals::links;
use super::signals::waits::{apply_note, prune_waits};
use super::supervision::journals::{append, release_output, release_outputs, retract, store_checkpoint};
use super::supervision::{
    checkpoint_requests, cuts, kept_checkpoints, late_answers, revocations, rewind, verification,
};
use super::timeline::note_record;
use super::{flow, grants, observations, outgoing_signals, stops};

pub(crate) fn apply(context: &mut ApplyContext<'_>, report: &Report) -> Result<Reply, Refusal> {
    let session = context.state.session(report.session).filter(|session| session.placement.epoch == report.epoch);
    let session = session.ok_or(Refusal::Stale)?;
    if report.sequence <= session.placement.sequence {
        return Ok(Reply::Done);
    }
    if session.host().is_none() || report.sequence != session.placement.sequence + 1 {
        return Err(Refusal::Stale);
    }
    let rolled_back = report.records.iter().flat_map(|record| match record {
        Record::Rollback(change) => change.roles(),
        _ => Vec::new(),
    });
    if report
        .records
        .iter()
        .filter_map(role_of)
        .chain(rolled_back)
        .any(|role| role.index() >= session.past.role_count())
    {
        return Err(Refusal::Invalid("a report names a role that the protocol does not have".to_owned()));
    }
    let (now, entry, revision) = (context.now, context.entry, session.revision);
    let ranks = flow::permits::ranks(context, &context.state.spec_of(session).app, report);
    let outcome = context.change(report.session, |session, spec, effects| {
        for (at, record) in report.records.iter().enumerate() {
            if let Err(cut) = verification::check(session, spec, record) {
                prune_waits(session);
                return Err((at, cut));
            }
            if session.placement.rules().extensions {
                note_record(session, record, now, !spec.omits_arguments);
            }
            observations::measure_record(record, session, &spec.app, effects);
            kept_checkpoints::note_record(session, spec, record);
            grants::follow(session, record);
            apply_record(session, spec, record, (now, entry), &ranks, effects);
        }
        prune_waits(session);
        if report.records.iter().any(|record| matches!(record, Record::Checkpoint { .. })) {
            session.measure();
        }
        session.placement.sequence = report.sequence;
        Ok(session.lifecycle.stop.clone())
    })?;
    let stop = match outcome {
        Ok(stop) => stop,
        // The records before a wrong cut stay, because they include the outcomes of steps that have run.
        Err((at, cut)) => {
            follow_report(context, &Report { records: report.records[..at].to_vec(), ..*report });
            return Err(verification::refuse(context, report.session, &cut));
        }
    };
    follow_report(context, report);
    flow::permits::grant(context, report.session)?;
    flow::deadlocks::detect(context, report.session);
    if report.records.iter().any(|record| matches!(record, Record::Straggling)) {
        flow::remnants::leave(context, report.session);
    }
    match (report.records.last(), stop) {
        (Some(Record::Finish { result: None }), Some(stop)) => {
            finish_and_continue(context, report.session, (stop.status, stop.reason), None);
        }
        // The session completed before its agent learned of a stop, so nothing was compensated.
        (Some(Record::Finish { result }), _) => {
            finish_and_continue(context, report.session, (Status::Completed, String::new()), result.clone());
        }
        (Some(Record::Release(Release::Reshaped { .. })), None) => revisions::collect(context, revision),
        (_, Some(_)) => children::follow_stop(context, report.session),
        _ => {}
    }
    Ok(Reply::Done)
}

fn role_of(record: &Record) -> Option<RoleId> {
    match record {
        Record::Event { role, .. }
        | Record::Output { role, .. }
        | Record::Begin { role, .. }
        | Record::SetTimer { role, .. }
        | Record::SetTimerAt { role, .. }
        | Record::DropTimer { role, .. }
        | Record::Child { role, .. }
        | Record::Store { to: role, .. }
        | Record::Checkpoint { role, .. }
        | Record::Failed { role, .. }
        | Record::Note { role, .. }
        | Record::Permit { role, .. }
        | Record::Version { role, .. }
        | Record::Deaths { role, .. }
        | Record::Stop { role, .. }
        | Record::Question { role, .. } => Some(*role),
        Record::Grant { change: GrantChange::Give(grant), .. } => Some(grant.role),
        Record::Rollback(_)
        | Record::Grant { .. }
        | Record::Timeline { .. }
        | Record::ChildTrace { .. }
        | Record::Straggling
        | Record::Checkpointing { .. }
        | Record::Awaited(_)
        | Record::Rests(_)
        | Record::OutgoingSignal(_)
        | Record::OutgoingSignalEnded(_)
        | Record::Recovery(_)
        | Record::Log(_)
        | Record::Fail { .. }
        | Record::Release(_)
        | Record::Finish { .. } => None,
    }
}

fn apply_record(
    session: &mut Session,
    spec: &RevisionSpec,
    record: &Record,
    (now, entry): (EntryTime, u64),
    ranks: &BTreeMap<&str, u64>,
    effects: &mut Vec<Effect>,
) {
    match record {
        Record::Event { role, event } => {
            if let Event::Taken(taken) = event {
                let question = session.past.roles[role.index()].question.as_ref().map(|question| question.number);
                session.past.activity.note_branch(BranchSummary {
                    time: now,
                    role: *role,
                    trigger: taken.trigger.clone(),
                    question,
                });
            }
            append(session, *role, event);
        }
        Record::Output { role, payload } => {
            let position = session.past.roles[role.index()].journal.end();
            append(session, *role, &Event::Output);
            session.bytes += payload.data.len() as u64;
            if spec.has_nondeterministic_role() && !Mutant::OutputReleasedEarly.is_injected() {
                session.rollbacks_mut().hold(*role, position, payload);
            } else {
                release_output(session, *role, payload.clone(), effects);
            }
        }
        Record::Rollback(change) => cuts::apply(session, spec, change, effects),
        Record::Begin { role, attempt } => session.past.roles[role.index()].journal.begun.push(attempt.clone()),
        Record::SetTimer { role, key, duration_ms } => {
            session.timers.set(*role, key, EntryTime(now.0.saturating_add(*duration_ms)));
        }
        Record::SetTimerAt { role, key, at } => session.timers.set(*role, key, now.max(*at)),
        Record::DropTimer { role, key } => {
            session.timers.remove_key(*role, key);
            session.children.ignore(*role, key);
        }
        Record::Child { role, request } => request_child(session, *role, request),
        Record::Store { to, message } => {
            session.bytes += message.bytes() as u64;
            session.past.roles[to.index()].journal.stored.push(message.clone());
        }
        Record::Checkpoint { role, checkpoint } => {
            if !session.past.ledger_mut().is_some_and(|it| it.stage(*role, checkpoint)) {
                store_checkpoint(session, *role, checkpoint);
            }
        }
        Record::Checkpointing { number, waits_for } => checkpoint_requests::follow(session, *number, waits_for),
        Record::Awaited(roles) => session.placement.await_roles(roles, now),
        Record::Rests(rests) => {
            let earlier = std::mem::replace(&mut session.past.activity.rests, rests.clone());
            session.bytes += rest_bytes(rests).saturating_sub(rest_bytes(&earlier)) as u64;
        }
        Record::Question { role, question } => {
            // A message that allows no answer is reported only for the comparison with an imported one.
            if !question.answers.is_empty() {
                session.past.roles[role.index()].question = Some(question.clone());
                links::repeat_answer(session, *role, now, effects);
            }
            imports::answer(session, *role, question, now, effects);
        }
        Record::Failed { role, failures, retried } => {
            session.past.roles[role.index()].journal.failures = *failures;
            retract(session, *role, retried);
        }
        Record::Note { role, note } => apply_note(session, *role, note, now),
        Record::Permit { role, change } => session.flow.change_permit(*role, change, entry, ranks),
        Record::Grant { id, change } => _ = grants::apply(session, id, change),
        Record::Version { role, version } => {
            let role = declared_name(session.network(spec).role_name(*role)).to_owned();
            session.binding.versions.insert(role, version.clone());
        }
        Record::Deaths { role, deaths } => session.past.activity.note_deaths(*role, deaths),
        Record::Stop { role, note } => stops::apply(session, *role, note),
        Record::Recovery(recovery) => session.past.activity.note_recovery(recovery.clone()),
        Record::Log(line) => session.bytes += session.past.activity.log.push(line.clone()),
        Record::Fail { reason } => {
            session.lifecycle.stop.get_or_insert_with(|| Box::new(Stop::new(Status::Failed, reason.clone())));
        }
        Record::Release(release) => apply_release(session, spec, release, effects),
        Record::ChildTrace { id, context } if session.children.has_unstarted(id) => {
            session.traces.note_child(id, context);
        }
        Record::ChildTrace { .. }
        | Record::Timeline { .. }
        | Record::Straggling
        | Record::OutgoingSignal(_)
        | Record::OutgoingSignalEnded(_) => {}
        Record::Finish { .. } => release_outputs(session, |_, _| true, effects),
    }
}

fn apply_release(session: &mut Session, spec: &RevisionSpec, release: &Release, effects: &mut Vec<Effect>) {
    effects.extend(session.host().map(|host| Effect::Direct { host: host.clone(), session: session.generation }));
    end_delegations(session, effects);
    if let Release::Reshaped { number, border, leaving } = release
        && session.lifecycle.stop.is_none()
    {
        reshaping::complete(session, spec, (*number, border), leaving);
    }
    // An operator's consent may be meant for the replay of a role that has had no worker yet.
    let keeps_consent = session.placement.awaited.is_some() && matches!(release, Release::Evicted { .. });
    if let Some(rollbacks) = session.past.ledger_mut().filter(|_| !keeps_consent) {
        rollbacks.accepts_divergence = false;
        rollbacks.all_replays().for_each(|replays| replays.may_reorder &= *release == Release::Moved);
    }
    session.lifecycle.phase = phase_after(session, release);
    if matches!(release, Release::Paused { .. }) {
        late_answers::explain_pause(session, spec);
    }
}

fn phase_after(session: &mut Session, release: &Release) -> Phase {
    if let Release::Paused { reason, retry } = release {
        session.lifecycle.pause = Some(Box::new(Pause { reason: reason.clone(), retry: retry.clone() }));
    }
    if matches!(release, Release::Evicted { .. }) && session.placement.rules().extensions {
        session.placement.evicted = Some(session.placement.epoch);
        // An agent evicts a session only once all its work is stable.
        session.placement.checkpoint = None;
    }
    match release {
        _ if session.lifecycle.is_halted() => Phase::Paused,
        Release::Evicted { seen } if *seen == session.version => {
            session.past.roles.iter_mut().for_each(|role| role.journal.events.shrink_to_fit());
            session.past.activity.timeline.shrink_to_fit();
            Phase::Waiting
        }
        _ => Phase::Ready,
    }
}

/// Applies the parts of a report that concern other sessions or revisions. Called after its records are applied to the session.
fn follow_report(context: &mut ApplyContext<'_>, report: &Report) {
    if matches!(report.records.last(), Some(Record::Release(_))) {
        rewind::prepare(context, report.session);
        reshaping::end_hopeless_upgrade(context, report.session);
    }
    outgoing_signals::follow(context, report);
    children::cancel_dropped(context, report.session);
    children::cancel_orphans(context, report);
    children::cancel_abandoned(context, report);
    holds::follow_repair(context, report.session);
    revocations::follow(context, report);
    floors::follow(context, report);
}
