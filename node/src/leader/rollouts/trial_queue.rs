//! Orders and paces the trial replays that precede sessions' moves to a new version, since they share workers with running sessions.
//!
//! Each app has two lanes: one for the sessions that are ready to run, and one for the others. No lane waits for another.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use rekindle_model::ids::Generation;
use tokio::time::Instant;

/// Concurrent trials of waiting sessions for each worker of the app. A signal may find so many ahead of it.
const TRIALS_PER_WORKER: usize = 4;
/// The window of the sessions that are ready to run, and the largest one of the others.
const MAX_WINDOW: usize = 32;
/// The limit of a lane's trials, including those beyond its window.
const MAX_TRIALS: usize = 512;
/// A trial leaves its window if a later one finishes once it is this old. It is slow by itself, and not behind others.
const SLOW_TRIAL: Duration = Duration::from_millis(100);
/// A full window admits another trial after this long without a start. Each further one takes as much longer.
const STALL_INTERVAL: Duration = Duration::from_millis(10);
/// When a session works, waiting sessions get no trial for this long, which is enough for a short session.
const REST: Duration = Duration::from_millis(10);
/// The least time between the beginnings of two rests.
const REST_INTERVAL: Duration = Duration::from_millis(30);
/// For this long from the beginning of a rest, more work is likely, and each worker gets one trial at a time.
const BUSY_PERIOD: Duration = Duration::from_millis(250);

/// The sessions of one app that need a trial.
#[derive(Default)]
pub(super) struct Backlog {
    pub(super) sessions: BTreeSet<Generation>,
    pub(super) workers: usize,
}

/// A trial that has been started.
pub(super) struct Turn {
    pub(super) session: Generation,
    is_urgent: bool,
    app: String,
}

#[derive(Default)]
pub(super) struct TrialQueue {
    apps: BTreeMap<String, AppLanes>,
    /// The sessions whose trial or move is in flight.
    active: BTreeSet<Generation>,
    /// Those of them that are ready to run.
    urgent: BTreeSet<Generation>,
    /// The sessions whose attempt has ended since the last backlogs. They wait for the next ones.
    attempted: BTreeSet<Generation>,
    rest_began: Option<Instant>,
}

#[derive(Default)]
struct AppLanes {
    urgent: Lane,
    background: Lane,
    workers: usize,
}

#[derive(Default)]
struct Lane {
    waiting: BTreeSet<Generation>,
    /// With the times of their starts, oldest first.
    window: VecDeque<(Generation, Instant)>,
    slow: BTreeSet<Generation>,
}

impl TrialQueue {
    /// Replaces the waiting sessions of all apps.
    pub(super) fn refill(&mut self, mut backlogs: BTreeMap<String, Backlog>) {
        self.attempted.clear();
        self.apps.retain(|app, lanes| backlogs.contains_key(app) || !lanes.is_idle());
        for app in backlogs.keys() {
            self.apps.entry(app.clone()).or_default();
        }
        for (app, lanes) in &mut self.apps {
            let Backlog { sessions, workers } = backlogs.remove(app).unwrap_or_default();
            (lanes.background.waiting, lanes.workers) = (sessions, workers);
        }
    }

    /// Whether [`TrialQueue::hasten`] would change anything for this session.
    pub(super) fn may_hasten(&self, session: Generation) -> bool {
        !self.urgent.contains(&session)
            && !self.attempted.contains(&session)
            && self.apps.values().all(|lanes| !lanes.urgent.waiting.contains(&session))
    }

    /// Notes that a session is ready to run, and queues it unless its trial has begun.
    pub(super) fn hasten(&mut self, app: &str, session: Generation) {
        if self.active.contains(&session) {
            self.urgent.insert(session);
        } else {
            self.apps.entry(app.to_owned()).or_default().urgent.waiting.insert(session);
        }
    }

    /// Whether the move of this session must not wait for others.
    pub(super) fn is_urgent(&self, session: Generation) -> bool {
        self.urgent.contains(&session)
    }

    /// Notes that some session has just been started, woken or advanced.
    pub(super) fn note_work(&mut self, now: Instant) {
        if !self.follows_rest(REST_INTERVAL, now) {
            self.rest_began = Some(now);
        }
    }

    fn follows_rest(&self, within: Duration, now: Instant) -> bool {
        self.rest_began.is_some_and(|began| now < began + within)
    }

    /// The end of the current rest.
    fn rests_until(&self, now: Instant) -> Option<Instant> {
        self.rest_began.map(|began| began + REST).filter(|end| now < *end)
    }

    /// Postpones work for waiting sessions that is due during the current rest.
    pub(super) fn after_rest(&self, due: Instant, now: Instant) -> Instant {
        self.rests_until(now).map_or(due, |end| end.max(due))
    }

    /// The trials that start now, and when to call this again unless one finishes first.
    pub(super) fn start(&mut self, now: Instant) -> (Vec<Turn>, Option<Instant>) {
        let (rest_ends, mut turns) = (self.rests_until(now), Vec::new());
        let per_worker = if self.follows_rest(BUSY_PERIOD, now) { 1 } else { TRIALS_PER_WORKER };
        let mut wake_at = None;
        for (app, AppLanes { urgent, background, workers }) in &mut self.apps {
            let own_window = (per_worker * *workers).clamp(1, MAX_WINDOW);
            for (lane, size, is_urgent) in [(urgent, MAX_WINDOW, true), (background, own_window, false)] {
                while let Some(opens) = lane.opens(size, now) {
                    let opens = rest_ends.filter(|_| !is_urgent).map_or(opens, |end| end.max(opens));
                    if opens > now {
                        wake_at = Some(wake_at.map_or(opens, |earlier: Instant| earlier.min(opens)));
                        break;
                    }
                    let next = lane.waiting.pop_first().filter(|session| !self.attempted.contains(session));
                    if let Some(session) = next.filter(|session| self.active.insert(*session)) {
                        lane.window.push_back((session, now));
                        self.urgent.extend(is_urgent.then_some(session));
                        turns.push(Turn { session, is_urgent, app: app.clone() });
                    }
                }
            }
        }
        (turns, wake_at)
    }

