//! Computes the tick times of schedules. Only the leader evaluates cron expressions and time zones; the log has the
//! resulting times, so nodes with different zone data reach the same state.
//!
//! When clocks change, the rules are those of Vixie cron. A schedule with `*` in its minutes or hours follows the clock, and ticks in
//! both passes of a repeated hour. Any other ticks once for each time of day: in the first pass, or at the end of a skipped hour.

use std::sync::Arc;

use chrono::{DateTime, SecondsFormat};
use croner::Cron;
use rekindle_model::ids::{EntryTime, SessionId};
use rekindle_model::revision::Schedule;
use rekindle_state::tables::schedules::ScheduleRef;

use super::zones::{Zone, Zones};

/// All ticks missed within this period, for example during an election, still fire. Of older missed ticks, only the last fires.
const CATCH_UP_MS: u64 = 60_000;
/// One day in seconds. A zone's offset changes at most once per day, and by at most a day.
const DAY: i64 = 86_400;
const WEEKDAYS: [&str; 7] = ["MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN"];

pub(crate) struct Times {
    cron: Cron,
    zone: Arc<Zone>,
    has_fixed_times: bool,
}

impl Times {
    pub(crate) fn parse(schedule: &Schedule, zones: &mut Zones) -> Result<Self, String> {
        let Schedule { name, cron: text, timezone, .. } = schedule;
        let cron: Cron = (expression(text).parse())
            .map_err(|error| format!("schedule `{name}`: `{text}` is not a cron expression: {error}"))?;
        let unknown = || format!("schedule `{name}`: `{timezone}` is not an IANA time zone, such as `Europe/Berlin`");
        let fields: Vec<&str> = text.split_whitespace().collect();
        let has_wildcard = fields.iter().skip(usize::from(fields.len() > 5)).take(2).any(|it| it.starts_with('*'));
        let has_fixed_times = !has_wildcard && !cron.pattern.hours.is_all_set();
        Ok(Times { cron, zone: zones.find(timezone).ok_or_else(unknown)?, has_fixed_times })
    }

    /// Validates a new schedule, and also rejects a date that does not exist, such as 30 February. Returns
    /// the schedule in a normalized form that a leader of an earlier release can parse.
    pub(crate) fn check(schedule: Schedule) -> Result<Schedule, String> {
        let Schedule { name, cron, .. } = &schedule;
        // The parser ignores an empty item, so a space beside a comma would move every field to the next place.
        if cron.split_whitespace().any(|field| field.split(',').any(str::is_empty)) {
            return Err(format!(
                "schedule `{name}`: `{cron}` has a list with an empty item\nhint: write a list without spaces, such as `1,3`"
            ));
        }
        let times = Times::parse(&schedule, &mut Zones::default())?;
        if let Some(problem) = misreading(cron) {
            return Err(format!("schedule `{name}`: `{cron}` {problem}"));
        }
        if times.first_from(0).is_none() {
            return Err(format!("schedule `{name}`: `{cron}` matches no date\nhint: the day comes before the month"));
        }
        Ok(Schedule { cron: expression(cron).to_owned(), timezone: times.zone.name.clone(), ..schedule })
    }

    /// The tick of a schedule that is to fire next, unless it is paused.
    pub(crate) fn next_of(found: ScheduleRef<'_>, zones: &mut Zones, now: EntryTime) -> Option<EntryTime> {
        let last = Some(found.row).filter(|row| !row.is_paused())?.at;
        Times::parse(found.schedule, zones).ok()?.next(last, now)
    }

    /// The tick after `last` that is to fire next. It is in the past if it was missed.
    fn next(&self, last: EntryTime, now: EntryTime) -> Option<EntryTime> {
        let first = self.first_from(second(last)? + 1)?;
        let horizon = second(EntryTime(now.0.saturating_sub(CATCH_UP_MS)))?;
        let is_after_missed_ticks = |time| self.first_from(time).is_none_or(|tick| tick > horizon);
        entry_time(if first > horizon { first } else { bisect(first, horizon + 1, is_after_missed_ticks) - 1 })
    }

