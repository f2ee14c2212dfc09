//! Request checks for the web UI: protection against cross-site requests and DNS rebinding.

use std::net::{IpAddr, Ipv6Addr};

use axum::http::{HeaderMap, header};
use rekindle_net::secret::{ClusterSecret, same};

pub(super) const FETCH_SITE_HEADER: &str = "sec-fetch-site";

/// Rejects cross-site requests and unsafe host names. The error is the reason.
///
/// With DNS rebinding, an attacker's host name resolves to this machine, and the attacker's page then has the same origin as the web UI. So
/// unless a token is required (`guarded`), the host must be an IP address or `localhost`.
pub(super) fn check(headers: &HeaderMap, guarded: bool) -> Result<(), &'static str> {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    let host = text(header::HOST.as_str()).unwrap_or_default();
    if !guarded && !is_address(host) {
        return Err("this host name is not allowed: open the web UI at its IP address, or at localhost");
    }
    // Browsers send one of these headers. A request with neither comes from another kind of client, which a web page cannot control.
    let own = match (text(FETCH_SITE_HEADER), text(header::ORIGIN.as_str())) {
        (Some(site), _) => ["same-origin", "none"].contains(&site),
        (None, Some(origin)) => origin.split_once("://").is_some_and(|(_, origin)| origin == host),
        (None, None) => true,
    };
    if own { Ok(()) } else { Err("cross-site requests are not allowed") }
}

/// Whether a host, with or without a port, is an IP address or `localhost`.
fn is_address(host: &str) -> bool {
    if let Some(rest) = host.strip_prefix('[') {
        return rest.split_once(']').is_some_and(|(address, _)| address.parse::<Ipv6Addr>().is_ok());
    }
    let name = host.split_once(':').map_or(host, |(name, _)| name);
    name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok()
}

/// Whether the request has the key as its bearer token.
pub(super) fn has_key(headers: &HeaderMap, key: &ClusterSecret) -> bool {
    let token = headers.get(header::AUTHORIZATION).and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
    token.is_some_and(|token| same(token, key.digits()))
}

#[cfg(test)]
mod tests {
    use axum::http::{HeaderName, HeaderValue};

    use super::*;

    fn is_let_in(headers: &[(&'static str, &'static str)], guarded: bool) -> bool {
        let header = |(name, value): &(&'static str, &'static str)| {
            (HeaderName::from_static(name), HeaderValue::from_static(value))
        };
        check(&headers.iter().map(header).collect(), guarded).is_ok()
    }

    #[test]
    fn host_names_are_rejected_unless_a_token_is_required() {
        for host in ["127.0.0.1:7180", "127.0.0.1", "[::1]:7180", "[::1]", "localhost:7180", "LOCALHOST", "10.0.0.7:80"]
        {
            assert!(is_let_in(&[("host", host)], false), "{host}");
        }
        for host in ["evil.example:7180", "127.0.0.1.evil.example", "localhost.evil.example", "[evil]:1", "", "evil"] {
            assert!(!is_let_in(&[("host", host)], false), "{host}");
            assert!(is_let_in(&[("host", host)], true), "{host}: who shows a token means it");
        }
        assert!(!is_let_in(&[], false));
    }

    #[test]
    fn cross_site_requests_are_rejected_even_with_a_token() {
        let host = ("host", "127.0.0.1:7180");
        for (site, own) in [("same-origin", true), ("none", true), ("same-site", false), ("cross-site", false)] {
            assert_eq!(is_let_in(&[host, ("sec-fetch-site", site)], true), own, "{site}");
        }
        for (origin, own) in [
            ("http://127.0.0.1:7180", true),
            ("http://127.0.0.1:8000", false),
            ("https://evil.example", false),
            ("null", false),
        ] {
            assert_eq!(is_let_in(&[host, ("origin", origin)], true), own, "{origin}");
        }
    }
}
