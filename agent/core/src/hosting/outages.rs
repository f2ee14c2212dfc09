//! Tells each session which of its roles have no worker in the whole cluster, so that it continues without them.
//!
//! A worker on this agent counts even while the leader still reports the outage.

use rekindle_model::directive::outages::Outages;
use rekindle_model::ids::{EntryTime, Generation};
use rekindle_protocol::image::RoleId;
use rekindle_protocol::network::declared_name;

use super::attached::Stage;
use super::host::Host;

pub(super) fn follow(host: &mut Host, outages: Outages) {
    if outages == host.outages {
        return;
    }
    let sessions = host.sessions.iter();
    let changed = sessions.filter(|(_, it)| outages.services(&it.spec.app) != host.outages.services(&it.spec.app));
    host.dirty.extend(changed.map(|(session, _)| *session));
    host.outages = outages;
}

/// The sessions on this agent whose apps have a service without workers.
pub(super) fn affected(host: &Host) -> Vec<Generation> {
    let sessions = host.sessions.iter().filter(|(_, hosted)| !host.outages.services(&hosted.spec.app).is_empty());
    sessions.map(|(session, _)| *session).collect()
}

/// Marks the unserved roles of a session, and takes back those of their instances that wait for a worker.
pub(super) fn mark_roles(host: &mut Host, session: Generation, now: EntryTime) -> Option<()> {
    let roles = host.sessions.get(&session).filter(|it| it.session.tolerates_absence())?.roles.len();
    for role in (0..).map(RoleId).take(roles) {
        let hosted = host.sessions.get_mut(&session)?;
        let name = declared_name(hosted.session.network().role_name(role));
        let mut serving = host.attached.workers.values().filter(|worker| matches!(worker.stage, Stage::Serving));
        let is_unserved = host.outages.excuses(&hosted.spec, &hosted.binding, name)
            && !serving.any(|worker| hosted.binding.admits(&worker.grant.service, &hosted.spec, name));
        hosted.session.set_unserved(role, is_unserved);

        let Some(id) = hosted.roles[role.index()].instance.filter(|_| is_unserved) else { continue };
        let Some(parked) = hosted.spread.parked.get(&id) else { continue };
        let restart = parked.restart().map(|restart| hosted.session.pending_restart(role, restart.clone()));
        host.lose(id, None, now);
        if let Some(restart) = restart {
            host.sessions.get_mut(&session)?.session.continue_restart(restart);
        }
    }
    Some(())
}
