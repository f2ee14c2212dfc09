//! Shows clients the attached workers of an app, and which worker a session lacks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rekindle_model::cluster::access::Access;
use rekindle_model::directive::attachment::Bearer;
use rekindle_model::ids::SessionId;
use rekindle_model::revision::attached::{Mismatch, Service};
use rekindle_model::revision::{Revision, RevisionSpec};
use rekindle_model::session::SessionHead;
use rekindle_model::session::absence::Need;
use rekindle_model::session::binding::Binding;
use rekindle_model::session::lifecycle::Phase;
use rekindle_proto::v1;

use super::awaited::Workforce;
use crate::state::notifications::Notifications;
use crate::state::replica::Replica;

/// Adds to the `reason` of a session that waits for an attached worker, or will when it wakes. The state does not know of workers.
pub(crate) fn explain(replica: &Replica, shown: &mut v1::AppSession) {
    let is_delayed = shown.status() == v1::AppStatus::Delayed;
    if shown.finished_ms > 0 {
        return;
    }
    let found = replica.machine().state().apps().share(&SessionId(shown.id.clone()));
    let Some((session, Revision { spec, .. })) = found.filter(|(_, revision)| revision.spec.is_attached()) else {
        return;
    };
    if session.host().is_some() && session.placement.awaited.is_none() {
        return;
    }
    let (mut reasons, is_stranded) =
        absences(replica.notifications(), &session, &spec, &replica.notifications().services());
    if reasons.is_empty() || (is_delayed && !is_stranded) {
        return;
    }
    shown.stranded = is_stranded;
    shown.awaits_worker_since_ms = session.placement.awaited.as_ref().map_or(0, |awaited| awaited.since.0);
    let waits_for_agent = session.lifecycle.phase == Phase::Ready && !session.lifecycle.is_stopping();
    if !waits_for_agent && !shown.reason.is_empty() {
        reasons.insert(0, std::mem::take(&mut shown.reason));
    }
    shown.reason = reasons.join("; ");
}

/// Describes the workers that a session lacks, apart from those that it can do without, and returns whether it is stranded.
pub(super) fn absences(
    hub: &Notifications,
    session: &SessionHead,
    spec: &RevisionSpec,
    services: &[Arc<Service>],
) -> (Vec<String>, bool) {
    let workforce = Workforce { services: services.to_vec(), outages: hub.outages() };
    let awaited = workforce.awaited_by(session, spec);
    let is_needed = |role: &&str| awaited.contains(role) || !workforce.outages.excuses(spec, &session.binding, role);
    let describe = |role: &str| {
        let need = session.placement.awaited.as_ref().and_then(|awaited| awaited.roles.get(role));
        let cause =
            if need == Some(&Need::Messages) { ", which has to repeat messages that are not stored" } else { "" };
        Some(absence(spec, &session.binding, role, services)? + cause)
    };
    let roles = spec.roles_with_code().filter(|_| spec.is_attached());
    let mut reasons: Vec<_> = roles.filter(is_needed).filter_map(describe).collect();
    let stranded = hub.rollouts.stranded();
    let stranded = stranded.get(&session.generation).filter(|_| !reasons.is_empty());
    reasons.extend(stranded.map(|it| format!("it cannot move to the current version: {}", it.reason)));
    (reasons, stranded.is_some())
}

/// What the workers of an app log about its stranded sessions; empty if it has none.
pub(crate) fn stranded_warning(replica: &Replica, access: &Access, app: &str) -> String {
    let stranded = replica.notifications().rollouts.stranded();
    let mut own =
        stranded.values().filter(|stranded| stranded.app == app && stranded.id.0.starts_with(&access.sessions));
    let Some(first) = own.next() else { return String::new() };
    // A reason can quote the values of another service's role.
    let example = if access.only_serves { String::new() } else { format!(" Session `{}`: {}", first.id, first.reason) };
    format!(
        "app `{app}` has stranded sessions ({}): their version has no workers or is withdrawn, and they cannot move to the current one.{example}\n\
         hint: `rekindle session list --stranded` lists them; start a worker of their version, or release code that repeats their past. \
         After a rollback, `rekindle app release {app} VERSION --share 0` lets them finish",
        1 + own.count()
    )
}

