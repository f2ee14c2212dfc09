//! Parses the values of a deployment file that can be written in several ways, such as sizes, durations and checkpoint intervals.

use std::num::NonZeroU64;
use std::time::Duration;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};
use toml::Value;
use toml::de::{DeTable, DeValue};

/// Turns numbers, booleans and dates in `env` and `command` into strings, exactly as written: `3.10` stays `3.10`.
pub(super) fn quote_scalars(table: &mut DeTable<'_>, text: &str) {
    let quote = |value: &mut toml::Spanned<DeValue<'_>>| {
        if !matches!(value.get_ref(), DeValue::String(_) | DeValue::Array(_) | DeValue::Table(_)) {
            *value.get_mut() = DeValue::String(text[value.span()].replace('_', "").into());
        }
    };
    for (key, value) in table.iter_mut() {
        match (key.get_ref().as_ref(), value.get_mut()) {
            ("env", DeValue::Table(variables)) => variables.iter_mut().for_each(|(_, value)| quote(value)),
            ("command", DeValue::Array(words)) => words.iter_mut().for_each(quote),
            ("roles", DeValue::Table(roles)) => {
                for (_, role) in roles.iter_mut() {
                    if let DeValue::Table(role) = role.get_mut() {
                        quote_scalars(role, text);
                    }
                }
            }
            _ => {}
        }
    }
}

/// Rewrites a serde error message, replacing Rust type names with a description of the expected TOML value.
pub(super) fn reworded(message: &str) -> String {
    let Some((found, expected)) = message.rsplit_once(", expected ") else { return message.to_owned() };
    let expected = match expected {
        "u32" | "u64" => "a whole number without quotes",
        "a nonzero u32" | "a nonzero u64" => "a whole number above 0, without quotes",
        "f64" => "a number without quotes, such as 0.5",
        "a boolean" => "`true` or `false`, without quotes",
        "a sequence" => "a list, such as [\"a\", \"b\"]",
        "a map" => "a table, such as { NAME = \"value\" }",
        other if other.starts_with("struct ") => "a table",
        other => other,
    };
    format!("{found}, expected {expected}")
}

/// A string, or a number as text: the parsers for sizes and durations decide what a bare number means.
fn text<'de, D: Deserializer<'de>>(deserializer: D, example: &str) -> Result<String, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::String(text) => Ok(text),
        number @ (Value::Integer(_) | Value::Float(_)) => Ok(number.to_string()),
        other => Err(Error::custom(format!("expected a string such as \"{example}\", found: {}", other.type_str()))),
    }
}

/// When roles checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(untagged)]
pub enum CheckpointEvery {
    /// At borders whose number is a multiple of this.
    Borders(NonZeroU64),
    /// At the first border after this interval has elapsed.
    Interval(#[serde(with = "duration_text")] Duration),
}

impl CheckpointEvery {
    /// The least number of borders between two checkpoints.
    pub fn borders(self) -> u64 {
        if let CheckpointEvery::Borders(count) = self { count.get() } else { 1 }
    }
}

impl Default for CheckpointEvery {
    fn default() -> Self {
        CheckpointEvery::Borders(NonZeroU64::MIN)
    }
}

impl<'de> Deserialize<'de> for CheckpointEvery {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let every = match Value::deserialize(deserializer)? {
            Value::Integer(count) => u64::try_from(count).ok().and_then(NonZeroU64::new).map(CheckpointEvery::Borders),
            text @ Value::String(_) => duration_text::deserialize(text).ok().map(CheckpointEvery::Interval),
            _ => None,
        };
        every.ok_or_else(|| {
            Error::custom("expected a whole number above 0, without quotes, or a duration such as \"10s\"")
        })
    }
}

/// A duration that may be zero.
pub(super) mod span_text {
    use serde::Serializer;

    use super::{Deserializer, Duration, Error, text};

    pub(crate) fn serialize<S: Serializer>(value: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&humantime::format_duration(*value))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        rekindle_files::parse_duration(&text(deserializer, "30s")?).map_err(Error::custom)
    }
}

/// A duration of at least a millisecond.
pub(super) mod duration_text {
    pub(crate) use super::span_text::serialize;
    use super::{Deserializer, Duration, Error, span_text};

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        let duration = span_text::deserialize(deserializer)?;
        if duration.as_millis() == 0 {
            return Err(Error::custom("a duration must be at least 1ms"));
        }
        Ok(duration)
    }
}

pub(super) mod optional_duration_text {
    use serde::Serializer;

    use super::{Deserializer, Duration, duration_text};

    #[allow(clippy::ref_option, reason = "serde requires this signature")]
    pub(crate) fn serialize<S: Serializer>(value: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
        match value {
            Some(value) => duration_text::serialize(value, serializer),
            None => serializer.serialize_none(),
        }
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
        duration_text::deserialize(deserializer).map(Some)
    }
}

/// A size.
pub(super) mod bytes_text {
    use serde::Serializer;

    use super::{Deserializer, Error, text};

    #[allow(clippy::trivially_copy_pass_by_ref, reason = "serde requires this signature")]
    pub(crate) fn serialize<S: Serializer>(bytes: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&rekindle_files::format_size(*bytes))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        rekindle_files::parse_size(&text(deserializer, "512MiB")?).map_err(Error::custom)
    }
}

/// A worker's memory limit.
pub(super) fn memory<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    let bytes = bytes_text::deserialize(deserializer)?;
    if bytes < 1_000_000 {
        return Err(Error::custom(format!("{bytes} bytes are too few for any program: add a unit, as in \"512MiB\"")));
    }
    Ok(Some(bytes))
}
