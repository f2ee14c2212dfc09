//! Records the progress of a role's cancellation, as its agent reports it.

use rekindle_model::interactions::effects::Fate;
use rekindle_model::journal::Event;
use rekindle_model::report::StopNote;
use rekindle_model::rollback::AffectedStep;
use rekindle_model::session::Session;
use rekindle_model::session::lifecycle::{CANCELLED_BY_CLIENT, Status};
use rekindle_model::values::payload::truncated;
use rekindle_protocol::image::RoleId;

const PREEMPTED: &str = "; it arrived before step";

pub(super) fn apply(session: &mut Session, role: RoleId, note: &StopNote) {
    match note {
        StopNote::Arrived(point) => {
            let mut events = session.past.roles[role.index()].journal.events.iter_mut();
            if let Some(event) = events.rfind(|it| matches!(it, Event::Stopped(_))) {
                *event = Event::Stopped(*point);
            }
        }
        // It changes another session, so it follows the report.
        StopNote::CancelChild(_) => {}
        StopNote::Preempted(name) => {
            let Some(stop) = &mut session.lifecycle.stop else { return };
            // Programs read the reasons that they have given, so only the cluster's own are extended.
            let is_own = stop.status == Status::TimedOut || stop.reason == CANCELLED_BY_CLIENT;
            if is_own && !stop.reason.contains(PREEMPTED) {
                stop.reason = truncated(format!("{}{PREEMPTED} `{name}` could run", stop.reason));
            }
        }
        StopNote::Omitted { name, error } => {
            let fate = if error.is_some() { Fate::Failed } else { Fate::Refused };
            let rollbacks = session.rollbacks_mut();
            // A loop or a replay repeats the note.
            if !rollbacks.reports.iter().any(|it| (it.role, it.fate) == (role, fate) && it.name == *name) {
                let arguments = error.clone().unwrap_or_default();
                rollbacks.list(AffectedStep {
                    role,
                    key: String::new(),
                    name: name.clone(),
                    fate,
                    arguments,
                    count: 0,
                });
            }
        }
    }
}
