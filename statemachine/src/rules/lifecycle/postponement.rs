//! Shifts all pending timers and timeouts when the cluster's clock is first set to real time, so that each keeps its remaining time. Also
//! suspends the timeouts of sessions that are restored from a backup.
//!
//! Until then the clock loses every outage, and the state does not tell whether a timer began before or after one. Each therefore keeps
//! its remaining time. Schedules name real times, and do not move.

use rekindle_model::cluster::features::{Feature, Level};
use rekindle_model::ids::EntryTime;
use rekindle_model::session::SessionHead;
use rekindle_model::session::past::PastChange;
use rekindle_state::tables::Apps;
use rekindle_state::tables::index::Index;

pub(crate) fn postpone_all(apps: &mut Apps, index: &mut Index, lag_ms: u64) {
    let postpone = |time: &mut EntryTime| time.0 = time.0.saturating_add(lag_ms);
    let postpone_session = |session: &mut SessionHead| {
        // Once a session has run, this is the start of its roles' logical clocks, which a replay needs.
        if session.placement.epoch.0 == 0 {
            postpone(&mut session.lifecycle.not_before);
        }
        session.lifecycle.deadline.iter_mut().for_each(postpone);
        session.timers.pending_mut().for_each(postpone);
        session.change_past(PastChange::Postponed(lag_ms));
        let waits = session.signals.inbox.iter_mut().flat_map(|inbox| &mut inbox.waits);
        waits.filter_map(|wait| wait.due.as_mut()).for_each(postpone);
    };
    apps.change_all(|_| true, postpone_session);
    apps.history.postpone(lag_ms);
    *index = Index::of(apps);
}

/// Stops the timeouts of all unfinished sessions until their resumes. A level that cannot store that removes them.
pub(crate) fn suspend_timeouts(apps: &mut Apps, index: &mut Index, (level, now): (Level, EntryTime)) {
    let suspend = |session: &mut SessionHead| {
        if level.has(Feature::Holds) {
            session.lifecycle.suspend_timeout(now);
        }
        session.lifecycle.deadline = None;
    };
    apps.change_all(|session| session.lifecycle.deadline.is_some(), suspend);
    *index = Index::of(apps);
}
