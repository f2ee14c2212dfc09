//! Serves `Erase`: selects sessions, terminates them if asked, replaces them by tombstones, and awaits the confirmations.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use rekindle_model::command::{Action, Command};
use rekindle_model::ids::{Generation, SessionId};
use rekindle_model::limits::ID_BYTES;
use rekindle_model::printable::excerpt;
use rekindle_model::reply::{EntryReply, Refusal, Rejection};
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use rekindle_state::entry::EntryCommand;
use tokio::time::{Instant, sleep};

use super::family::Family;
use super::receipt::Receipt;
use super::schedules;
use super::selection::Selection;
use crate::access::authorization::Caller;
use crate::leader::handle::{ClusterHandle, accepted, stopping};

const DEFAULT_WAIT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A failed sweep lists the whole blob store again, so it is repeated less often.
const SWEEP_RETRY_DELAY: Duration = Duration::from_millis(500);
const SESSIONS_PER_ENTRY: usize = 128;
const CONCURRENT_TERMINATIONS: usize = 64;
/// A session may start a child just before its termination, so the selection is repeated until it has no unfinished session.
const MAX_TERMINATION_ROUNDS: usize = 16;
/// The sessions that a message names.
const NAMED: usize = 5;
const ASSUMED_GONE: &str = "the blobs that the cluster could not check, which --assume-gone has declared to be gone";
const NO_MATCH: &str = "no session has these labels: they are misspelt, or its sessions are erased or deleted";

pub(crate) async fn run(
    cluster: &ClusterHandle,
    caller: &Caller,
    mut request: v1::AppEraseRequest,
) -> Result<v1::AppErasure, RequestError> {
    let selection = Selection::take(&mut request)?;
    let wait = if request.wait_ms == 0 { DEFAULT_WAIT } else { Duration::from_millis(request.wait_ms) };
    let may_be_retry = !request.dry_run && request.continued.is_some();
    let mut receipt = Receipt::continuing(request.continued.take());
    cluster.consensus.leading()?;
    cluster.consensus.read_barrier().await?;
    let (mut family, has_matches) = selection.find(cluster, &receipt).await?;
    if !request.terminate {
        refuse_unfinished(&family, &selection)?;
    }
    let scheduled = schedules::find(cluster, &selection);
    if !has_matches && scheduled.is_empty() && !may_be_retry && !selection.labels.is_empty() {
        receipt.warnings.insert(NO_MATCH.to_owned());
    }
    if !scheduled.is_empty() && !request.dry_run {
        schedules::delete(cluster, caller, &scheduled).await?;
        // One of them may have started a session meanwhile.
        family = selection.find(cluster, &receipt).await?.0;
        if !request.terminate {
            refuse_unfinished(&family, &selection)?;
        }
    }
    receipt.schedules.extend(scheduled);
    if request.terminate && !request.dry_run {
        for _ in 0..MAX_TERMINATION_ROUNDS {
            if family.sessions().all(|session| session.finished_ms > 0) {
                break;
            }
            terminate(cluster, caller, &family).await?;
            family = selection.find(cluster, &receipt).await?.0;
        }
        refuse_unfinished(&family, &selection)?;
    }
    receipt.add(&family);
    receipt.warnings.extend(warnings(&family));
    if request.dry_run {
        return Ok(v1::AppErasure { dry_run: true, ..receipt.into_wire() });
    }
    await_steps(cluster, &family, wait).await?;
    let erased = erase(cluster, &family).await?;
    // Adding to a confirmed receipt does not reopen its erasures.
    let is_open =
        |id: &String| selection.restored.is_some() || selection.ids.contains(id) || !receipt.has_confirmed(id);
    let confirmation = v1::ConfirmErasureRequest {
        sweep_blobs: true,
        erased_at: erased.erased_at,
        unrecorded: erased.unrecorded.into_iter().filter(is_open).collect(),
        assume_gone: request.assume_gone,
    };
    let mut unconfirmed = await_confirmation(cluster, confirmation, wait).await?;
    for path in BTreeSet::from_iter(erased.foreign_blobs) {
        let blob = format!("the earlier cluster's blob {path}: erase the session there too, or delete the blob");
        receipt.out_of_reach.insert(blob.clone());
        unconfirmed.push(blob);
    }
    receipt.out_of_reach.extend(request.assume_gone.then(|| ASSUMED_GONE.to_owned()));
    let confirmed = unconfirmed.is_empty();
    let confirmed_ms = if confirmed { cluster.replica.now().0 } else { 0 };
    Ok(v1::AppErasure { confirmed, confirmed_ms, unconfirmed, ..receipt.into_wire() })
}

fn counted(ids: &[&str]) -> String {
    let named: Vec<String> = ids.iter().take(NAMED).map(|id| excerpt(id, ID_BYTES)).collect();
    let plural = if ids.len() == 1 { "" } else { "s" };
    let more = if ids.len() > NAMED { ", …" } else { "" };
    format!("{} session{plural} ({}{more})", ids.len(), named.join(", "))
}

fn ids_of(family: &Family, is_wanted: impl Fn(&v1::AppSession) -> bool) -> Vec<&str> {
    family.sessions().filter(|session| is_wanted(session)).map(|session| session.id.as_str()).collect()
}