    /// Frees the place of a trial. Its session gets no other trial until it is [released](TrialQueue::release).
    pub(super) fn finish(&mut self, turn: &Turn, now: Instant) {
        let Some(lanes) = self.apps.get_mut(&turn.app) else { return };
        let lane = if turn.is_urgent { &mut lanes.urgent } else { &mut lanes.background };
        lane.slow.remove(&turn.session);
        let Some(place) = lane.window.iter().position(|(session, _)| *session == turn.session) else { return };
        lane.window.remove(place);
        let overtaken = lane.window.iter().take(place).take_while(|(_, started)| now >= *started + SLOW_TRIAL).count();
        lane.slow.extend(lane.window.drain(..overtaken).map(|(session, _)| session));
    }

    /// Ends the attempt to move a session.
    pub(super) fn release(&mut self, session: Generation) {
        self.active.remove(&session);
        self.urgent.remove(&session);
        self.attempted.insert(session);
    }
}

impl AppLanes {
    fn is_idle(&self) -> bool {
        let has_trials = |lane: &Lane| !lane.window.is_empty() || !lane.slow.is_empty();
        self.urgent.waiting.is_empty() && !has_trials(&self.urgent) && !has_trials(&self.background)
    }
}

impl Lane {
    /// When the next trial may start. `None` if there is none, or if one has to finish first.
    fn opens(&self, size: usize, now: Instant) -> Option<Instant> {
        if self.waiting.is_empty() || self.window.len() + self.slow.len() >= MAX_TRIALS {
            return None;
        }
        let Some((excess, (_, last_start))) = self.window.len().checked_sub(size).zip(self.window.back()) else {
            return Some(now);
        };
        Some(*last_start + STALL_INTERVAL * u32::try_from(excess + 1).ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each app has one worker, and a hundred sessions from this number on.
    fn queue(apps: &[(&str, u64)]) -> TrialQueue {
        let backlog = |first| Backlog { sessions: (first..first + 100).map(Generation).collect(), workers: 1 };
        let mut queue = TrialQueue::default();
        queue.refill(apps.iter().map(|(app, first)| ((*app).to_owned(), backlog(*first))).collect());
        queue
    }

    fn numbers(turns: &[Turn]) -> Vec<u64> {
        turns.iter().map(|turn| turn.session.0).collect()
    }

    #[test]
    fn apps_move_side_by_side_and_a_ready_session_waits_for_nothing() {
        let (mut queue, now) = (queue(&[("big", 100), ("small", 200)]), Instant::now());
        assert_eq!(numbers(&queue.start(now).0), [100, 101, 102, 103, 200, 201, 202, 203]);
        queue.note_work(now);
        queue.hasten("big", Generation(199));
        queue.hasten("other", Generation(7));
        assert_eq!(numbers(&queue.start(now).0), [199, 7]);
        assert!(!queue.may_hasten(Generation(199)) && queue.is_urgent(Generation(199)));
    }

    #[test]
    fn a_session_that_becomes_ready_during_its_trial_gets_no_second_one_and_moves_at_once() {
        let (mut queue, now, session) = (queue(&[("big", 100)]), Instant::now(), Generation(100));
        queue.start(now);
        assert!(queue.may_hasten(session) && !queue.is_urgent(session));
        queue.hasten("big", session);
        assert!(queue.start(now).0.is_empty() && queue.is_urgent(session));
        queue.release(session);
        assert!(!queue.is_urgent(session));
    }

    #[test]
    fn trials_rest_beside_work_but_never_stop() {
        let (mut queue, now) = (queue(&[("big", 100)]), Instant::now());
        queue.note_work(now);
        let (turns, wake_at) = queue.start(now);
        assert_eq!((turns.len(), wake_at, queue.after_rest(now, now)), (0, Some(now + REST), now + REST));
        queue.note_work(now + REST);
        let (turns, _) = queue.start(now + REST);
        assert_eq!(numbers(&turns), [100]);
        queue.finish(&turns[0], now + REST_INTERVAL);
        assert_eq!(numbers(&queue.start(now + REST_INTERVAL).0), [101]);
        assert_eq!(numbers(&queue.start(now + BUSY_PERIOD).0), [102, 103, 104]);
    }

    #[test]
    fn slow_trials_hold_up_no_other() {
        let (mut queue, mut now) = (queue(&[("big", 100)]), Instant::now());
        let (stuck, wake_at) = queue.start(now);
        assert_eq!((stuck.len(), wake_at), (TRIALS_PER_WORKER, Some(now + STALL_INTERVAL)));
        now += SLOW_TRIAL;
        let (probe, wake_at) = queue.start(now);
        assert_eq!((numbers(&probe), wake_at), (vec![104], Some(now + 2 * STALL_INTERVAL)));
        queue.finish(&probe[0], now);
        assert_eq!(numbers(&queue.start(now).0), [105, 106, 107, 108]);
    }

    #[test]
    fn a_failed_attempt_waits_for_the_next_backlog() {
        let (mut queue, now, session) = (TrialQueue::default(), Instant::now(), Generation(1));
        queue.hasten("shop", session);
        let (turns, _) = queue.start(now);
        queue.finish(&turns[0], now);
        queue.release(session);
        assert!(!queue.may_hasten(session));
        queue.refill(BTreeMap::new());
        assert!(queue.may_hasten(session));
    }
}
