//! Decides how many spare worker processes a revision loads in advance, and when, so that a role starts or restarts without waiting for its
//! app to load. The spares are standbys for a role, and one general spare for the roles without any.

use std::collections::BTreeMap;

use rekindle_model::ids::EntryTime;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::roles::{Hosting, RoleSettings};

use super::ProcessId;

/// The delay before a missing spare is started, so that it does not compete for the CPU with a start or a recovery.
const STANDBY_DELAY_MS: u64 = 100;
/// The same for a forked spare, which only has to let a restart finish.
const FORK_DELAY_MS: u64 = 10;
/// An app that starts has several processes to load. After a crash, the general spare returns as soon as a standby.
const GENERAL_SPARE_DELAY_MS: u64 = 1_000;
/// The delay doubles with each spare that dies, up to this.
const MAX_DELAY_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub(super) struct Spares {
    /// Keyed by the role that they load; `None` for the general spare.
    queues: BTreeMap<Option<usize>, SpareQueue>,
    /// Whether a template forks the revision's processes.
    pub(super) are_forked: bool,
}

#[derive(Debug, Default)]
struct SpareQueue {
    /// Oldest first.
    processes: Vec<ProcessId>,
    start_at: Option<EntryTime>,
    /// The number of recent crashes of spares, and the time of the last.
    deaths: (u32, EntryTime),
    /// A worker that had loaded the app has died since the last spare was started.
    follows_crash: bool,
}

/// Whether the general spare can replace a process of this role.
pub(super) fn uses_general(role: &RoleSettings) -> bool {
    role.hosting != Hosting::External
        && role.standby == 0
        && role.command.is_empty()
        && role.image.is_none()
        && role.resources.is_empty()
        && !role.is_confined()
}

/// The number of spare processes to keep for a role on this agent.
pub(super) fn target_count(spec: &RevisionSpec, role: usize, is_used: bool, is_serving: bool) -> usize {
    let settings = &spec.roles[role];
    // A spare would hold resources that the leader counts as free.
    if !settings.resources.is_empty() {
        return 0;
    }
    // A session that arrives from a lost agent needs a loaded process for each of its roles.
    let is_kept_warm = !is_serving && settings.hosting != Hosting::External && spec.has_standby();
    let first = if is_kept_warm { settings.replicas.unwrap_or(1) } else { 0 };
    let successor = u16::from(is_used && settings.restart_every_sessions.is_some());
    usize::from(settings.standby.max(first).max(successor))
}

impl Spares {
    pub(super) fn of(&self, role: Option<usize>) -> &[ProcessId] {
        self.queues.get(&role).map_or(&[], |queue| &queue.processes)
    }

    pub(super) fn insert(&mut self, role: Option<usize>, id: ProcessId) {
        self.queues.entry(role).or_default().processes.push(id);
    }

    pub(super) fn remove(&mut self, role: Option<usize>, id: ProcessId) {
        self.queues.entry(role).or_default().processes.retain(|spare| *spare != id);
    }

    /// Chooses the spare that can serve a role soonest.
    pub(super) fn take(
        &mut self,
        role: usize,
        settings: &RoleSettings,
        is_ready: impl Fn(ProcessId) -> bool,
    ) -> Option<ProcessId> {
        let kinds = [Some(role)].into_iter().chain(uses_general(settings).then_some(None));
        let spares = kinds.flat_map(|kind| self.of(kind).iter().map(move |id| (kind, *id)));
        let (kind, id) = spares.min_by_key(|(_, id)| !is_ready(*id))?;
        if is_ready(id) {
            self.queues.entry(kind).or_default().deaths.0 = 0;
        }
        Some(id)
    }

    pub(super) fn note_death(&mut self, role: Option<usize>, now: EntryTime) {
        let deaths = &mut self.queues.entry(role).or_default().deaths;
        let earlier = if now.0 < deaths.1.0 + 2 * MAX_DELAY_MS { deaths.0 } else { 0 };
        *deaths = (earlier + 1, now);
    }

    /// Hastens the general spare, because a crash is often followed by another.
    pub(super) fn note_worker_death(&mut self) {
        let queue = self.queues.entry(None).or_default();
        if !std::mem::replace(&mut queue.follows_crash, true) {
            queue.start_at = None;
        }
    }

    /// The number of spares to start now, and when to call this again.
    pub(super) fn missing(
        &mut self,
        role: Option<usize>,
        target_count: usize,
        now: EntryTime,
    ) -> (usize, Option<EntryTime>) {
        let queue = self.queues.entry(role).or_default();
        let missing = target_count.saturating_sub(queue.processes.len());
        let is_urgent = role.is_some() || queue.follows_crash;
        let least = if self.are_forked && queue.deaths.0 == 0 { FORK_DELAY_MS } else { STANDBY_DELAY_MS };
        let delay = if is_urgent { least } else { GENERAL_SPARE_DELAY_MS } << queue.deaths.0.min(16);
        let start_at = queue.start_at.unwrap_or(EntryTime(now.0 + delay.min(MAX_DELAY_MS)));
        queue.start_at = (missing > 0 && start_at > now).then_some(start_at);
        queue.follows_crash &= start_at > now;
        (if start_at <= now { missing } else { 0 }, queue.start_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_general_spare_returns_sooner_after_a_crash_but_not_after_its_own_death() {
        let mut spares = Spares::default();
        assert_eq!(spares.missing(None, 1, EntryTime(0)), (0, Some(EntryTime(1_000))));
        spares.note_worker_death();
        assert_eq!(spares.missing(None, 1, EntryTime(10)), (0, Some(EntryTime(110))));
        // Further crashes do not postpone it.
        spares.note_worker_death();
        assert_eq!(spares.missing(None, 1, EntryTime(110)), (1, None));

        spares.note_death(None, EntryTime(200));
        assert_eq!(spares.missing(None, 1, EntryTime(200)), (0, Some(EntryTime(2_200))));
    }

    #[test]
    fn a_forked_spare_returns_at_once_unless_spares_die() {
        let mut spares = Spares { are_forked: true, ..Spares::default() };
        assert_eq!(spares.missing(Some(0), 1, EntryTime(0)), (0, Some(EntryTime(10))));
        assert_eq!(spares.missing(Some(0), 1, EntryTime(10)), (1, None));
        spares.note_death(Some(0), EntryTime(20));
        assert_eq!(spares.missing(Some(0), 1, EntryTime(20)), (0, Some(EntryTime(220))));
    }
}
