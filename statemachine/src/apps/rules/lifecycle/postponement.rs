//! Moves everything that is pending when the clock is first set.
//!
//! Until then the clock loses every outage, and the state does not tell whether a timer began before or after one. Each therefore keeps
//! its remaining time. Schedules name real times, and do not move.

use crate::apps::state::Apps;
use crate::apps::state::index::AppIndex;
use crate::ids::EntryTime;

pub(crate) fn postpone_all(apps: &mut Apps, index: &mut AppIndex, lag_ms: u64) {
    let postpone = |time: &mut EntryTime| time.0 = time.0.saturating_add(lag_ms);
    let keys: Vec<_> = apps.sessions.keys().copied().collect();
    for key in keys {
        let Some(session) = apps.sessions.get_mut(&key) else { continue };
        let session = session.to_mut();
        // Once a session has run, this is the start of its roles' logical clocks, which a replay needs.
        if session.placement.epoch.0 == 0 {
            postpone(&mut session.lifecycle.not_before);
        }
        session.lifecycle.deadline.iter_mut().for_each(postpone);
        session.timers.pending_mut().for_each(postpone);
        session.rollbacks.iter_mut().flat_map(|it| it.deadlines_mut()).for_each(postpone);
        let waits = session.signals.inbox.iter_mut().flat_map(|inbox| &mut inbox.waits);
        waits.filter_map(|wait| wait.due.as_mut()).for_each(postpone);
    }
    apps.history.postpone(lag_ms);
    *index = AppIndex::of(apps);
}

/// Removes the timeouts of all unfinished sessions.
pub(crate) fn remove_timeouts(apps: &mut Apps, index: &mut AppIndex) {
    let limited = apps.sessions.iter().filter(|(_, session)| session.lifecycle.deadline.is_some());
    let keys: Vec<_> = limited.map(|(key, _)| *key).collect();
    for key in &keys {
        if let Some(session) = apps.sessions.get_mut(key) {
            session.to_mut().lifecycle.deadline = None;
        }
    }
    *index = AppIndex::of(apps);
}
