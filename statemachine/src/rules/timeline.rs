//! Adds entries, such as signals and rollbacks, to a session's timeline: the list of its recent activity that is kept for display.

use rekindle_model::ids::EntryTime;
use rekindle_model::interactions::inbox::Note;
use rekindle_model::interactions::ledger::{self, Decision};
use rekindle_model::journal::Event;
use rekindle_model::limits;
use rekindle_model::report::Record;
use rekindle_model::rollback::{Change, Rollback};
use rekindle_model::session::lifecycle::Status;
use rekindle_model::session::past::PastChange;
use rekindle_model::session::timeline::{Entry, Kind, cut, preview};
use rekindle_model::session::{Session, SessionHead};
use rekindle_model::values::payload::Payload;
use rekindle_protocol::image::RoleId;

/// Adds the timeline entries for a record. Called before the record is applied.
pub(crate) fn note_record(session: &mut Session, record: &Record, now: EntryTime, records_arguments: bool) {
    let has_timer = |role: &RoleId, key: &String| session.timers.get(*role, key).is_some();
    match record {
        Record::Timeline { entries, omitted } => {
            session.past.activity.timeline.omit(*omitted);
            for entry in entries {
                session.change_past(PastChange::Timeline(entry.clone()));
            }
        }
        Record::SetTimer { role, key, duration_ms } if !has_timer(role, key) => {
            note_entry(session, now, *role, Kind::TimerSet { key: key.clone(), duration_ms: *duration_ms });
        }
        Record::SetTimerAt { role, key, at } if !has_timer(role, key) => {
            note_entry(
                session,
                now,
                *role,
                Kind::TimerSet { key: key.clone(), duration_ms: at.0.saturating_sub(now.0) },
            );
        }
        Record::Note { role, note } => {
            if let Note::Listen { listener, timeout_ms } = &**note
                && !has_timer(role, &listener.key)
            {
                let (key, name) = (listener.key.clone(), listener.label().to_owned());
                note_entry(session, now, *role, Kind::WaitBegun { key, name, timeout_ms: *timeout_ms });
            }
        }
        // The rollback has closed the row of a timer that is now claimed, and keeps running.
        Record::Rollback(change) => {
            note_claim(session, change, now);
            if let Change::Ledger(Decision::Claim { role, leftover: (_, id), call, .. }) = &**change
                && call.kind() == ledger::Kind::Timer
                && let Some(due) = session.timers.get(*role, id).map(|timer| timer.due)
            {
                let duration_ms = due.0.saturating_sub(now.0);
                note_entry(session, now, *role, Kind::TimerSet { key: id.clone(), duration_ms });
            }
        }
        Record::DropTimer { role, key } => note_entry(session, now, *role, Kind::Dropped { key: key.clone() }),
        Record::Child { role, request } if !session.knows_child(*role, request) => {
            let key = request.keys().last().cloned().unwrap_or_default();
            let input = records_arguments.then(|| preview(&request.input, limits::PREVIEW_BYTES));
            let (app, id, input) = (request.app.clone(), request.id.clone(), input.unwrap_or_default());
            note_entry(session, now, *role, Kind::ChildRequested { key, app, id, input });
        }
        Record::Event { role, event: Event::Withdrawn(wait) } => {
            note_entry(session, now, *role, Kind::Dropped { key: wait.key.clone() });
        }
        Record::Event { role, event: Event::Fired(timer) } => {
            let key = timer.key.clone();
            let supplied = session.past.ledger().and_then(|it| it.supplied(*role, ledger::split_id(&key).1, None));
            if let Some(child) = timer.outcome.as_ref().filter(|_| supplied.is_some()) {
                note_entry(session, timer.time, *role, Kind::ResultSupplied { key: child.id.0.clone() });
            }
            let kind = match timer.outcome.as_deref() {
                None => Kind::TimerFired { key },
                Some(outcome) => {
                    let value = match outcome.status {
                        Status::Completed => preview(&outcome.result, limits::PREVIEW_BYTES),
                        _ => cut(&outcome.reason, limits::PREVIEW_BYTES),
                    };
                    Kind::ChildAnswered { key, id: outcome.id.clone(), status: outcome.status, value }
                }
            };
            note_entry(session, timer.time, *role, kind);
        }
        _ => {}
    }
}

/// A step or child that is claimed after a rollback belongs to the run again.
fn note_claim(session: &mut Session, change: &Change, now: EntryTime) {
    let Change::Ledger(Decision::Claim { role, key, leftover, call, .. }) = change else { return };
    let Some(former) = session.past.ledger().and_then(|it| it.leftover(leftover)) else { return };
    let kind = match call.kind() {
        ledger::Kind::Step => Kind::StepClaimed { key: key.clone(), from: leftover.0, former_key: former.key.clone() },
        ledger::Kind::Child => Kind::ChildClaimed { id: call.name.clone() },
        _ => return,
    };
    note_entry(session, now, *role, kind);
}

pub(crate) fn note_signal(session: &mut SessionHead, now: EntryTime, role: RoleId, label: &str, payload: &Payload) {
    let (label, payload) = (label.to_owned(), preview(payload, limits::PREVIEW_BYTES));
    note_entry(session, now, role, Kind::Signal { label, payload });
}

pub(crate) fn note_rollback(session: &mut Session, rollback: &Rollback) {
    for cut in &rollback.cuts {
        let entry = Entry { time: rollback.time, role: cut.role, position: cut.to, kind: Kind::RolledBack };
        session.change_past(PastChange::Timeline(entry));
    }
}

pub(crate) fn note_entry(session: &mut SessionHead, time: EntryTime, role: RoleId, kind: Kind) {
    let Some(position) = session.past.position(role) else { return };
    session.change_past(PastChange::Timeline(Entry { time, role, position, kind }));
}