fn warnings(family: &Family) -> Vec<String> {
    let orphaned = ids_of(family, |session| session.orphaned_step_count > 0);
    let unproven = family.unproven.keys().map(String::as_str).collect();
    let groups = [
        ("the deletion erases the unresolved orphaned steps of", orphaned),
        ("not included, because the cluster has no record that they descend from these:", unproven),
    ];
    groups.iter().filter(|(_, ids)| !ids.is_empty()).map(|(text, ids)| format!("{text} {}", counted(ids))).collect()
}

fn refuse_unfinished(family: &Family, selection: &Selection) -> Result<(), RequestError> {
    let ids = ids_of(family, |session| session.finished_ms == 0);
    if ids.is_empty() {
        return Ok(());
    }
    let hint = if selection.restored.is_some() {
        "they finished after the backup: add --terminate, which repeats and undoes no step"
    } else {
        "start no more of them, and let them finish or cancel them; the option `terminate` ends them without compensations"
    };
    let message = format!("nothing was erased, because {} may still need compensations\nhint: {hint}", counted(&ids));
    Err(RequestError::Unfit { reason: "SESSION_LIVES", message })
}

/// Ancestors go first, so that none sees the end of its child and acts on it.
async fn terminate(cluster: &ClusterHandle, caller: &Caller, family: &Family) -> Result<(), RequestError> {
    for level in family.levels.values() {
        for sessions in level.chunks(CONCURRENT_TERMINATIONS) {
            let mut replies = Vec::new();
            for session in sessions {
                // Another session may have taken the id of one that has finished.
                if cluster.replica.machine().state().apps().session(Generation(session.generation)).is_none() {
                    continue;
                }
                let id = SessionId(session.id.clone());
                let reason = "terminated for an erasure".to_owned();
                let command = EntryCommand::Engine(Command::Control { id, action: Action::Terminate, reason });
                replies.push(cluster.submit(caller, None, command));
            }
            for reply in join_all(replies).await {
                match reply? {
                    EntryReply::Rejected(Rejection::Refused(Refusal::Finished(_) | Refusal::UnknownSession(_))) => {}
                    reply => drop(accepted(reply)?),
                }
            }
        }
    }
    Ok(())
}

/// Waits until the agents have stopped the steps of terminated sessions, whose keys stay in the state until then.
async fn await_steps(cluster: &ClusterHandle, family: &Family, wait: Duration) -> Result<(), RequestError> {
    let started = Instant::now();
    loop {
        let running: BTreeSet<u64> =
            cluster.replica.machine().state().apps().remnants().map(|(session, _)| session.0).collect();
        let ids = ids_of(family, |session| running.contains(&session.generation));
        if ids.is_empty() {
            return Ok(());
        }
        if started.elapsed() >= wait {
            let message = format!(
                "nothing was erased, because {} may still run a step\nhint: repeat the erasure when that has ended",
                counted(&ids)
            );
            return Err(RequestError::Unfit { reason: "SESSION_LIVES", message });
        }
        pause(cluster, POLL_INTERVAL).await?;
    }
}

/// Descendants go first, so that a repeated call still finds the rest through their ancestors.
async fn erase(cluster: &ClusterHandle, family: &Family) -> Result<v1::EraseSessionsReply, RequestError> {
    let mut sessions = Vec::new();
    for session in family.levels.values().rev().flatten() {
        sessions.push(v1::ErasedSession { id: session.id.clone(), started_ms: session.started_ms });
    }
    let mut batches: Vec<_> = sessions.chunks(SESSIONS_PER_ENTRY).map(<[_]>::to_vec).collect();
    if batches.is_empty() {
        // A request without sessions makes the nodes remove the values of deleted ones, and awaits those of earlier erasures.
        batches.push(Vec::new());
    }
    let mut all = v1::EraseSessionsReply::default();
    for sessions in batches {
        let reply = super::erase(cluster, v1::EraseSessionsRequest { sessions }).await?;
        all.foreign_blobs.extend(reply.foreign_blobs);
        all.erased_at = all.erased_at.max(reply.erased_at);
        all.unrecorded.extend(reply.unrecorded);
    }
    Ok(all)
}

/// Returns the nodes and stores that have not confirmed within `wait`, one line for each.
async fn await_confirmation(
    cluster: &ClusterHandle,
    mut request: v1::ConfirmErasureRequest,
    wait: Duration,
) -> Result<Vec<String>, RequestError> {
    let started = Instant::now();
    loop {
        let v1::ConfirmErasureReply { pending_nodes, blob_problem } = super::confirm(cluster, request.clone()).await?;
        request.sweep_blobs = !blob_problem.is_empty();
        let mut pending: Vec<String> =
            pending_nodes.iter().map(|node| format!("node {node}, which finishes by itself while it runs")).collect();
        if request.sweep_blobs {
            let problem = blob_problem.replace("\nhint: ", "; ");
            pending.push(format!("the blob store, for which you must repeat the command: {problem}"));
        }
        if pending.is_empty() || started.elapsed() >= wait {
            return Ok(pending);
        }
        pause(cluster, if request.sweep_blobs { SWEEP_RETRY_DELAY } else { POLL_INTERVAL }).await?;
    }
}

/// Fails if the node stops or no longer leads, so that the client repeats its call.
async fn pause(cluster: &ClusterHandle, duration: Duration) -> Result<(), RequestError> {
    cluster.stop.run_until_cancelled(sleep(duration)).await.ok_or_else(stopping)?;
    cluster.consensus.leading().map(drop)
}
