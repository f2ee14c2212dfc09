//! Reserves a session for the process that has started it with `app.run`, and frees it for other workers when that call ends.

use std::collections::BTreeMap;
use std::time::Duration;

use rekindle_model::command::{Command, Rebind};
use rekindle_model::ids::SessionId;
use rekindle_model::printable::positional;
use rekindle_model::session::SessionHead;
use rekindle_model::session::binding::Pin;
use rekindle_model::session::lifecycle::Phase;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_state::entry::EntryCommand;
use rekindle_statemachine::views::runs::{Run, releases};
use rekindle_statemachine::views::waiting::Waiting;
use tokio::time::{Instant, sleep};

use super::claims::{MAX_REGISTRATION_BYTES, Registration};
use super::status;
use crate::access::authorization::{Caller, serving_refusal};
use crate::leader::handle::ClusterHandle;
use crate::leader::rollouts::promotion;
use crate::state::notifications::Notifications;

/// A call has ended when it has been silent for this long, plus two leases of a worker.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const BATCH: usize = 256;
/// A warning names at most this many sessions.
const NAMED_SESSIONS: usize = 5;

/// The pin of a session for which the call with this registration waits.
pub(crate) fn pin(
    cluster: &ClusterHandle,
    caller: &Caller,
    registration: &str,
    id: &SessionId,
) -> Result<Box<Pin>, RequestError> {
    let invalid = || RequestError::invalid("the registration is not that of a call of `app.run`");
    let text = Some(registration).filter(|text| text.len() <= MAX_REGISTRATION_BYTES);
    let Registration { service, .. } = text.and_then(|text| serde_json::from_str(text).ok()).ok_or_else(invalid)?;
    let run = service.run.ok_or_else(invalid)?;
    if let Some(message) = serving_refusal(&caller.access()?, &service.app, &service.roles) {
        return Err(RequestError::Forbidden { message });
    }
    cluster.consensus.leading()?;
    let services = cluster.replica.notifications().services();
    let revision = promotion::revision_of_run(cluster.replica.machine().state().apps(), &service, &services);
    Ok(Box::new(Pin { run, root: id.clone(), app: service.app, roles: service.roles, revision, is_held: true }))
}

pub(crate) async fn attend(
    cluster: &ClusterHandle,
    caller: &Caller,
    request: v1::AttendRunRequest,
) -> Result<v1::AttendRunReply, RequestError> {
    let pin = pin(cluster, caller, &request.registration, &SessionId(request.id))?;
    let hub = cluster.replica.notifications();
    hub.rollouts.runs().entry(pin.run).and_modify(|heard| *heard = Instant::now());
    let services = hub.services();
    let access = caller.access()?;
    let (changes, reply) = {
        let machine = cluster.replica.machine();
        let run = Run { apps: machine.state().apps(), index: machine.index(), services: &services, pin: &pin };
        let is_visible = |session: &&SessionHead| {
            access.covers_app_session((&run.apps.spec_of(session).app, &session.workflow), &session.id.0)
        };
        let mut changes =
            if request.leaving { releases(run.apps, run.index, |held| held.run == pin.run) } else { run.claims() };
        changes.retain(|change| run.apps.session(change.session).as_ref().is_some_and(is_visible));
        let waiting = run.awaited().into_iter().filter(is_visible).find_map(|session| waiting(hub, &run, session));
        let mut abandoned = run.abandoned();
        let is_left = |session: &SessionHead| changes.iter().all(|change| change.session != session.generation);
        abandoned.retain(|id| run.apps.find(id).filter(is_visible).is_some_and(is_left));
        (changes, v1::AttendRunReply { waiting: waiting.unwrap_or_default(), warning: warning(&pin.app, &abandoned) })
    };
    commit(cluster, &changes).await?;
    Ok(reply)
}

/// `None` if the session runs, or waits only for its children.
fn waiting(hub: &Notifications, run: &Run<'_>, session: &SessionHead) -> Option<String> {
    let id = &session.id;
    if session.lifecycle.phase == Phase::Paused {
        let word = positional(&id.0);
        return Some(format!("session `{id}` is paused\nhint: `rekindle session show {word}` gives the reason"));
    }
    if session.binding.holder().is_some_and(|holder| holder.run != run.pin.run) {
        return Some(format!("session `{id}` runs in another call of `app.run`"));
    }
    let (absences, _) = status::absences(hub, session, run.apps.spec_of(session), run.services);
    if !absences.is_empty() {
        return Some(format!("session `{id}` is {}", absences.join("; ")));
    }
    let is_busy = session.host().is_some() || session.children.has_unfinished();
    if is_busy && !session.awaits_answer() {
        return None;
    }
    let subjects = Waiting::of(session, run.apps, run.index).subjects;
    (!subjects.is_empty()).then(|| format!("session `{id}` waits for {}", subjects.join(", ")))
}

fn warning(app: &str, abandoned: &[&SessionId]) -> String {
    if abandoned.is_empty() {
        return String::new();
    }
    let named: Vec<_> = abandoned.iter().take(NAMED_SESSIONS).map(|id| format!("`{id}`")).collect();
    format!(
        "earlier runs of app `{app}` have left unfinished sessions ({}): {}\n\
         hint: continue one with `app.run` and its id, or end it with `rekindle session terminate ID`",
        abandoned.len(),
        named.join(", ")
    )
}

/// A stale change is no error, because the next round plans again.
async fn commit(cluster: &ClusterHandle, changes: &[Rebind]) -> Result<(), RequestError> {
    for batch in changes.chunks(BATCH) {
        let command = |change: &Rebind| (None, EntryCommand::Engine(Command::Rebind(Box::new(change.clone()))));
        cluster.consensus.commit_grouped(batch.iter().map(command).collect()).await?;
    }
    Ok(())
}

/// Releases the sessions of killed calls. Runs while this node leads, so time without a leader does not count.
pub(crate) async fn run(cluster: &ClusterHandle) {
    let rollouts = &cluster.replica.notifications().rollouts;
    let mut applied = cluster.replica.applied();
    rollouts.runs().clear();
    loop {
        sleep(CHECK_INTERVAL).await;
        applied.mark_unchanged();
        if let Err(error) = commit(cluster, &overdue(cluster)).await {
            tracing::debug!(%error, "cannot release the sessions of a run");
        }
        if rollouts.runs().is_empty() {
            // The sender lives as long as the replica.
            let _ = applied.changed().await;
        }
    }
}

fn overdue(cluster: &ClusterHandle) -> Vec<Rebind> {
    let timeout = SILENCE_TIMEOUT + 2 * cluster.worker_lease();
    let services = cluster.replica.notifications().services();
    let machine = cluster.replica.machine();
    let mut heard = cluster.replica.notifications().rollouts.runs();
    let mut holders = BTreeMap::new();
    for (binding, sessions) in machine.index().bound() {
        let Some(&Pin { run, .. }) = binding.holder() else { continue };
        let last = holders.entry(run).or_insert_with(|| heard.get(&run).copied().unwrap_or_else(Instant::now));
        // An agent keeps a session for as long as a step of the call may still run.
        let is_hosted = |session: &SessionHead| session.host().is_some();
        if services.iter().any(|service| service.run == Some(run))
            || sessions.iter().filter_map(|session| machine.state().apps().session(*session)).any(is_hosted)
        {
            *last = Instant::now();
        }
    }
    *heard = holders;
    releases(machine.state().apps(), machine.index(), |pin| {
        heard.get(&pin.run).is_some_and(|last| last.elapsed() >= timeout)
    })
}
