//! Derives events for watchers and measurements for metrics from each change of a session. They are results of applying an entry, so every
//! node derives the same ones from the log, and a repeated report is counted once.

use std::sync::Arc;

use rekindle_model::effect::{Effect, Kind, Measurement, SessionEvent};
use rekindle_model::ids::{EntryTime, Epoch};
use rekindle_model::interactions::inbox::Note;
use rekindle_model::journal::{Event, Recovery};
use rekindle_model::report::Record;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::{SessionHead, timeline};
use rekindle_protocol::network::Trigger;

/// A session before a rule changes it.
#[derive(Clone, Copy)]
pub(crate) struct EventWatch {
    epoch: Epoch,
    status: Status,
}

impl EventWatch {
    pub(crate) fn of(session: &SessionHead) -> Self {
        EventWatch { epoch: session.placement.epoch, status: Status::of(&session.lifecycle.phase) }
    }

    /// The events for the changes that a rule made. `recoveries` is the number of recoveries that the rule added.
    pub(crate) fn changes(self, session: &SessionHead, spec: &RevisionSpec, recoveries: usize) -> Vec<Kind> {
        let (status, roles) = (Status::of(&session.lifecycle.phase), &session.network(spec).roles);
        let added = recoveries_of(session).iter().skip(recoveries_of(session).len().saturating_sub(recoveries));
        let mut kinds = Vec::new();
        for recovery in added {
            let role = recovery.role.and_then(|role| roles.get(role.index())).map(|role| role.name.clone());
            kinds.push(Kind::Recovery { cause: recovery.cause.clone(), role });
        }
        if self.status == Status::Paused && status != Status::Paused {
            kinds.push(Kind::Continued);
        }
        kinds.extend(match status {
            Status::Running if session.placement.epoch != self.epoch => {
                session.host().map(|it| Kind::Running(it.agent.clone()))
            }
            _ if status == self.status => None,
            Status::Waiting => Some(Kind::Waiting),
            Status::Paused => session.lifecycle.pause_reason().map(|reason| Kind::Paused { reason }),
            _ => None,
        });
        kinds
    }
}

/// A session's counters before a rule changes it.
#[derive(Clone, Copy)]
pub(crate) struct Counters {
    epoch: Epoch,
    recoveries: usize,
    last_recovery: Option<EntryTime>,
    discrepancies: u64,
    queued: EntryTime,
}

impl Counters {
    pub(crate) fn of(session: &SessionHead) -> Self {
        Counters {
            epoch: session.placement.epoch,
            queued: session.lifecycle.not_before,
            recoveries: recoveries_of(session).len(),
            last_recovery: recoveries_of(session).last().map(|it| it.time),
            discrepancies: discrepancies(session),
        }
    }

    /// Emits the measurements for a rule's changes, and returns the number of new recoveries.
    pub(crate) fn compare(self, session: &SessionHead, app: &str, now: EntryTime, effects: &mut Vec<Effect>) -> usize {
        if self.epoch.0 == 0 && session.placement.epoch.0 > 0 {
            emit(effects, app, Measurement::Dequeued { wait_ms: now.0.saturating_sub(self.queued.0) });
        }
        let orphans = discrepancies(session).saturating_sub(self.discrepancies);
        if orphans > 0 {
            emit(effects, app, Measurement::Orphans(orphans));
        }
        // The session's counter is unsuitable, because it also counts the rollback within a recovery. The list of recoveries is bounded, so
        // once it is full, only the timestamps reveal new ones.
        let later = recoveries_of(session).iter().rev().take_while(|it| Some(it.time) > self.last_recovery).count();
        let new = later.max(recoveries_of(session).len().saturating_sub(self.recoveries));
        if new > 0 {
            emit(effects, app, Measurement::Recoveries(new as u64));
        }
        new
    }
}

fn discrepancies(session: &SessionHead) -> u64 {
    session.past.loaded().and_then(|past| past.ledger()).map_or(0, |rollbacks| rollbacks.discrepancies)
}

/// A change of an offloaded session adds none.
fn recoveries_of(session: &SessionHead) -> &[Recovery] {
    session.past.loaded().map_or(&[], |past| &past.activity.recoveries)
}

pub(crate) fn event(session: &SessionHead, spec: &RevisionSpec, now: EntryTime, kind: Kind) -> Effect {
    let (id, generation, at_ms) =
        (session.id.clone(), session.generation, now.0.saturating_sub(session.lifecycle.started.0));
    Effect::Event(Arc::new(SessionEvent { id, generation, app: spec.name(), at_ms, kind }))
}

fn emit(effects: &mut Vec<Effect>, app: &str, measurement: Measurement) {
    effects.push(Effect::Measured { app: app.to_owned(), measurement });
}

/// Emits the measurements for a record. Called before the record is applied to the session.
pub(crate) fn measure_record(record: &Record, session: &SessionHead, app: &str, effects: &mut Vec<Effect>) {
    match record {
        Record::Timeline { entries, .. } => {
            for entry in entries {
                if let timeline::Kind::StepEnded { ref attempt, verdict, duration_ms, .. } = entry.kind {
                    emit(
                        effects,
                        app,
                        Measurement::Attempt {
                            workflow: session.workflow.clone(),
                            step: attempt.name.clone(),
                            verdict,
                            duration_ms,
                        },
                    );
                }
            }
        }
        Record::Event { event: Event::Taken(taken), .. } if matches!(taken.trigger, Trigger::Failure { .. }) => {
            emit(effects, app, Measurement::DeadLetters(1));
        }
        Record::Note { role, note } => {
            if let Note::DeadLetters(total) = **note {
                emit(effects, app, Measurement::DeadLetters(total.saturating_sub(session.signals.dead_letters(*role))));
            }
        }
        _ => {}
    }
}
