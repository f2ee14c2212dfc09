//! Runs the leader's loop that moves sessions whose attached workers are gone to a newer version: starts their trial replays, and commits
//! the moves.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use rekindle_model::ids::Generation;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::adoption::{self, Passed};
use super::trial_queue::TrialQueue;
use super::unserved::{self, Absences, SCAN_PAUSE_FACTOR, Scan};
use crate::leader::handle::ClusterHandle;

/// The moves of waiting sessions share a commit. Other entries wait while it is applied, so it stays small.
const MAX_BATCH: usize = 32;
const MAX_BATCH_DELAY: Duration = Duration::from_millis(50);
const MAX_ANNOUNCEMENTS: usize = 1024;

/// Runs while this node leads. It has tasks of its own, so that the scheduler never waits for it.
pub(crate) async fn run(cluster: &ClusterHandle) {
    let ((sender, scans), mut tasks) = (mpsc::channel(1), JoinSet::new());
    tasks.spawn(unserved::watch(cluster.clone(), sender));
    tasks.spawn(drive(cluster.clone(), scans));
    tasks.join_next().await;
}

async fn drive(cluster: ClusterHandle, mut scans: mpsc::Receiver<Scan>) {
    let (cluster, mut applied) = (&cluster, cluster.replica.applied());
    let (mut queue, mut absences, mut batch) = (TrialQueue::default(), Absences::new(), Batch::default());
    let (mut trials, mut commits) = (FuturesUnordered::new(), FuturesUnordered::new());
    // After a change of the state, the sessions that are ready to run are looked up again, but not before `next_look`.
    let (mut has_changed, mut next_look) = (false, Instant::now());
    let ((listener, mut announcements), mut announced) = (mpsc::channel(MAX_ANNOUNCEMENTS), Vec::new());
    loop {
        let now = Instant::now();
        if cluster.replica.notifications().rollouts.take_work() {
            queue.note_work(now);
        }
        if !announced.is_empty() {
            hasten(cluster, &absences, &mut queue, unserved::named(cluster, &absences, &announced));
            announced.clear();
        }
        if has_changed && now >= next_look {
            hasten(cluster, &absences, &mut queue, unserved::ready(cluster, &absences));
            (has_changed, next_look) = (false, now + now.elapsed() * SCAN_PAUSE_FACTOR);
        }
        let (turns, next_start) = queue.start(now);
        for turn in turns {
            trials.push(async move { (adoption::try_session(cluster, turn.session).await, turn) });
        }
        for passed in batch.moves.extract_if(.., |passed| queue.is_urgent(passed.session())) {
            commits.push(adoption::commit(cluster, vec![passed.place(cluster)]));
        }
        let batch_due = batch.due.filter(|_| !batch.moves.is_empty()).map(|due| queue.after_rest(due, now));
        if batch_due.is_some_and(|due| due <= now) {
            commits.push(adoption::commit(cluster, std::mem::take(&mut batch).moves));
        }
        let wake_at = [next_start, batch_due.filter(|due| *due > now), has_changed.then_some(next_look)];
        let wake_at = wake_at.into_iter().flatten().min();
        tokio::select! {
            scan = scans.recv() => {
                let Some(scan) = scan else { return };
                queue.refill(scan.backlogs);
                absences = scan.absences;
                has_changed = !absences.is_empty();
                cluster.replica.notifications().rollouts.set_listener(has_changed.then(|| listener.clone()));
            }
            Some((passed, turn)) = trials.next() => {
                queue.finish(&turn, Instant::now());
                match passed {
                    Some(passed) => batch.add(passed, Instant::now()),
                    None => queue.release(turn.session),
                }
            }
            Some(sessions) = commits.next() => sessions.into_iter().for_each(|session| queue.release(session)),
            1.. = announcements.recv_many(&mut announced, MAX_ANNOUNCEMENTS) => queue.note_work(Instant::now()),
            Ok(()) = applied.changed(), if !has_changed && !absences.is_empty() => has_changed = true,
            () = sleep_until(wake_at.unwrap_or(now)), if wake_at.is_some() => {}
        }
        tokio::task::consume_budget().await;
    }
}

fn hasten(cluster: &ClusterHandle, absences: &Absences, queue: &mut TrialQueue, mut sessions: Vec<Generation>) {
    sessions.retain(|session| queue.may_hasten(*session));
    for (app, session) in unserved::due(cluster, absences, sessions) {
        queue.hasten(&app, session);
    }
}

#[derive(Default)]
struct Batch {
    moves: Vec<Passed>,
    due: Option<Instant>,
}

impl Batch {
    fn add(&mut self, passed: Passed, now: Instant) {
        let due = self.due.filter(|_| !self.moves.is_empty()).unwrap_or(now + MAX_BATCH_DELAY);
        self.moves.push(passed);
        self.due = Some(if self.moves.len() >= MAX_BATCH { now } else { due });
    }
}
