//! Records what operators have done to a session.

use std::cmp::Reverse;

use rekindle_protocol::image::RoleId;

use super::context::ApplyContext;
use super::timeline::note_entry;
use crate::apps::model::provenance::RESTORED_LABEL;
use crate::apps::model::session::timeline::{Kind, Operation, cut};
use crate::apps::model::{Timeline, limits};
use crate::apps::state::Apps;
use crate::apps::state::index::AppIndex;
use crate::cluster::features::{Feature, Level};
use crate::ids::{EntryTime, Generation, SessionId};
use crate::reply::{AppReply, Refusal};

/// Applies `rule`, and records the operation unless the rule refuses it.
pub(super) fn record(
    context: &mut ApplyContext<'_>,
    id: Option<&SessionId>,
    operation: &Operation,
    rule: impl FnOnce(&mut ApplyContext<'_>) -> Result<AppReply, Refusal>,
) -> Result<AppReply, Refusal> {
    let Some(generation) = id.and_then(|id| context.state.find(id)).map(|session| session.generation) else {
        return rule(context);
    };
    let [verb, who, reason] =
        [&operation.verb, &operation.who, &operation.reason].map(|text| cut(text, limits::PREVIEW_BYTES));
    let (now, kind) = (context.now, Kind::Operated(Operation { verb, who, reason }));
    // The entry comes first, because the rule may move the session to the history.
    let before = context.change(generation, |session, _, _| {
        let before = session.activity.timeline.clone();
        note_entry(session, now, RoleId(0), kind);
        before
    })?;
    rule(context).inspect_err(|_| reset_timeline(context, generation, before))
}

fn reset_timeline(context: &mut ApplyContext<'_>, generation: Generation, timeline: Timeline) {
    drop(context.change(generation, |session, _, _| {
        session.bytes =
            (session.bytes + timeline.bytes() as u64).saturating_sub(session.activity.timeline.bytes() as u64);
        session.activity.timeline = timeline;
    }));
}

/// Marks every unfinished session as continued from a state of the time `saved_at`.
pub(crate) fn mark_restored(apps: &mut Apps, index: &mut AppIndex, (level, now): (Level, EntryTime), saved_at: &str) {
    let reason = format!("restored from a backup of {saved_at}: steps that ran after that time may run again");
    let keys: Vec<Reverse<Generation>> = apps.sessions.keys().copied().collect();
    for key in &keys {
        let Some(session) = apps.sessions.get_mut(key) else { continue };
        let session = session.to_mut();
        session.labels.insert(RESTORED_LABEL.to_owned(), saved_at.to_owned());
        if level.has(Feature::Provenance) {
            session.provenance.get_or_insert_default().restored_from = Some(saved_at.to_owned());
        }
        session.log_line(RoleId(0), "warning", reason.clone(), now);
        if level.has(Feature::Operations) {
            let operation =
                Operation { verb: "restore".to_owned(), who: "an operator".to_owned(), reason: reason.clone() };
            note_entry(session, now, RoleId(0), Kind::Operated(operation));
        }
    }
    *index = AppIndex::of(apps);
}
