//! Applies an operator's override of a rate or concurrency limit while its app runs.
//!
//! An override is stored apart from the revisions, so it outlasts releases. Each value of a bucket comes from the override of its key, else
//! from that of all keys, else from the declaration.

use rekindle_model::interactions::permits::{Limit, LimitOverride};
use rekindle_model::limits;
use rekindle_model::printable::excerpt;
use rekindle_model::reply::{Refusal, Reply};
use rekindle_model::revision::unknown_app;
use rekindle_model::revision::validation::check_limit;
use rekindle_model::session::flow::BucketId;
use rekindle_state::tables::buckets::declared_limit;

use crate::rules::context::ApplyContext;

pub(crate) fn set(context: &mut ApplyContext<'_>, request: &LimitOverride) -> Result<Reply, Refusal> {
    let id = BucketId { app: request.app.clone(), limit: request.limit.clone() };
    let values = Some(request.values).filter(|values| *values != Limit::default());
    check(context, &id, values)?;
    context.index.buckets.set_override(context.state, &id, values, context.now);
    revoke_excess(context, |bucket| id.includes(bucket));
    Ok(Reply::Done)
}

fn check(context: &ApplyContext<'_>, id: &BucketId, values: Option<Limit>) -> Result<(), Refusal> {
    let apps = &*context.state;
    apps.app(&id.app).ok_or_else(|| unknown_app(&id.app))?;
    let is_stored = apps.flow.overrides.contains_key(id);
    // The override of a limit that a release has dropped can still be removed.
    if declared_limit(id, apps).is_none() && (values.is_some() || !is_stored) {
        let declared = apps.latest(&id.app).into_iter().flat_map(|(_, latest)| latest.spec.limits.keys());
        let names: Vec<String> = declared.map(|name| format!("`{name}`")).collect();
        let names = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        let name = excerpt(&id.limit.name, limits::NAME_BYTES);
        return Err(Refusal::Invalid(format!("app `{}` declares no limit `{name}`; its limits are: {names}", id.app)));
    }
    super::check_key(&id.limit.key)?;
    let Some(values) = values else { return Ok(()) };
    if !is_stored && apps.flow.overrides.len() >= limits::LIMIT_OVERRIDES {
        return Err(Refusal::Limit(format!("a cluster has at most {} overrides of limits", limits::LIMIT_OVERRIDES)));
    }
    check_limit(&id.limit.name, &values)
}

/// Takes back the reservations of waiting permits in the buckets that have become too small for them. They would otherwise start under the
/// old values, however long they still wait.
pub(crate) fn revoke_excess(context: &mut ApplyContext<'_>, is_changed: impl Fn(&BucketId) -> bool) {
    for (session, number) in context.index.buckets.excess(context.state, is_changed) {
        let revoked = context
            .change_head(session, |session, _, _| session.flow.permit_mut(number).map(|permit| permit.reserved = 0));
        debug_assert!(matches!(revoked, Ok(Some(()))), "a bucket names only permits that exist");
    }
}
