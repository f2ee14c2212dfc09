//! Marks a session as stranded (unable to move to new code) if each of its roles has workers, but no trial replay can run: their versions
//! have no protocol in common that it fits, or they are older than a patch in its checkpoint.

use std::sync::Arc;
use std::time::Duration;

use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::attached::{Mismatch, Service};
use rekindle_model::session::SessionHead;
use rekindle_model::session::binding::Binding;
use rekindle_state::tables::Apps;
use rekindle_statemachine::views::successors::{is_earlier_upload, is_withdrawn};
use tokio::time::Instant;

use super::releases;
use crate::state::notifications::Notifications;
use crate::state::workers::{Halt, Stranded};

/// How long a session must lack workers. The services of one release do not start at the same moment.
const HALT_TIMEOUT: Duration = Duration::from_secs(10);

/// Updates the record of a session that has had no workers since `absent_since`, and no revision to move to.
pub(super) fn note(hub: &Notifications, apps: &Apps, session: &SessionHead, absent_since: Instant) {
    if absent_since.elapsed() < HALT_TIMEOUT {
        return;
    }
    let (generation, found) = (session.generation, diagnose(apps, session, &hub.services()));
    let mut stranded = hub.rollouts.stranded();
    let last = stranded.get(&generation).filter(|last| last.halt.is_some());
    if last.map(|last| &last.reason) == found.as_ref().map(|found| &found.reason) {
        return;
    }
    if let Some(found) = found {
        let (app, id, reason) = (&found.app, &found.id.0, &found.reason);
        tracing::warn!(app, session = id, reason, "no worker can continue a session");
        stranded.insert(generation, found);
    } else {
        stranded.remove(&generation);
    }
    drop(stranded);
    hub.touch(generation);
}

/// `None` if a service is down, or if the session only waits to move back to an earlier version.
fn diagnose(apps: &Apps, session: &SessionHead, services: &[Arc<Service>]) -> Option<Stranded> {
    let spec = apps.spec_of(session);
    let (id, latest) = apps.latest(&spec.app)?;
    let next = latest.spec.workflow(&session.workflow)?;
    let returns_to_upload = is_earlier_upload(apps, session, id, next) && is_withdrawn(apps, session);
    let (reason, outdated) = match hidden_patch(session, next, services, returns_to_upload) {
        Some(reason) => (reason, Vec::new()),
        None => protocols(session, (spec, next), latest.number, services)?,
    };
    Some(Stranded {
        app: spec.app.clone(),
        id: session.id.clone(),
        tried_at: (session.placement.epoch, session.revision),
        target: (id, Binding::default()),
        reason,
        differs: false,
        halt: Some(Halt { revision: latest.number, services: outdated }),
        failed: Instant::now(),
        retry_delay: Duration::ZERO,
    })
}

fn hidden_patch(
    session: &SessionHead,
    next: &RevisionSpec,
    services: &[Arc<Service>],
    returns_to_upload: bool,
) -> Option<String> {
    let binding = session.binding.for_any_version();
    let is_stuck = |role: &&String| {
        let checks: Vec<_> = services.iter().map(|service| binding.check(service, next, role)).collect();
        returns_to_upload || (checks.contains(&Err(Mismatch::Patch)) && !checks.contains(&Ok(())))
    };
    let role = binding.floors.keys().find(is_stuck)?;
    Some(format!(
        "role `{role}` has taken a patch before its checkpoint, so older code could skip or repeat a step; \
         run the newer code, or `rekindle session upgrade` if the older has the patch too"
    ))
}

/// Why the services cannot run the latest revision, and those that lack its protocol.
fn protocols(
    session: &SessionHead,
    (spec, next): (&RevisionSpec, &RevisionSpec),
    revision: u64,
    services: &[Arc<Service>],
) -> Option<(String, Vec<String>)> {
    let has_workers = |role| !releases::workers_of(&spec.app, role, services).is_empty();
    if spec.is_plain || session.binding.holder().is_some() || !spec.roles_with_code().all(has_workers) {
        return None;
    }
    let attached = next.attached.as_ref().filter(|_| next.has_several_services())?;
    let leader = attached.roles.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
    let protocol =
        format!("the protocol of revision {revision}, which `{leader}` has in version `{}`", attached.version);
    let obstacles = releases::obstacles(next, &Binding::default(), services, &protocol);
    (!obstacles.is_empty() && !session.binding.is_served(spec, services))
        .then(|| (obstacles.join("; "), releases::outdated(next, services).iter().map(releases::name).collect()))
}
