//! Prevents older code from running a role that has taken a *patch*, a marked change in its code, before its checkpoint.
//!
//! A replay begins at the checkpoint, so neither a trial nor a comparison would notice that older code lacks the patch. That code would
//! then skip or repeat the steps that the patch has moved. Only an operator's upgrade lifts the restriction.

use std::collections::BTreeMap;

use rekindle_model::cluster::features::Feature;
use rekindle_model::ids::SessionId;
use rekindle_model::report::{Record, Report};
use rekindle_model::revision::rollout::DEFAULT_VERSION;
use rekindle_model::session::Session;
use rekindle_model::session::binding::Floor;
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::declared_name;
use rekindle_state::tables::Apps;

use crate::rules::context::ApplyContext;

/// Precedes the name of a patch in the key of the memo that a role writes when it takes the patch.
const PATCH_MEMO: &str = "patch/";

/// Raises the floor of each role that has saved a checkpoint after a new patch.
pub(crate) fn follow(context: &mut ApplyContext<'_>, report: &Report) {
    let Some(session) = context.state.loaded(report.session).filter(|_| context.level.has(Feature::Releases)) else {
        return;
    };
    let saved = report.records.iter().filter_map(|record| match record {
        Record::Checkpoint { role, .. } => Some(*role),
        _ => None,
    });
    let raised: BTreeMap<String, Floor> = saved.filter_map(|role| raised_floor(context.state, session, role)).collect();
    if !raised.is_empty() {
        drop(context.change(report.session, |session, _, _| session.binding.floors.extend(raised)));
    }
}

fn raised_floor(apps: &Apps, session: &Session, role: RoleId) -> Option<(String, Floor)> {
    let spec = apps.spec_of(session);
    let name = declared_name(session.network(spec).role_name(role));
    let machine = *spec.attached.as_ref().filter(|_| session.binding.holder().is_none())?.machines.get(name)?;
    let ledger = session.peek_rollbacks()?;
    let patches = ledger.replays_of(role)?.memos.pairs().filter(|(key, _)| key.starts_with(PATCH_MEMO)).count();
    let floor = session.binding.floors.get(name).copied().unwrap_or_default();
    let version = spec.version_of(name).or(session.binding.versions.get(name).map(String::as_str));
    let age = apps.rollout(&spec.app)?.age_of(version.unwrap_or(DEFAULT_VERSION), name, machine);
    (patches > floor.patches).then(|| (name.to_owned(), Floor { age: age.max(floor.age), patches }))
}

/// Is called when an operator has moved a session to another protocol.
pub(crate) fn lift(context: &mut ApplyContext<'_>, id: &SessionId) {
    if let Some(session) = context.state.find(id).filter(|session| !session.binding.floors.is_empty()) {
        drop(context.change_head(session.generation, |session, _, _| session.binding.floors.clear()));
    }
}
