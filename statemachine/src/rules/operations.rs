//! Adds each command of an operator to the session's timeline, with who gave it and why, and marks the sessions of a restored cluster.

use std::cmp::Reverse;

use rekindle_model::cluster::features::{Feature, Level};
use rekindle_model::effect::Effect;
use rekindle_model::ids::{EntryTime, Generation, SessionId};
use rekindle_model::limits;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::session::SessionHead;
use rekindle_model::session::offloaded::Extras;
use rekindle_model::session::provenance::RESTORED_LABEL;
use rekindle_model::session::timeline::{Kind, Operation, Timeline, cut};
use rekindle_protocol::image::RoleId;
use rekindle_state::tables::Apps;
use rekindle_state::tables::index::Index;

use super::context::ApplyContext;
use super::timeline::note_entry;

/// Applies `rule`, and records the operation unless the rule refuses it.
pub(super) fn record(
    context: &mut ApplyContext<'_>,
    id: Option<&SessionId>,
    operation: &Operation,
    rule: impl FnOnce(&mut ApplyContext<'_>) -> Result<Reply, Refusal>,
) -> Result<Reply, Refusal> {
    let Some(generation) = id.and_then(|id| context.state.find(id)).map(|session| session.generation) else {
        return rule(context);
    };
    let [verb, who, reason] =
        [&operation.verb, &operation.who, &operation.reason].map(|text| cut(text, limits::PREVIEW_BYTES));
    let (now, kind) = (context.now, Kind::Operated(Operation { verb, who, reason }));
    let before = Earlier::of(context.state, generation);
    // The entry comes first, because the rule may move the session to the history.
    context.change_head(generation, |session, _, _| note_entry(session, now, RoleId(0), kind))?;
    rule(context).inspect_err(|_| before.restore(context, generation))
}

/// What takes an entry of a session's timeline back.
enum Earlier {
    Timeline(Timeline),
    Offloaded(Option<Box<Extras>>),
}

impl Earlier {
    fn of(apps: &Apps, generation: Generation) -> Self {
        match apps.loaded(generation) {
            Some(session) => Earlier::Timeline(session.past.activity.timeline.clone()),
            None => Earlier::Offloaded(apps.offloaded.get(&Reverse(generation)).and_then(|it| it.past.extras.clone())),
        }
    }

    fn restore(self, context: &mut ApplyContext<'_>, generation: Generation) {
        match self {
            Earlier::Timeline(timeline) => drop(context.change(generation, |session, _, _| {
                let noted = std::mem::replace(&mut session.past.activity.timeline, timeline).bytes() as u64;
                session.bytes = (session.bytes + session.past.activity.timeline.bytes() as u64).saturating_sub(noted);
            })),
            Earlier::Offloaded(extras) => {
                if let Some(session) = context.state.offloaded.get_mut(&Reverse(generation)) {
                    session.to_mut().past.extras = extras;
                    context.effects.push(Effect::Changed(generation));
                }
            }
        }
    }
}

/// Marks every unfinished session as continued from a state of the time `saved_at`.
pub(crate) fn mark_restored(apps: &mut Apps, index: &mut Index, (level, now): (Level, EntryTime), saved_at: &str) {
    let reason = format!("restored from a backup of {saved_at}: steps that ran after that time may run again");
    let mark = |session: &mut SessionHead| {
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
    };
    apps.change_all(|_| true, mark);
    *index = Index::of(apps);
}
