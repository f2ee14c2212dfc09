//! Decides whether the cluster can work. `cluster status`, `health --strict`, the web UI and the metrics all show this verdict.
//!
//! Readiness is a different question: a node with a full disk still serves reads, so no probe should restart or unlist it.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rekindle_model::cluster::access::Access;
use rekindle_model::cluster::leases::Duty;
use rekindle_proto::status::RequestError;
use rekindle_proto::v1;
use tokio::time::Instant;

use super::keys;
use super::observer::Observed;
use super::replication::STUCK_AFTER;
use crate::leader::workers::status::apps_without_workers;
use crate::raft::consensus::Member;
use crate::state::capacity::Shortage;

/// A node that has been silent for this long is absent. A busy one may miss several heartbeats.
const ABSENT_AFTER: Duration = Duration::from_secs(3);
/// An entry that stays uncommitted for this long shows that a majority does not store entries.
const STALLED_AFTER: Duration = Duration::from_secs(5);
/// How many apps a problem names.
const NAMED_APPS: usize = 5;
/// The codes of all problems.
pub(super) const CODES: [&str; 11] = [
    "no_quorum",
    "disk",
    "commits_stalled",
    "history_full",
    "memory_full",
    "no_agent",
    "node_absent",
    "node_stuck",
    "mixed_keys",
    "workers_absent",
    "service_outdated",
];

/// Remembers when the first uncommitted entry was first seen.
#[derive(Default)]
pub(crate) struct CommitWatch(Mutex<Option<(u64, Instant)>>);

impl CommitWatch {
    fn is_stalled(&self, first_uncommitted: Option<u64>, now: Instant) -> bool {
        let mut seen = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let known = seen.filter(|(index, _)| Some(*index) == first_uncommitted);
        *seen = known.or(first_uncommitted.map(|index| (index, now)));
        known.is_some_and(|(_, since)| now.duration_since(since) >= STALLED_AFTER)
    }
}

fn warning(code: &str, text: String, hint: &str) -> v1::ClusterProblem {
    v1::ClusterProblem { code: code.to_owned(), outage: false, text, hint: hint.to_owned() }
}

fn outage(code: &str, text: &str, hint: &str) -> v1::ClusterProblem {
    v1::ClusterProblem { outage: true, ..warning(code, text.to_owned(), hint) }
}

/// The texts name only the apps and paths that the `caller` may see.
pub(super) fn verdict(node: &Observed, caller: Option<&Access>) -> v1::ClusterVerdict {
    let (consensus, now) = (&node.consensus, Instant::now());
    let leads = consensus.leading().is_ok();
    let mut problems = Vec::new();
    let quorum = consensus.has_quorum();
    if let Err(why) = &quorum {
        let hint = "start the nodes that are down; if a majority is lost permanently, use `rekindle cluster rebuild`";
        problems.push(outage("no_quorum", &format!("node {}: {why}", consensus.id()), hint));
    }
    if let Err(error) = consensus.takes_work() {
        let state = if matches!(error, RequestError::DiskFull { .. }) { "is nearly full" } else { "hangs" };
        let text = format!("the disk of node {} {state}, so the node accepts no writes", consensus.id());
        let directory = node.data_dir.display();
        let is_shown = caller.is_some_and(|it| !it.is_limited());
        let disk = if is_shown { format!("the disk of `{directory}`") } else { "that disk".to_owned() };
        let hint = format!(
            "free space on {disk}, alternate `rekindle session terminate` and `session delete`, or move the node with `rekindle cluster replace`"
        );
        problems.push(v1::ClusterProblem { outage: leads, ..warning("disk", text, &hint) });
    }
    if leads {
        if node.commits.is_stalled(consensus.first_uncommitted(), now) && problems.is_empty() {
            let hint = "`rekindle cluster status` shows which nodes lag; check their disks";
            problems.push(outage("commits_stalled", "a majority of the nodes does not store new entries", hint));
        }
        let members = consensus.progress().members;
        let is_absent =
            |it: &&Member| it.voter && it.id != consensus.id() && it.heard.is_none_or(|heard| heard > ABSENT_AFTER);
        problems.extend(members.iter().filter(is_absent).map(|member| {
            let hint = format!("start it, or run `rekindle cluster replace {}` if its disk is lost", member.id);
            warning("node_absent", format!("node {} at {} does not answer", member.id, member.endpoint), &hint)
        }));
        let is_stuck = |it: &&Member| it.voter && !is_absent(it) && node.replication.is_stuck(it.id, it.matched, now);
        problems.extend(members.iter().filter(is_stuck).map(node_stuck));
        problems.extend(keys::mismatch(&keys::processes(node)).map(|(text, hint)| warning("mixed_keys", text, hint)));
    }
    // Without a quorum, the leases of healthy agents expire too.
    if quorum.is_ok() {
        problems.extend(of_sessions(node, caller, leads, now));
    }
    v1::ClusterVerdict { problems }
}

