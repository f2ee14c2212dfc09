//! Parsers for values that appear both in flags and in deployment files.

use rekindle_protocol::recovery::policy::Retention;

/// Units of sizes, each with its power of two.
const UNITS: [(&str, u32); 5] = [("KiB", 10), ("MiB", 20), ("GiB", 30), ("TiB", 40), ("", 0)];

/// A size as [`size`] reads it, in the largest unit that it has a whole number of.
pub fn size_text(bytes: u64) -> String {
    let whole = |shift: u32| bytes > 0 && bytes.is_multiple_of(1 << shift);
    let (unit, shift) = UNITS[..4].iter().rev().copied().find(|(_, shift)| whole(*shift)).unwrap_or_default();
    format!("{}{unit}", bytes >> shift)
}

/// Bytes, with or without a binary unit.
pub fn size(text: &str) -> Result<u64, String> {
    let wrong = || format!("`{text}` is no size: write for example 512MiB or 2GiB");
    let (number, shift) =
        UNITS.iter().find_map(|(unit, shift)| Some((text.strip_suffix(unit)?, *shift))).ok_or_else(wrong)?;
    let number: u64 = number.trim().parse().map_err(|_| wrong())?;
    number.checked_mul(1 << shift).ok_or_else(wrong)
}

pub fn from_name<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, String> {
    let value = serde::de::value::StrDeserializer::<serde::de::value::Error>::new(text);
    T::deserialize(value).map_err(|error| error.to_string())
}

pub fn retention(text: &str) -> Result<Retention, String> {
    from_name(text)
}
