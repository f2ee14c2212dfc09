//! Tracks a worker process's age, sessions and memory, to replace it at its role's `restart_every` or `restart_above`.

use rekindle_model::ids::EntryTime;
use rekindle_model::revision::roles::RoleSettings;

const MEASUREMENT_INTERVAL_MS: u64 = 200;

#[derive(Debug, Default)]
pub(super) struct Usage {
    pub(super) memory_bytes: u64,
    /// Whether its instances have been asked to move.
    pub(super) is_vacating: bool,
    /// The number of sessions served. An unused process is never replaced, whatever its age and size, because a new one would be no better.
    sessions: u64,
    /// When the process was first both loaded and in use.
    working_since: Option<EntryTime>,
    measure_at: EntryTime,
}

impl Usage {
    /// Counts an instance. Returns whether it is the first.
    pub(super) fn count(&mut self, is_new_session: bool) -> bool {
        self.sessions += u64::from(is_new_session);
        is_new_session && self.sessions == 1
    }

    pub(super) fn is_shared(&self) -> bool {
        self.sessions > 1
    }

    pub(super) fn has_reached_session_limit(&self, settings: &RoleSettings) -> bool {
        settings.restart_every_sessions.is_some_and(|limit| self.sessions >= limit)
    }

    /// Why a loaded process has to be replaced, if it has to.
    pub(super) fn reason(&mut self, settings: &RoleSettings, now: EntryTime) -> Option<String> {
        if self.sessions == 0 {
            return None;
        }
        let age_ms = now.0.saturating_sub(self.working_since.get_or_insert(now).0);
        if let Some(limit) = settings.restart_above_bytes.filter(|limit| self.memory_bytes > *limit) {
            let (used, limit) = (self.memory_bytes >> 20, limit >> 20);
            return Some(format!("its process uses {used} MiB, and `restart_above` is {limit} MiB"));
        }
        let limit = settings.restart_every_ms.filter(|limit| age_ms >= *limit)?;
        Some(format!("its process has run for {age_ms} ms, and `restart_every` is {limit} ms"))
    }

    /// Whether its memory is to be measured now.
    pub(super) fn take_measurement(&mut self, settings: &RoleSettings, now: EntryTime) -> bool {
        let is_due = self.sessions > 0 && settings.restart_above_bytes.is_some() && self.measure_at <= now;
        if is_due {
            self.measure_at = EntryTime(now.0 + MEASUREMENT_INTERVAL_MS);
        }
        is_due
    }

    pub(super) fn next_check(&self, settings: &RoleSettings, now: EntryTime) -> Option<EntryTime> {
        let since = self.working_since?;
        let expiry = settings.restart_every_ms.map(|limit| EntryTime(since.0.saturating_add(limit)));
        expiry.into_iter().chain(settings.restart_above_bytes.map(|_| self.measure_at)).filter(|at| *at > now).min()
    }
}
