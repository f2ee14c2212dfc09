//! Adds the field names of a delayed or queued session's input type to the copy that a trial replays on new code. Such a session has not
//! decoded its input, so no record would show a renamed field.

use std::collections::BTreeSet;

use rekindle_model::interactions::ledger::{Decision, Memo, ReplayNote};
use rekindle_model::revision::workflows::qualified;
use rekindle_model::rollback::{Change, Rollbacks};
use rekindle_model::session::Session;
use rekindle_protocol::image::RoleId;
use rekindle_state::tables::Apps;
use serde_json::Value;

const FIELDS_MEMO: &str = "input/fields";
const MAX_BYTES: usize = 64 << 10;

/// A JSON list of the field names in the type of an input that no role has seen. `None` if the revision declares none.
pub(crate) fn unread_fields(apps: &Apps, session: &Session) -> Option<String> {
    let spec = &apps.revision(session.revision).filter(|_| session.placement.epoch.0 == 0)?.spec;
    let schemas: Value = serde_json::from_str(&spec.schemas).ok()?;
    let name = qualified(&spec.app, &session.workflow);
    let (mut fields, mut pending) = (BTreeSet::new(), vec![&schemas["workflows"][name]["input"]]);
    while let Some(schema) = pending.pop() {
        fields.extend(schema["properties"].as_object().into_iter().flat_map(serde_json::Map::keys));
        pending.extend(schema.as_object().into_iter().flat_map(serde_json::Map::values));
        pending.extend(schema.as_array().into_iter().flatten());
    }
    serde_json::to_string(&fields).ok().filter(|text| !fields.is_empty() && text.len() <= MAX_BYTES)
}

/// Adds the fields to the copy of a session with so many roles.
pub(crate) fn note_fields(rollbacks: &mut Rollbacks, roles: usize, fields: &str) {
    for role in (0..=u16::MAX).map(RoleId).take(roles) {
        let note =
            ReplayNote::Memo { key: FIELDS_MEMO.to_owned(), memo: Memo { value: fields.to_owned(), position: None } };
        rollbacks.apply(&Change::Ledger(Decision::Replay { role, note }));
    }
}

pub(crate) fn has_fields(session: &Session) -> bool {
    session.rollbacks().is_some_and(|it| it.replays_of(RoleId(0)).is_some_and(|it| it.memos.contains_key(FIELDS_MEMO)))
}
