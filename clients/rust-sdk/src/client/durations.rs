//! Reads durations as the CLI and the other SDKs do; see `clients/conformance/durations.json`.

use std::time::Duration;

/// The names of each unit, and its length in seconds. A month has 30.44 days, and a year 365.25.
const UNITS: [(&str, f64); 10] = [
    ("ns nsec nanos nanosecond nanoseconds", 1e-9),
    ("us µs usec microsecond microseconds", 1e-6),
    ("ms msec msecs millis millisecond milliseconds", 1e-3),
    ("s sec secs second seconds", 1.0),
    ("m min mins minute minutes", 60.0),
    ("h hr hrs hour hours", 3_600.0),
    ("d day days", 86_400.0),
    ("w wk wks week weeks", 604_800.0),
    ("month months", 2_630_016.0),
    ("y yr yrs year years", 31_557_600.0),
];
/// Deadlines computed from longer durations could overflow.
const MAX_SECONDS: f64 = 10_000.0 * 31_557_600.0;

/// Parses text such as `250ms`, `1.5h` or `1h 30m`. A number without a unit is seconds.
pub(crate) fn parse(text: &str) -> Option<Duration> {
    let text = text.trim();
    let seconds = number(text).or_else(|| sum(text))?;
    (seconds <= MAX_SECONDS).then(|| Duration::from_secs_f64(seconds))
}

fn number(text: &str) -> Option<f64> {
    let is_digit = |character: char| character.is_ascii_digit();
    text.parse().ok().filter(|_| text.starts_with(is_digit) && text.ends_with(is_digit))
}

fn sum(mut text: &str) -> Option<f64> {
    let mut total = None;
    while !text.is_empty() {
        let (amount, rest) = text.split_at(text.find(|it: char| !it.is_ascii_digit() && it != '.')?);
        let rest = rest.trim_start();
        let (unit, rest) = rest.split_at(rest.find(|it: char| !it.is_alphabetic()).unwrap_or(rest.len()));
        // `M` may mean minutes or months.
        let unit = (unit != "M").then(|| unit.to_lowercase())?;
        let (_, seconds) = UNITS.iter().find(|(names, _)| names.split(' ').any(|name| name == unit))?;
        (total, text) = (Some(total.unwrap_or(0.0) + number(amount)? * seconds), rest.trim_start());
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shared_vectors_hold() {
        let vectors: serde_json::Value =
            serde_json::from_str(include_str!("../../../conformance/durations.json")).expect("JSON");
        for (text, milliseconds) in vectors["valid"].as_object().expect("a map") {
            assert_eq!(parse(text), milliseconds.as_u64().map(Duration::from_millis), "{text}");
        }
        for text in vectors["invalid"].as_array().expect("a list") {
            assert_eq!(parse(text.as_str().expect("text")), None, "{text}");
        }
    }
}
