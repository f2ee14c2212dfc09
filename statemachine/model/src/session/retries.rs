//! Finds the step that an unfinished session is retrying, with its last error and its number of failed attempts.

use std::collections::BTreeSet;

use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Serialize};

use crate::ids::EntryTime;
use crate::interactions::ledger::split_id;
use crate::interactions::timers::Timers;
use crate::journal::{BACKOFF_KEY, Event, Verdict};
use crate::session::SessionHead;
use crate::session::lifecycle::Phase;
use crate::session::past::Past;

/// While no backoff is pending, only so many of a role's last events are searched for one that has ended.
const RECENT_EVENTS: usize = 64;

/// A step whose last attempt has failed, and whose next one is due or running.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retrying {
    pub role: RoleId,
    pub step: String,
    /// The error of the last attempt.
    pub error: String,
    /// The number of failed attempts.
    pub attempts: u32,
    /// When the first attempt failed.
    pub since: EntryTime,
}

impl Retrying {
    /// Of several roles that retry, the one that has done so for longest.
    pub fn of(session: &SessionHead) -> Option<Self> {
        if !matches!(session.lifecycle.phase, Phase::Ready | Phase::Running(_) | Phase::Waiting) {
            return None;
        }
        match session.past.loaded() {
            Some(past) => Retrying::in_past(past, &session.timers),
            None => session.past.offloaded()?.extras.as_ref()?.retry.clone(),
        }
    }

    pub(super) fn in_past(past: &Past, timers: &Timers) -> Option<Self> {
        let pending: Vec<_> = timers.iter().filter_map(|it| Some((it.role, failed_attempt(&it.key)?))).collect();
        let of_role = |role: RoleId| {
            let backoffs = pending.iter().filter(|(its, _)| *its == role).map(|(_, key)| *key).collect();
            Retrying::of_role(past, role, backoffs)
        };
        (0..).map(RoleId).take(past.roles.len()).filter_map(of_role).min_by_key(|retry| retry.since)
    }

    /// `backoffs` has the keys of the failed attempts whose backoff is pending.
    fn of_role<'a>(past: &'a Past, role: RoleId, mut backoffs: BTreeSet<&'a str>) -> Option<Self> {
        let events = &past.roles[role.index()].journal.events;
        let depth = if backoffs.is_empty() { RECENT_EVENTS } else { events.len() };
        // A cancellation or a runtime-taken branch abandons the steps before it.
        let current = || events.iter().rev().take_while(|event| !matches!(event, Event::Cancelled | Event::Taken(_)));
        let mut later_steps = BTreeSet::new();
        let failed = current().take(depth).find_map(|event| {
            if let Event::Fired(timer) = event {
                backoffs.extend(failed_attempt(&timer.key));
            }
            let outcome = event.outcome().filter(|outcome| later_steps.insert(outcome.attempt.step()))?;
            (outcome.verdict != Verdict::Ok && backoffs.contains(outcome.attempt.key.as_str())).then_some(outcome)
        })?;
        let own = current().filter_map(Event::outcome).filter(|it| it.attempt.step() == failed.attempt.step());
        let first = own.take(failed.attempt.number as usize).last().unwrap_or(failed);
        let attempts = past.activity.reruns.true_number(role, &failed.attempt);
        let (step, error) = (failed.attempt.name.clone(), failed.error.clone());
        Some(Retrying { role, step, error, attempts, since: first.time })
    }
}

/// The key of the attempt that a backoff timer follows.
fn failed_attempt(timer: &str) -> Option<&str> {
    split_id(timer).1.strip_suffix(BACKOFF_KEY)
}