    /// Every tick at or after a time.
    pub(crate) fn since(&self, time: EntryTime) -> impl Iterator<Item = EntryTime> {
        let first = second(EntryTime(time.0.saturating_add(999))).and_then(|second| self.first_from(second));
        std::iter::successors(first, |tick| self.first_from(tick + 1)).map_while(entry_time)
    }

    /// The first tick at or after a Unix time.
    fn first_from(&self, mut time: i64) -> Option<i64> {
        loop {
            let (offset, earlier) = (self.zone.offset(time)?, self.zone.offset(time - DAY)?);
            let mut local = time + offset;
            if self.has_fixed_times && offset != earlier {
                // Continue at the local time that the clock had reached before it changed.
                let change = self.change_in(time - DAY, time);
                local = if change == time { change + earlier } else { local.max(change + earlier) };
            }
            let found = self.cron.find_next_occurrence(&DateTime::from_timestamp(local, 0)?, true).ok()?;
            let tick = time.max(found.timestamp() - offset);
            let end = tick.min(time + DAY);
            time = if self.zone.offset(end)? != offset {
                self.change_in(time, end)
            } else if end == tick {
                return Some(tick);
            } else {
                end.max(tick - 2 * DAY)
            };
        }
    }

    /// The time after `from`, and at most `to`, at which the zone's offset changes.
    fn change_in(&self, from: i64, to: i64) -> i64 {
        let offset = self.zone.offset(from);
        bisect(from, to, |time| self.zone.offset(time) != offset)
    }
}

/// A warning if Vixie cron would tick on other days. It requires both day fields to match if one of them begins with `*`.
pub(crate) fn warning(schedule: &Schedule) -> Option<String> {
    let Schedule { name, cron, .. } = schedule;
    let fields: Vec<&str> = cron.split_whitespace().collect();
    let [_, _, day, _, weekday, ..] = fields[usize::from(fields.len() > 5)..] else { return None };
    let is_either = [day, weekday].iter().all(|field| !matches!(*field, "*" | "?")) && !weekday.starts_with('+');
    (is_either && (day.starts_with('*') || weekday.starts_with('*'))).then(|| {
        format!(
            "schedule `{name}`: `{cron}` ticks when the day of the month or the weekday matches, but Vixie cron requires both\n\
             hint: write the weekday as `+{weekday}` to require both, or replace `*` by a range to keep this meaning"
        )
    })
}

/// Finds what the parser accepts, but reads differently than its author.
fn misreading(cron: &str) -> Option<&'static str> {
    let fields: Vec<&str> = cron.split_whitespace().collect();
    let (time, date) = fields.split_at_checked(if fields.len() > 5 { 3 } else { 2 })?;
    let has_weekday = |field: &&str| WEEKDAYS.iter().any(|day| field.to_ascii_uppercase().contains(day));
    if time.iter().chain(date.iter().take(2)).any(has_weekday) {
        return Some("has a weekday in the place of another field\nhint: write a list with commas, such as `MON,WED`");
    }
    let steps = |field: &str| field.split(',').filter_map(|item| item.split_once('/')?.1.parse::<u32>().ok()).max();
    let is_too_long = time.iter().rev().zip([24, 60, 60]).any(|(field, range)| steps(field) > Some(range));
    is_too_long.then_some("has a step that is longer than its field, which starts again each minute, hour or day\nhint: list the times, in several schedules if necessary")
}

fn expression(text: &str) -> &str {
    if text.trim().eq_ignore_ascii_case("@midnight") { "@daily" } else { text }
}

/// The first number for which `holds` is true, given that it is false for `low` and true for `high`.
fn bisect(mut low: i64, mut high: i64, holds: impl Fn(i64) -> bool) -> i64 {
    while high - low > 1 {
        let middle = low.midpoint(high);
        (low, high) = if holds(middle) { (low, middle) } else { (middle, high) };
    }
    high
}

fn second(time: EntryTime) -> Option<i64> {
    (time.0 / 1_000).try_into().ok()
}

fn entry_time(second: i64) -> Option<EntryTime> {
    u64::try_from(second).ok()?.checked_mul(1_000).map(EntryTime)
}

