//! When schedules tick. Only the leader evaluates cron expressions and time zones; the log has the resulting times.

use chrono::{DateTime, SecondsFormat};
use chrono_tz::Tz;
use croner::Cron;
use rekindle_statemachine::apps::revision::Schedule;
use rekindle_statemachine::ids::{EntryTime, SessionId};

/// Ticks that were missed in this time, as during an election, all fire. Of older ones only the last fires.
const CATCH_UP_MS: u64 = 60_000;

pub(super) struct Times {
    cron: Cron,
    zone: Tz,
}

impl Times {
    pub(super) fn parse(schedule: &Schedule) -> Result<Self, String> {
        let Schedule { name, cron, timezone, .. } = schedule;
        let cron =
            cron.parse().map_err(|error| format!("schedule `{name}`: `{cron}` is not a cron expression: {error}"))?;
        let unknown = |_| format!("schedule `{name}`: `{timezone}` is not an IANA time zone, such as `Europe/Berlin`");
        Ok(Times { cron, zone: timezone.parse().map_err(unknown)? })
    }

    /// For a deployment: also rejects a date that does not exist, such as 30 February.
    pub(super) fn check(schedule: &Schedule) -> Result<(), String> {
        let (Schedule { name, cron, .. }, epoch) = (schedule, EntryTime(0));
        let never = || format!("schedule `{name}`: `{cron}` matches no date\nhint: the day comes before the month");
        Times::parse(schedule)?.next(epoch, epoch).map(drop).ok_or_else(never)
    }

    fn zoned(&self, time: EntryTime) -> Option<DateTime<Tz>> {
        Some(DateTime::from_timestamp((time.0 / 1_000).try_into().ok()?, 0)?.with_timezone(&self.zone))
    }

    /// The tick after `last` that is to fire next. It is in the past if it was missed.
    pub(super) fn next(&self, last: EntryTime, now: EntryTime) -> Option<EntryTime> {
        let time = |time: DateTime<Tz>| time.timestamp_millis().try_into().ok().map(EntryTime);
        let horizon = EntryTime(now.0.saturating_sub(CATCH_UP_MS));
        if last < horizon
            && let Some(missed) = time(self.cron.find_previous_occurrence(&self.zoned(horizon)?, true).ok()?)
            && missed > last
        {
            return Some(missed);
        }
        // When clocks go back, a local time comes twice, and its first occurrence may lie before `last`.
        self.cron.iter_after(self.zoned(last)?).filter_map(time).find(|next| *next > last)
    }
}

pub(super) fn session_id(app: &str, schedule: &str, at: EntryTime) -> SessionId {
    let time = DateTime::from_timestamp_millis(at.0.try_into().unwrap_or_default()).unwrap_or_default();
    SessionId(format!("{app}:{schedule}:{}", time.to_rfc3339_opts(SecondsFormat::Secs, true)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(cron: &str, timezone: &str) -> Result<Times, String> {
        let (name, cron, timezone) = ("s".to_owned(), cron.to_owned(), timezone.to_owned());
        let schedule = Schedule { name, cron, timezone, input: <_>::default(), overlap: false };
        Times::check(&schedule).and_then(|()| Times::parse(&schedule))
    }

    fn next(cron: &str, last: &str, now: &str) -> String {
        let at = |text| {
            let time = DateTime::parse_from_rfc3339(text).expect("a time");
            EntryTime(time.timestamp_millis().try_into().expect("after 1970"))
        };
        let next = times(cron, "Europe/Berlin").expect("valid").next(at(last), at(now)).expect("a tick");
        session_id("a", "s", next).0.replace("a:s:", "")
    }

    #[test]
    fn ticks_follow_local_time() {
        assert_eq!(next("0 3 * * *", "2026-03-28T02:00:00Z", "2026-03-28T02:00:01Z"), "2026-03-29T01:00:00Z");
        assert_eq!(next("30 2 * * *", "2026-10-25T00:30:00Z", "2026-10-25T00:30:01Z"), "2026-10-26T01:30:00Z");
    }

    #[test]
    fn recent_missed_ticks_all_fire_and_of_older_ones_the_last() {
        assert_eq!(next("* * * * * *", "2026-01-01T00:00:00.400Z", "2026-01-01T00:00:09Z"), "2026-01-01T00:00:01Z");
        assert_eq!(next("0 3 * * *", "2026-01-01T02:00:00Z", "2026-01-09T12:00:00Z"), "2026-01-09T02:00:00Z");
    }

    #[test]
    fn bad_schedules_are_named() {
        assert!(times("often", "UTC").is_err_and(|error| error.contains("`often` is not a cron expression")));
        assert!(times("0 0 30 2 *", "UTC").is_err_and(|error| error.contains("matches no date")));
        assert!(times("0 0 29 2 *", "UTC").is_ok());
        assert!(times("* * * * *", "Mars").is_err_and(|error| error.contains("`Mars` is not an IANA time zone")));
    }
}
