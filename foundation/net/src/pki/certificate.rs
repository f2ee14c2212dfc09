//! Reads the expiry time and the host names of an X.509 certificate.

use std::net::IpAddr;

use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

/// The end of a certificate's validity, in seconds of Unix time.
pub fn not_after(certificate: &[u8]) -> Option<i64> {
    Some(parse_x509_certificate(certificate).ok()?.1.validity().not_after.timestamp())
}

/// The host names and addresses of a certificate, in their order.
pub(super) fn alternative_names(certificate: &[u8]) -> Option<Vec<String>> {
    let (_, certificate) = parse_x509_certificate(certificate).ok()?;
    let text = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(host) => Some(host.to_owned()),
        GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
        GeneralName::IPAddress(address) => Some(IpAddr::from(<[u8; 16]>::try_from(address).ok()?).to_string()),
        _ => None,
    };
    Some(certificate.subject_alternative_name().ok()??.value.general_names.iter().filter_map(text).collect())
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
