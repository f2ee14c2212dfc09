//! The stored format of a log line, suitable for `less` and `grep`: `12 2026-12-17T12:16:16.123Z fetched 12 pages`.
//!
//! Invariant: a process's lines are numbered consecutively from 1, including dropped ones, so a gap in the numbers
//! shows missing lines.

use std::io::Write;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use humantime::{format_rfc3339_millis, parse_rfc3339};
use rekindle_proto::v1;

/// Milliseconds since the Unix epoch.
pub(super) fn millis(time: SystemTime) -> u64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Appends a line to a log. The text must already have its line breaks and other control characters escaped.
pub(super) fn write(log: &mut Vec<u8>, number: u64, at_ms: u64, text: &str) {
    let at = format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(at_ms));
    // Writing to memory does not fail.
    let _ = writeln!(log, "{number} {at} {text}");
}

/// The lines of a segment, each with its number. A torn last line is skipped.
pub(super) fn numbered(log: &[u8]) -> impl Iterator<Item = (u64, &str)> {
    let whole = log.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
    log[..whole].split(|byte| *byte == b'\n').filter_map(|line| {
        let (number, rest) = std::str::from_utf8(line).ok()?.split_once(' ')?;
        Some((number.parse().ok()?, rest))
    })
}

/// Parses the rest of a line after its number.
pub(super) fn read(number: u64, rest: &str) -> Option<v1::LogLine> {
    let (at, text) = rest.split_once(' ')?;
    Some(v1::LogLine { number, at_ms: millis(parse_rfc3339(at).ok()?), text: text.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_round_trip_and_a_torn_line_is_skipped() {
        let mut log = Vec::new();
        write(&mut log, 7, 1_797_509_776_123, "two words");
        write(&mut log, 9, 1_797_509_776_124, "");
        assert!(log.starts_with(b"7 2026-12-17T12:16:16.123Z two words\n"), "{}", String::from_utf8_lossy(&log));
        log.extend_from_slice(b"garbage\n\n10 2026-12-17T12:16:16.125Z tor");
        let lines: Vec<_> = numbered(&log).filter_map(|(number, rest)| read(number, rest)).collect();
        let line = |number, at_ms, text: &str| v1::LogLine { number, at_ms, text: text.to_owned() };
        assert_eq!(lines, [line(7, 1_797_509_776_123, "two words"), line(9, 1_797_509_776_124, "")]);
    }
}
