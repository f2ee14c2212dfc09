//! The parsers for sizes and durations, shared by flags, configuration files and deployment files.

use std::time::Duration;

use bytesize::ByteSize;

use crate::durations;
use crate::text::quoted;

/// Parses a size such as `512MiB`, `2 GB`, `1.5Gi` or `4096`. Units with an `i` are powers of 1024, others of 1000.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let invalid = |remedy: &str| format!("{} is not a size: {remedy}", quoted(text));
    if text.contains(',') {
        return Err(invalid("a comma is ambiguous; write for example 1.5GiB or 1500MB"));
    }
    let plain = text.trim().replace('_', "");
    let (number, unit) = plain.split_at(plain.find(char::is_alphabetic).unwrap_or(plain.len()));
    if unit.is_empty() && number.contains('.') {
        return Err(invalid("a fraction needs a unit; write for example 1.5GiB"));
    }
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
    if plain.len() < 20 && durations::seconds(plain).is_some_and(|seconds| seconds > 0.0) {
        return Err(format!("the duration {plain} has no unit: write \"{plain}s\" for seconds, or use ms, m, h or d"));
    }
    parse_duration_or_seconds(text)
}

/// Parses a duration as the SDKs do (`clients/conformance/durations.json`): a number without a unit is seconds.
pub fn parse_duration_or_seconds(text: &str) -> Result<Duration, String> {
    durations::parse(text).map_err(|problem| format!("{} {problem}", quoted(text)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_duration_is_the_sum_of_its_parts(hours in 0..9_999_u64, ms in 0..99_999_u64, gap in " ?", unit in "h|H|hr|Hours") {
            let text = format!("{hours}{gap}{unit}{gap}{}.{:03}{gap}s", ms / 1_000, ms % 1_000);
            prop_assert_eq!(parse_duration(&text), Ok(Duration::from_millis(hours * 3_600_000 + ms)));
        }

        #[test]
        fn a_formatted_size_is_read_back(count in 0..1_u64 << 20, shift in 0..44_u32) {
            prop_assert_eq!(parse_size(&format_size(count << shift)), Ok(count << shift));
        }

        #[test]
        fn any_text_is_read_or_quoted_in_the_error(text in "[0-9.eµ٣ ,_-]{0,45}[a-zA-Z0-9 ]{0,4}") {
            for error in [parse_duration_or_seconds(&text).err(), parse_size(&text).err()].into_iter().flatten() {
                prop_assert!(error.starts_with(&format!("`{text}` ")), "{error}");
            }
        }
    }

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
        for (text, remedy) in
            [("5M", "`m` for minutes"), ("1H30M", "`m` for minutes"), ("30", "\"30s\""), ("00:05:00", "\"1h 30m\"")]
        {
            let error = parse_duration(text).expect_err(text);
            assert!(error.contains(remedy), "{error}");
        }
        assert!(parse_duration("500000000000y").is_err());
        assert!(parse_duration(&"x".repeat(1 << 20)).expect_err("no duration").len() < 300);
    }
}
