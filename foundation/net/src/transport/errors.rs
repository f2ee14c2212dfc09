//! Explains TLS connection failures in readable terms.

use std::error::Error;
use std::io;

use tokio_rustls::rustls::{AlertDescription, CertificateError, Error as Tls};

/// A TLS rejection. Retrying does not help until the certificates change.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Refusal(&'static str);

const NO_TLS: &str = "it does not speak TLS";

pub(super) fn refusal(reason: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, Refusal(reason))
}

pub(super) fn no_tls() -> io::Error {
    refusal(NO_TLS)
}

/// Whether the error is a TLS rejection by either side.
pub fn is_refusal(error: &(dyn Error + 'static)) -> bool {
    find(error, &|error| error.is::<Refusal>().then_some(())).is_some()
}

/// The reason if one side rejected the other; `None` for a connection that merely broke.
pub(super) fn why(error: &io::Error) -> Option<&'static str> {
    find(error, &|error| match (error.downcast_ref::<Refusal>(), error.downcast_ref::<Tls>()) {
        (Some(Refusal(reason)), _) => Some(*reason),
        (None, Some(error)) => Some(describe(error)),
        (None, None) => None,
    })
}

/// Searches an error's chain. An I/O error exposes its inner error only through `get_ref`, since `source` skips it.
fn find<T>(error: &(dyn Error + 'static), look: &impl Fn(&(dyn Error + 'static)) -> Option<T>) -> Option<T> {
    if let Some(found) = look(error) {
        return Some(found);
    }
    let inner = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref);
    let inner = inner.and_then(|inner| find(inner, look));
    inner.or_else(|| error.source().and_then(|source| find(source, look)))
}

fn describe(error: &Tls) -> &'static str {
    match error {
        Tls::InvalidCertificate(problem) => certificate(problem),
        Tls::NoCertificatesPresented => "it presented no certificate",
        Tls::AlertReceived(alert) => describe_alert(*alert),
        Tls::InvalidMessage(_) => NO_TLS,
        _ => "its TLS version or cipher suites are not supported",
    }
}

fn certificate(problem: &CertificateError) -> &'static str {
    match problem {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "its certificate has expired",
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "its certificate is not valid yet: one of the clocks is wrong"
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "its certificate is for other hosts: `rekindle tls create` takes their names with --host"
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "its certificate does not allow this use: a client certificate cannot serve connections"
        }
        _ => "its certificate is from another CA",
    }
}

fn describe_alert(alert: AlertDescription) -> &'static str {
    match alert {
        AlertDescription::CertificateExpired => "it rejected our certificate, which has expired or is not valid yet",
        AlertDescription::CertificateRequired => "it rejected the connection: we presented no certificate",
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "it rejected our certificate, which is from another CA"
        }
        AlertDescription::BadCertificate => "it rejected our certificate, which is for other hosts",
        AlertDescription::UnsupportedCertificate => "it rejected our certificate, which does not allow this use",
        _ => "it rejected the connection without a reason",
    }
}