fn node_stuck(member: &Member) -> v1::ClusterProblem {
    let Member { id, endpoint, .. } = member;
    let text = format!("node {id} at {endpoint} answers, but has stored no entry for {} s", STUCK_AFTER.as_secs());
    let hint =
        "it may be receiving a large snapshot; otherwise check its disk and its log, and stop no other node meanwhile";
    warning("node_stuck", text, hint)
}

/// What keeps sessions from starting or running although the nodes can commit.
fn of_sessions(node: &Observed, caller: Option<&Access>, leads: bool, now: Instant) -> Vec<v1::ClusterProblem> {
    let (mut problems, view) = (Vec::new(), node.replica.view());
    // Only the leader's own disk and memory decide whether a session starts.
    let shortage = node.capacity.shortage(&node.replica.machine());
    problems.extend(shortage.filter(|it| leads || matches!(it, Shortage::Budget { .. })).map(|shortage| {
        let code = if matches!(shortage, Shortage::Memory { .. }) { "memory_full" } else { "history_full" };
        outage(code, &format!("new sessions are rejected: {}", shortage.cause()), shortage.hint())
    }));
    let live: Vec<_> = view.agents().filter(|it| !node.leases.is_over(&(it.id.clone(), it.instance), now)).collect();
    if live.is_empty() {
        problems.push(outage("no_agent", "no agent is running, so no session runs", "run `rekindle agent start`"));
    } else if live.iter().all(|agent| view.duty(&agent.id) != Duty::Open) {
        let text = "every agent is cordoned or draining, so no session starts or wakes";
        problems.push(outage("no_agent", text, "run `rekindle agent uncordon NAME`"));
    } else if leads {
        let apps = apps_without_workers(&node.replica);
        let named: Vec<&String> = apps.iter().filter(|app| caller.is_some_and(|it| it.manages(app))).collect();
        problems.extend((!apps.is_empty()).then(|| workers_absent(&named, apps.len())));
        let outdated = node.replica.notifications().rollouts.outdated_services();
        let visible = outdated.iter().filter(|((app, ..), _)| caller.is_none_or(|it| it.manages(app)));
        problems.extend(visible.take(NAMED_APPS).map(|(need, count)| service_outdated(caller.and(Some(need)), *count)));
    }
    problems
}

/// `need` has the app, the service and the revision, if the caller may see them.
fn service_outdated(need: Option<&(String, String, u64)>, sessions: i64) -> v1::ClusterProblem {
    let cause = need.map_or("a service needs another protocol".to_owned(), |(app, service, revision)| {
        format!("service `{service}` of app `{app}` needs the protocol of revision {revision}")
    });
    let hint = "release all services with the same protocol; `rekindle session list --stranded` names the versions";
    warning("service_outdated", format!("sessions are stranded ({sessions}): {cause}"), hint)
}

fn workers_absent(named: &[&String], total: usize) -> v1::ClusterProblem {
    let mut apps: Vec<String> = named.iter().take(NAMED_APPS).map(|app| format!("`{app}`")).collect();
    match total - apps.len() {
        0 => {}
        1 => apps.push("1 other app".to_owned()),
        others => apps.push(format!("{others} other apps")),
    }
    let example = named.first().map_or("APP", |app| app.as_str());
    let hint = format!("start one; `rekindle app workers {example}` shows the absent roles and their versions");
    warning("workers_absent", format!("a role has no attached worker in {}", apps.join(", ")), &hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn apps_that_the_caller_may_not_see_are_only_counted() {
        let shop = "shop".to_owned();
        assert_eq!(workers_absent(&[&shop], 1).text, "a role has no attached worker in `shop`");
        assert_eq!(workers_absent(&[&shop], 3).text, "a role has no attached worker in `shop`, 2 other apps");
        assert_eq!(workers_absent(&[], 1).text, "a role has no attached worker in 1 other app");
    }

    #[test]
    fn commits_are_stalled_only_while_one_entry_stays_uncommitted() {
        let (watch, start) = (CommitWatch::default(), Instant::now());
        let observations =
            [(0, Some(7), false), (6, Some(8), false), (10, Some(8), false), (11, Some(8), true), (12, None, false)];
        for (second, index, is_stalled) in observations {
            assert_eq!(watch.is_stalled(index, start + Duration::from_secs(second)), is_stalled, "after {second} s");
        }
    }
}
