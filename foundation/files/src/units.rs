//! The parsers for sizes and durations, shared by flags, configuration files and deployment files.

use std::time::Duration;

use bytesize::ByteSize;

use crate::text::quoted;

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

/// Parses a size such as `512MiB`, `2 GB`, `1.5Gi` or `4096`. Units with an `i` are powers of 1024, others of 1000.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let invalid = |remedy: &str| format!("{} is not a size: {remedy}", quoted(text));
    if text.contains(',') {
        return Err(invalid("a comma is ambiguous; write for example 1.5GiB or 1500MB"));
    }
    let plain = text.trim().replace('_', "");
    let (number, unit) = plain.split_at(plain.find(char::is_alphabetic).unwrap_or(plain.len()));
    let unit = unit.to_lowercase();
    let unit = match unit.trim_end_matches('s') {
        "byte" => "b",
        "kilobyte" => "kb",
        "megabyte" => "mb",
        "gigabyte" => "gb",
        "terabyte" => "tb",
        "kibibyte" => "kib",
        "mebibyte" => "mib",
        "gibibyte" => "gib",
        "tebibyte" => "tib",
        _ => &unit,
    };
    match format!("{}{unit}", number.trim()).parse() {
        // `bytesize` saturates on overflow.
        Ok(ByteSize(u64::MAX)) => Err(invalid("it is too large")),
        Ok(ByteSize(bytes)) => Ok(bytes),
        Err(_) => Err(invalid("write a number and a unit, such as 512MiB or 2GB")),
    }
}

/// Formats a size exactly, in the largest binary unit that divides it. [`parse_size`] reads the result.
pub fn format_size(bytes: u64) -> String {
    let units = [("TiB", bytesize::TIB), ("GiB", bytesize::GIB), ("MiB", bytesize::MIB), ("KiB", bytesize::KIB)];
    let (unit, factor) = units.into_iter().find(|(_, it)| bytes > 0 && bytes.is_multiple_of(*it)).unwrap_or(("", 1));
    format!("{}{unit}", bytes / factor)
}

/// Parses a duration such as `250ms`, `1.5h`, `1h 30m` or `5 Minutes`. A unit is required, except for `0`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let plain = text.trim();
    if plain.len() < 20 && seconds(plain).is_some_and(|seconds| seconds > 0.0) {
        return Err(format!("the duration {plain} has no unit: write \"{plain}s\" for seconds, or use ms, m, h or d"));
    }
    parse_duration_or_seconds(text)
}

/// Parses a duration as the SDKs do (`clients/conformance/durations.json`): a number without a unit is seconds.
pub fn parse_duration_or_seconds(text: &str) -> Result<Duration, String> {
    let plain = text.trim();
    if plain.split(|character: char| !character.is_alphabetic()).any(|unit| unit == "M") {
        let minutes = quoted(&plain.to_lowercase());
        return Err(format!(
            "{} is ambiguous: `M` may mean minutes or months; write {minutes} for minutes, or spell out `months`",
            quoted(text)
        ));
    }
    let duration = match (seconds(plain), nanoseconds(&plain.to_lowercase())) {
        (Some(seconds), _) => Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX),
        (None, Some(nanoseconds)) => Duration::from_nanos_u128(nanoseconds.min(Duration::MAX.as_nanos())),
        (None, None) => {
            return Err(format!(
                "{} is not a duration: write a number and a unit, such as \"250ms\", \"30s\", \"1.5h\" or \"1h 30m\"",
                quoted(text)
            ));
        }
    };
    if duration > MAX_DURATION {
        return Err(format!("{} is out of range: a duration is from 1ns to 10000 years", quoted(text)));
    }
    Ok(duration)
}

fn seconds(text: &str) -> Option<f64> {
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

/// Two lowercase hex digits for each byte.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_spellings_of_sizes_are_read() {
        for (text, bytes) in [
            ("4096", 4096),
            ("1_048_576", 1 << 20),
            ("512 bytes", 512),
            ("512MiB", 512 << 20),
            ("512Mi", 512 << 20),
            (" 2\u{a0}GB ", 2_000_000_000),
            ("2g", 2_000_000_000),
            ("2 Gigabytes", 2_000_000_000),
            ("1.5gib", 3 << 29),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
            assert_eq!(parse_size(&format_size(bytes)), Ok(bytes));
        }
        for text in ["", "GB", "-1GB", "1.5", "1,5GB", "1 024MB", "2 GB each", "99999999999EB"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn usual_spellings_of_durations_are_read() {
        for (text, milliseconds) in [
            ("0", 0),
            ("250 milliseconds", 250),
            ("250MS", 250),
            ("30S", 30_000),
            ("1.5s", 1_500),
            ("5\u{a0}Minutes", 300_000),
            ("1h 30m", 5_400_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(milliseconds)), "{text}");
        }
    }

    #[test]
    fn durations_are_read_as_the_sdks_read_them() {
        let vectors = include_str!("../../../clients/conformance/durations.json");
        let vectors: serde_json::Value = serde_json::from_str(vectors).expect("JSON");
        for (text, milliseconds) in vectors["valid"].as_object().expect("a map") {
            let expected = Duration::from_millis(milliseconds.as_u64().expect("a number"));
            assert_eq!(parse_duration_or_seconds(text), Ok(expected), "{text}");
        }
        for text in vectors["invalid"].as_array().expect("a list") {
            assert!(parse_duration_or_seconds(text.as_str().expect("text")).is_err(), "{text}");
        }
    }

    #[test]
    fn an_unclear_duration_is_rejected_with_the_remedy() {
        for (text, remedy) in [("5M", "`5m`"), ("1H30M", "`1h30m`"), ("30", "\"30s\""), ("00:05:00", "\"1h 30m\"")] {
            let error = parse_duration(text).expect_err(text);
            assert!(error.contains(remedy), "{error}");
        }
        assert!(parse_duration("500000000000y").is_err());
        assert!(parse_duration(&"x".repeat(1 << 20)).expect_err("no duration").len() < 300);
    }
}
