//! Reads fields of X.509 certificates.

use chrono::NaiveDateTime;

const VERSION: u8 = 0xa0;
const UTC_TIME: u8 = 0x17;

/// The end of a certificate's validity, in seconds of Unix time.
pub fn not_after(certificate: &[u8]) -> Option<i64> {
    let (_, mut fields, _) = element(element(certificate)?.1)?;
    // The optional version, the serial number, the algorithm and the issuer precede the validity.
    for _ in 0..3 + usize::from(fields.first() == Some(&VERSION)) {
        (_, _, fields) = element(fields)?;
    }
    let (_, _, after_start) = element(element(fields)?.1)?;
    let (tag, time, _) = element(after_start)?;
    let century = match (tag, time.first()?) {
        (UTC_TIME, ..b'5') => "20",
        (UTC_TIME, _) => "19",
        _ => "",
    };
    let time = format!("{century}{}", str::from_utf8(time).ok()?);
    Some(NaiveDateTime::parse_from_str(&time, "%Y%m%d%H%M%SZ").ok()?.and_utc().timestamp())
}

/// Splits the first DER element off: its tag, its content, and what follows it.
pub(super) fn element(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let ([tag, first], rest) = bytes.split_first_chunk()?;
    let (length, rest) = if *first < 0x80 {
        (usize::from(*first), rest)
    } else {
        let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
        (digits.iter().fold(0, |length: usize, digit| length << 8 | usize::from(*digit)), rest)
    };
    let (content, rest) = rest.split_at_checked(length)?;
    Some((*tag, content, rest))
}