pub(crate) fn session_id(app: &str, schedule: &str, at: EntryTime) -> SessionId {
    let time = DateTime::from_timestamp_millis(at.0.try_into().unwrap_or_default()).unwrap_or_default();
    SessionId(format!("{app}:{schedule}:{}", time.to_rfc3339_opts(SecondsFormat::Secs, true)))
}

#[cfg(test)]
mod tests {
    use chrono::{Datelike, Timelike};
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn schedule(cron: &str, timezone: &str) -> Schedule {
        let (name, cron, timezone) = ("s".to_owned(), cron.to_owned(), timezone.to_owned());
        Schedule { name, cron, timezone, input: <_>::default(), overlap: false, max_late_ms: None }
    }

    fn times(cron: &str, timezone: &str) -> Result<Times, String> {
        Times::parse(&Times::check(schedule(cron, timezone))?, &mut Zones::default())
    }

    fn at(text: &str) -> EntryTime {
        let time = DateTime::parse_from_rfc3339(text).expect("a time");
        EntryTime(time.timestamp_millis().try_into().expect("after 1970"))
    }

    fn text(time: EntryTime) -> String {
        session_id("a", "s", time).0.replace("a:s:", "")
    }

    fn next(cron: &str, last: &str, now: &str) -> String {
        text(times(cron, "Europe/Berlin").expect("valid").next(at(last), at(now)).expect("a tick"))
    }

    /// The next four ticks in UTC, as day and time.
    fn ticks(cron: &str, zone: &str, after: &str) -> String {
        let times = times(cron, zone).expect("valid");
        let ticks = std::iter::successors(Some(at(after)), |last| times.next(*last, *last));
        ticks.skip(1).take(4).map(|tick| text(tick)[8..16].to_owned()).collect::<Vec<_>>().join(" ")
    }

    /// A list of numbers and stepped ranges from 0 to `last`, and the values that it stands for.
    fn field(rng: &mut StdRng, last: u32) -> (String, Vec<u32>) {
        let mut items = Vec::new();
        let mut values = Vec::new();
        for _ in 0..rng.random_range(1..4) {
            let low = rng.random_range(0..=last);
            let high = rng.random_range(low..=last);
            let step = rng.random_range(1..5_usize);
            items.push(if low == high { low.to_string() } else { format!("{low}-{high}/{step}") });
            values.extend((low..=high).step_by(step));
        }
        (items.join(","), values)
    }

    #[test]
    fn a_random_expression_ticks_at_exactly_its_minutes_or_is_refused_for_a_stray_space() {
        let monday = at("2026-06-01T00:00:00Z");
        let week: Vec<EntryTime> = (0..7 * 24 * 60).map(|minute| EntryTime(monday.0 + minute * 60_000)).collect();
        for seed in 0..100 {
            let mut rng = StdRng::seed_from_u64(seed);
            let [minutes, hours, weekdays] = [59, 23, 6].map(|last| field(&mut rng, last));
            let cron = format!("{} {}  * * {}", minutes.0, hours.0, weekdays.0);
            let is_due = |time: &EntryTime| {
                let time = second(*time).and_then(|it| DateTime::from_timestamp(it, 0)).expect("a time");
                minutes.1.contains(&time.minute())
                    && hours.1.contains(&time.hour())
                    && weekdays.1.contains(&time.weekday().num_days_from_sunday())
            };
            let expected: Vec<EntryTime> = week.iter().copied().filter(is_due).take(40).collect();
            let ticks: Vec<_> = times(&cron, "UTC").expect(&cron).since(monday).take(expected.len()).collect();
            assert_eq!(ticks, expected, "seed {seed}: {cron}");
            for (place, mark) in cron.match_indices([',', '-', '/']) {
                for spaced in [place, place + mark.len()].map(|at| format!("{} {}", &cron[..at], &cron[at..])) {
                    assert!(times(&spaced, "UTC").is_err(), "seed {seed}: {spaced}");
                }
            }
        }
    }

    #[test]
    fn a_misplaced_weekday_and_a_step_beyond_its_field_are_refused() {
        for (cron, cause) in [("0 9 * * MON WED", "weekday"), ("*/90 * * * *", "step"), ("0 0 */36 * * *", "step")] {
            assert!(times(cron, "UTC").is_err_and(|error| error.contains(cause)), "{cron}");
        }
        for cron in ["0 9 * mar mon,wed", "0 0 9 * * SUN", "*/60 */24 * * *", "@daily"] {
            assert!(times(cron, "UTC").is_ok(), "{cron}");
        }
    }

