//! Drives the rollouts of all apps: starts the trials of sessions whose attached workers are gone, and commits their moves.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::adoption::{self, Passed};
use super::trial_queue::TrialQueue;
use super::unserved::{self, Absences, SCAN_PAUSE_FACTOR, Scan};
use crate::services::cluster::ClusterService;

/// The moves of waiting sessions share a commit. Other entries wait while it is applied, so it stays small.
const MAX_BATCH: usize = 32;
const MAX_BATCH_DELAY: Duration = Duration::from_millis(50);

/// Runs while this node leads. It has tasks of its own, so that the scheduler never waits for it.
pub(crate) async fn run(cluster: &ClusterService) {
    let ((sender, scans), mut tasks) = (mpsc::channel(1), JoinSet::new());
    tasks.spawn(unserved::watch(cluster.clone(), sender));
    tasks.spawn(drive(cluster.clone(), scans));
    tasks.join_next().await;
}

async fn drive(cluster: ClusterService, mut scans: mpsc::Receiver<Scan>) {
    let (cluster, mut applied) = (&cluster, cluster.replica.applied());
    let (mut queue, mut absences, mut batch) = (TrialQueue::default(), Absences::new(), Batch::default());
    let (mut trials, mut commits) = (FuturesUnordered::new(), FuturesUnordered::new());
    // After a change of the state, the sessions that are ready to run are looked up again, but not before `next_look`.
    let (mut has_changed, mut next_look) = (false, Instant::now());
    loop {
        let now = Instant::now();
        if cluster.replica.apps().rollouts.take_work() {
            queue.note_work(now);
        }
        if has_changed && now >= next_look {
            for (app, session) in unserved::ready(cluster, &absences, |session| queue.may_hasten(session)) {
                queue.hasten(&app, session);
            }
            (has_changed, next_look) = (false, now + now.elapsed() * SCAN_PAUSE_FACTOR);
        }
        let (turns, next_start) = queue.start(now);
        for turn in turns {
            trials.push(async move { (adoption::try_session(cluster, turn.session).await, turn) });
        }
        if batch.due.is_some_and(|due| due <= now) {
            commits.push(adoption::commit(cluster, std::mem::take(&mut batch).moves));
        }
        let wake_at = [next_start, batch.due, has_changed.then_some(next_look)].into_iter().flatten().min();
        tokio::select! {
            scan = scans.recv() => {
                let Some(scan) = scan else { return };
                queue.refill(scan.backlogs);
                absences = scan.absences;
                has_changed = !absences.is_empty();
            }
            Some((passed, turn)) = trials.next() => {
                queue.finish(&turn, Instant::now());
                match passed {
                    Some(passed) if turn.is_urgent => commits.push(adoption::commit(cluster, vec![passed])),
                    Some(passed) => batch.add(passed, Instant::now()),
                    None => queue.release(turn.session),
                }
            }
            Some(sessions) = commits.next() => sessions.into_iter().for_each(|session| queue.release(session)),
            Ok(()) = applied.changed(), if !has_changed && !absences.is_empty() => has_changed = true,
            () = sleep_until(wake_at.unwrap_or(now)), if wake_at.is_some() => {}
        }
        tokio::task::consume_budget().await;
    }
}

#[derive(Default)]
struct Batch {
    moves: Vec<Passed>,
    due: Option<Instant>,
}

impl Batch {
    fn add(&mut self, passed: Passed, now: Instant) {
        self.moves.push(passed);
        self.due = Some(if self.moves.len() >= MAX_BATCH { now } else { self.due.unwrap_or(now + MAX_BATCH_DELAY) });
    }
}
