//! Parses durations such as `1h 30m` as the other SDKs do; see `clients/conformance/durations.json`. The Rust SDK links to this file.
//!
//! `humantime` would read `5M` as months, and refuse `250 milliseconds` and `0.0001h`.

use std::time::Duration;

/// Deadlines computed from longer durations could overflow.
const MAX_DURATION: Duration = Duration::from_hours(10_000 * 365 * 24);
const SECOND_NS: u128 = 1_000_000_000;
/// The names of each unit of time, and its length in nanoseconds. A month has 30.44 days, and a year 365.25.
const UNITS: [(&str, u128); 10] = [
    ("ns nsec nanos nanosecond nanoseconds", 1),
    ("us µs usec microsecond microseconds", 1_000),
    ("ms msec msecs millis millisecond milliseconds", 1_000_000),
    ("s sec secs second seconds", SECOND_NS),
    ("m min mins minute minutes", 60 * SECOND_NS),
    ("h hr hrs hour hours", 3_600 * SECOND_NS),
    ("d day days", 86_400 * SECOND_NS),
    ("w wk wks week weeks", 604_800 * SECOND_NS),
    ("month months", 2_630_016 * SECOND_NS),
    ("y yr yrs year years", 31_557_600 * SECOND_NS),
];

/// Parses text such as `250ms`, `1.5h` or `1h 30m`. A number without a unit is seconds.
pub(crate) fn parse(text: &str) -> Result<Duration, &'static str> {
    let text = text.trim();
    if text.split(|character: char| !character.is_alphabetic()).any(|unit| unit == "M") {
        return Err("is ambiguous: `M` may mean minutes or months; write `m` for minutes, or spell out `months`");
    }
    let duration = match (seconds(text), nanoseconds(&text.to_lowercase())) {
        (Some(seconds), _) => Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX),
        (None, Some(nanoseconds)) => Duration::from_nanos_u128(nanoseconds.min(Duration::MAX.as_nanos())),
        (None, None) => {
            return Err(r#"is not a duration: write a number and a unit, such as "250ms", "30s", "1.5h" or "1h 30m""#);
        }
    };
    if duration > MAX_DURATION {
        return Err("is out of range: a duration is from 1ns to 10000 years");
    }
    Ok(duration)
}

pub(crate) fn seconds(text: &str) -> Option<f64> {
    text.parse().ok().filter(|_| text.starts_with(|first: char| first.is_ascii_digit()))
}

/// The sum of one or more numbers with units. It saturates.
fn nanoseconds(mut text: &str) -> Option<u128> {
    let mut total = None;
    while !text.is_empty() {
        let (number, rest) = text.split_at(text.find(|it: char| !it.is_ascii_digit() && it != '.')?);
        let rest = rest.trim_start();
        let (unit, rest) = rest.split_at(rest.find(|it: char| !it.is_alphabetic()).unwrap_or(rest.len()));
        let &(_, unit) = UNITS.iter().find(|(names, _)| names.split(' ').any(|name| name == unit))?;
        let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
        if whole.is_empty() || fraction.is_empty() || fraction.contains('.') {
            return None;
        }
        let fraction = fraction.bytes().rev().fold(0, |rest, digit| (rest + u128::from(digit - b'0') * unit) / 10);
        let part = whole.parse().unwrap_or(u128::MAX).saturating_mul(unit).saturating_add(fraction);
        (total, text) = (Some(part.saturating_add(total.unwrap_or(0))), rest.trim_start());
    }
    total
}
