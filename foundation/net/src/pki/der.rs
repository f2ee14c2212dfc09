//! Reads the expiry time and the host names of an X.509 certificate (RFC 5280, section 4.1).
#![expect(
    clippy::redundant_closure_for_method_calls,
    reason = "yasna's methods are not general enough in their lifetimes"
)]

use std::net::IpAddr;

use yasna::tags::TAG_UTCTIME;
use yasna::{Tag, parse_ber};

const SUBJECT_ALT_NAME: [u64; 4] = [2, 5, 29, 17];
/// The numbers of context-specific tags.
const VERSION: u64 = 0;
const EXTENSIONS: u64 = 3;
const DNS_NAME: u64 = 2;
const IP_ADDRESS: u64 = 7;

/// The end of a certificate's validity, in seconds of Unix time.
pub fn not_after(certificate: &[u8]) -> Option<i64> {
    let fields = sequence(sequence(certificate)?.first()?)?;
    // The optional version, the serial number, the algorithm and the issuer precede the validity.
    let has_version = tagged(VERSION, fields.first()?).is_some();
    let validity = sequence(fields.get(3 + usize::from(has_version))?)?;
    let end = parse_ber(validity.get(1)?, |reader| match reader.lookahead_tag()? {
        TAG_UTCTIME => Ok(*reader.read_utctime()?.datetime()),
        _ => Ok(*reader.read_generalized_time()?.datetime()),
    });
    Some(end.ok()?.unix_timestamp())
}

/// The host names and addresses of a certificate, in their order.
pub(super) fn alternative_names(certificate: &[u8]) -> Option<Vec<String>> {
    let mut names = Vec::new();
    for name in sequence(&extension(certificate, &SUBJECT_ALT_NAME)?)? {
        if let Some(host) = tagged(DNS_NAME, &name) {
            names.push(String::from_utf8(host).ok()?);
        } else if let Some(address) = tagged(IP_ADDRESS, &name) {
            let v4 = <[u8; 4]>::try_from(address).map(IpAddr::from);
            names.push(v4.or_else(|address| <[u8; 16]>::try_from(address).map(IpAddr::from)).ok()?.to_string());
        }
    }
    Some(names)
}

fn extension(certificate: &[u8], id: &[u64]) -> Option<Vec<u8>> {
    let fields = sequence(sequence(certificate)?.first()?)?;
    sequence(&tagged(EXTENSIONS, fields.last()?)?)?.iter().find_map(|extension| {
        let parts = sequence(extension)?;
        let found = parse_ber(parts.first()?, |reader| reader.read_oid()).ok()?;
        parse_ber(parts.last()?, |reader| reader.read_bytes()).ok().filter(|_| found.components() == id)
    })
}

/// The encoded elements of a sequence.
fn sequence(encoded: &[u8]) -> Option<Vec<Vec<u8>>> {
    parse_ber(encoded, |reader| reader.collect_sequence_of(|element| element.read_der())).ok()
}

/// The content of an element, if it has this context-specific tag.
fn tagged(number: u64, encoded: &[u8]) -> Option<Vec<u8>> {
    let element = parse_ber(encoded, |reader| reader.read_tagged_der()).ok()?;
    (element.tag() == Tag::context(number)).then(|| element.value().to_vec())
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn random_certificates_are_read_back_and_damaged_ones_cause_no_panic() {
        let key = KeyPair::generate().expect("a key");
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let count = rng.random_range(1..12);
            let host = |_| match rng.random_range(0..3) {
                0 => IpAddr::from(rng.random::<[u8; 4]>()).to_string(),
                1 => IpAddr::from(rng.random::<[u8; 16]>()).to_string(),
                _ => format!("{}.example", "n".repeat(rng.random_range(1..60))),
            };
            let hosts: Vec<String> = (0..count).map(host).collect();
            let mut params = CertificateParams::new(hosts.clone()).expect("valid hosts");
            params.not_after = date_time_ymd(rng.random_range(1976..2200), rng.random_range(1..=12), 28);
            let mut encoded = params.self_signed(&key).expect("a certificate").der().to_vec();
            assert_eq!(not_after(&encoded), Some(params.not_after.unix_timestamp()), "seed {seed}");
            assert_eq!(alternative_names(&encoded), Some(hosts), "seed {seed}");

            let cut = &encoded[..rng.random_range(0..200)];
            assert_eq!((not_after(cut), alternative_names(cut)), (None, None), "seed {seed}");
            encoded[rng.random_range(0..200)] = rng.random();
            let _ = (not_after(&encoded), alternative_names(&encoded));
        }
    }

    #[test]
    fn hosts_and_both_encodings_of_time_are_read() {
        let hosts = ["node.example", "127.0.0.1", "::1", "*.example"].map(str::to_owned).to_vec();
        for year in [1999, 2049, 2050, 9999] {
            let mut params = CertificateParams::new(hosts.clone()).expect("valid hosts");
            params.not_after = date_time_ymd(year, 12, 31);
            let certificate = params.self_signed(&KeyPair::generate().expect("a key")).expect("a certificate");
            assert_eq!(not_after(certificate.der()), Some(params.not_after.unix_timestamp()));
            assert_eq!(alternative_names(certificate.der()), Some(hosts.clone()));
            assert_eq!(not_after(&certificate.der()[..100]), None);
        }
    }
}