pub(crate) fn absence(spec: &RevisionSpec, binding: &Binding, role: &str, services: &[Arc<Service>]) -> Option<String> {
    let kind = if spec.is_plain { "workflow" } else { "role" };
    let mut detail = String::new();
    for service in services {
        match binding.check(service, spec, role).err()? {
            Mismatch::Role | Mismatch::Version => {}
            Mismatch::Withdrawn => detail = format!(": version `{}` is withdrawn", service.name()),
            Mismatch::Superseded => {
                detail = format!(": `{}` is older than code that may be restarting", service.name());
            }
            Mismatch::Patch => detail = format!(": its checkpoint has a patch that `{}` may lack", service.name()),
            Mismatch::Machine => {
                detail = format!(": the attached one lacks this {kind}, or has another protocol for it");
            }
            Mismatch::Policy(_) => {
                detail = format!(": version `{}` differs in `deterministic` or `on_divergence`", service.version);
            }
            Mismatch::Consent(other) => {
                detail = format!(
                    ": a failure of `{other}` could roll it back, and the attached one does not set `accept_rollback`"
                );
            }
        }
    }
    if let Some(pin) = binding.pin.as_ref().filter(|pin| pin.covers(spec, role) && detail.is_empty()) {
        detail = if pin.is_held {
            ": it is pinned to a call of `app.run`".to_owned()
        } else {
            format!(", or for `app.run` with the id `{}`", pin.root)
        };
    }
    let version = binding.version_of(spec, role).map_or_default(|version| format!(" at version `{version}`"));
    Some(format!("waiting for a worker of {kind} `{role}`{version}{detail}"))
}

pub(crate) fn absent_roles(revision: &RevisionSpec, services: &[Arc<Service>]) -> Vec<String> {
    let mut absent = BTreeSet::new();
    for spec in revision.protocols().filter(|spec| spec.is_attached()) {
        absent.extend(
            spec.roles_with_code()
                .filter(|role| !services.iter().any(|service| Binding::default().admits(service, spec, role))),
        );
    }
    absent.into_iter().map(str::to_owned).collect()
}

/// The apps that lack a worker for their latest revision, or for a session that is ready to run. Only the leader knows of workers.
pub(crate) fn apps_without_workers(replica: &Replica) -> BTreeSet<String> {
    let (services, machine) = (replica.notifications().services(), replica.machine());
    let apps = machine.state().apps();
    // The revision of a script that calls `app.run` has no worker between its runs.
    let latest = apps.apps().filter_map(|(name, _)| apps.latest(name)).filter(|(_, it)| !it.spec.is_from_run());
    let awaited = machine.index().ready().filter_map(|(id, _)| apps.revision(id));
    let needed = latest.map(|(_, revision)| revision).chain(awaited);
    needed.filter(|it| !absent_roles(&it.spec, &services).is_empty()).map(|it| it.spec.app.clone()).collect()
}

/// One row for each process and service of an app.
pub(crate) fn workers(hub: &Notifications, app: &str, revisions: &[&Revision]) -> Vec<v1::AppWorker> {
    let mut rows = BTreeMap::new();
    for (host, worker) in hub.workers().into_iter().filter(|(_, worker)| worker.service.app == app) {
        let service = &worker.service;
        let runs_a_role =
            |spec: &RevisionSpec| spec.roles_with_code().any(|role| Binding::default().admits(service, spec, role));
        let served = revisions.iter().filter(|revision| revision.spec.protocols().any(runs_a_role));
        let row = rows.entry((worker.name.clone(), service.manifest)).or_insert_with(|| v1::AppWorker {
            name: worker.name.clone(),
            version: service.name().to_owned(),
            roles: service.roles.iter().cloned().collect(),
            agents: Vec::new(),
            revisions: served.map(|revision| revision.number).collect(),
            token: if let Bearer::Token(name, _) = &worker.bearer { name.0.clone() } else { String::new() },
            leaving: true,
        });
        row.leaving &= worker.is_leaving;
        row.agents.push(host.agent.0);
        row.agents.dedup();
    }
    rows.into_values().collect()
}
