//! Measurements for an app's metrics. They are effects of applying an entry, so a repeated report is counted once.

use rekindle_protocol::network::Trigger;

use super::command::AppEffect;
use super::inbox::Note;
use super::journal::{Event, Record, Verdict};
use super::session::AppSession;
use super::timeline::Kind;
use crate::ids::{EntryTime, Epoch};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Measurement {
    /// A session got its first agent, `wait_ms` after it became eligible to start.
    Dequeued {
        wait_ms: u64,
    },
    Attempt {
        step: String,
        verdict: Verdict,
        duration_ms: u64,
    },
    Recoveries(u64),
    /// A role dead-lettered a message through its `on failure` branch, or items of a map.
    DeadLetters(u64),
}

fn emit(effects: &mut Vec<AppEffect>, app: &str, measurement: Measurement) {
    effects.push(AppEffect::Measured { app: app.to_owned(), measurement });
}

/// Emits the measurements for a record. Called before the record is applied to the session.
pub(super) fn of_record(record: &Record, session: &AppSession, app: &str, effects: &mut Vec<AppEffect>) {
    match record {
        Record::Timeline { entries, .. } => {
            for entry in entries {
                if let Kind::StepEnded { ref attempt, verdict, duration_ms, .. } = entry.kind {
                    emit(effects, app, Measurement::Attempt { step: attempt.name.clone(), verdict, duration_ms });
                }
            }
        }
        Record::Event { event: Event::Taken(taken), .. } if matches!(taken.trigger, Trigger::Failure { .. }) => {
            emit(effects, app, Measurement::DeadLetters(1));
        }
        Record::Note { role, note } => {
            if let Note::DeadLetters(total) = **note {
                emit(effects, app, Measurement::DeadLetters(total.saturating_sub(session.dead_letters(*role))));
            }
        }
        _ => {}
    }
}

/// A session's counters before a rule changes it.
#[derive(Clone, Copy)]
pub(super) struct Before {
    epoch: Epoch,
    recoveries: usize,
    last_recovery: Option<EntryTime>,
}

impl Before {
    pub(super) fn of(session: &AppSession) -> Self {
        Before {
            epoch: session.epoch,
            recoveries: session.recoveries.len(),
            last_recovery: session.recoveries.last().map(|it| it.time),
        }
    }

    /// Emits the measurements for a rule's changes, and returns the number of new recoveries.
    pub(super) fn compare(
        self,
        session: &AppSession,
        app: &str,
        now: EntryTime,
        effects: &mut Vec<AppEffect>,
    ) -> usize {
        if self.epoch.0 == 0 && session.epoch.0 > 0 {
            emit(effects, app, Measurement::Dequeued { wait_ms: now.0.saturating_sub(session.not_before.0) });
        }
        // The session's counter is unsuitable, because it also counts the rollback within a recovery. The list of recoveries is bounded, so
        // once it is full, only the timestamps reveal new ones.
        let later = session.recoveries.iter().rev().take_while(|it| Some(it.time) > self.last_recovery).count();
        let new = later.max(session.recoveries.len().saturating_sub(self.recoveries));
        if new > 0 {
            emit(effects, app, Measurement::Recoveries(new as u64));
        }
        new
    }
}