    #[test]
    fn a_wildcard_ticks_in_both_passes_of_a_repeated_hour() {
        let ticks = |cron, after| ticks(cron, "Europe/Berlin", after);
        assert_eq!(ticks("*/5 * * * *", "2026-10-25T00:50:00Z"), "25T00:55 25T01:00 25T01:05 25T01:10");
        assert_eq!(ticks("*/5 * * * *", "2026-10-25T01:50:00Z"), "25T01:55 25T02:00 25T02:05 25T02:10");
        assert_eq!(ticks("0 */30 2 * * *", "2026-10-24T12:00:00Z"), "25T00:00 25T00:30 25T01:00 25T01:30");
        assert_eq!(ticks("@hourly", "2026-10-24T22:00:00Z"), "24T23:00 25T00:00 25T01:00 25T02:00");
        assert_eq!(ticks("30 * * * *", "2026-03-28T23:00:00Z"), "28T23:30 29T00:30 29T01:30 29T02:30");
    }

    #[test]
    fn a_time_of_day_ticks_once_when_clocks_change() {
        let berlin = |cron, after| ticks(cron, "Europe/Berlin", after);
        assert_eq!(berlin("0,30 2 * * *", "2026-10-24T12:00:00Z"), "25T00:00 25T00:30 26T01:00 26T01:30");
        assert_eq!(berlin("30 2 * * *", "2026-10-25T01:10:00Z"), "26T01:30 27T01:30 28T01:30 29T01:30");
        assert_eq!(berlin("30 2,14 * * *", "2026-03-28T12:00:00Z"), "28T13:30 29T01:00 29T12:30 30T00:30");
        assert_eq!(berlin("0 12 1 */3 *", "2026-01-02T00:00:00Z"), "01T10:00 01T10:00 01T10:00 01T11:00");
        let havana = ticks("@midnight", "america/havana", "2026-03-06T12:00:00Z");
        assert_eq!(havana, "07T05:00 08T05:00 09T04:00 10T04:00");
    }

    #[test]
    fn a_schedule_is_stored_in_normalized_form() {
        for (given, usual) in [("utc", "UTC"), ("europe/berlin", "Europe/Berlin")] {
            let stored = Times::check(schedule("@Midnight", given)).expect("valid");
            assert_eq!((stored.cron.as_str(), stored.timezone.as_str()), ("@daily", usual));
        }
    }

    #[test]
    fn ticks_follow_local_time() {
        assert_eq!(next("0 3 * * *", "2026-03-28T02:00:00Z", "2026-03-28T02:00:01Z"), "2026-03-29T01:00:00Z");
        assert_eq!(next("30 2 * * *", "2026-10-25T00:30:00Z", "2026-10-25T00:30:01Z"), "2026-10-26T01:30:00Z");
    }

    #[test]
    fn all_recent_missed_ticks_fire_but_only_the_last_older_one() {
        assert_eq!(next("* * * * * *", "2026-01-01T00:00:00.400Z", "2026-01-01T00:00:09Z"), "2026-01-01T00:00:01Z");
        assert_eq!(next("0 3 * * *", "2026-01-01T02:00:00Z", "2026-01-09T12:00:00Z"), "2026-01-09T02:00:00Z");
    }

    #[test]
    fn invalid_schedules_are_rejected_with_a_reason() {
        assert!(times("often", "UTC").is_err_and(|error| error.contains("`often` is not a cron expression")));
        assert!(times("0 0 30 2 *", "UTC").is_err_and(|error| error.contains("matches no date")));
        assert!(times("0 0 29 2 *", "UTC").is_ok());
        for spaced in ["0 9 * * 1, 3", "0 9 ,17 * * *"] {
            assert!(times(spaced, "UTC").is_err_and(|error| error.contains("an empty item")), "{spaced}");
        }
        assert!(times("* * * * *", "Mars").is_err_and(|error| error.contains("`Mars` is not an IANA time zone")));
    }
}
