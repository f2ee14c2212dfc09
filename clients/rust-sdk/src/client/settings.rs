//! Where the cluster is and how to authenticate.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::Endpoint;

use super::tls::Tls;
use crate::error::{Error, ErrorKind};

const DEFAULT_ENDPOINTS: &str = "127.0.0.1:7101,127.0.0.1:7102,127.0.0.1:7103";
const TLS_SCHEMES: [&str; 5] = ["https", "grpcs", "grpc+tls", "tls", "ssl"];
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// The settings of a [`Client`](super::Client). One that is not set comes from the environment variable of the CLI.
#[derive(Clone, Default)]
#[must_use]
pub struct ClientBuilder {
    endpoints: Option<String>,
    timeout: Option<Duration>,
    credential: Option<Credential>,
    tls_dir: Option<PathBuf>,
}

#[derive(Clone)]
enum Credential {
    Token(String),
    TokenFile(PathBuf),
    SecretFile(PathBuf),
}

pub(super) struct Settings {
    /// Never empty.
    pub(super) addresses: Vec<String>,
    pub(super) timeout: Duration,
    pub(super) metadata: MetadataMap,
    pub(super) tls: Option<Tls>,
}

impl ClientBuilder {
    /// The `host:port` of some nodes, separated by commas. Default: `REKINDLE_ENDPOINTS`, or the ports of `rekindle dev`.
    pub fn endpoints(self, endpoints: &str) -> Self {
        ClientBuilder { endpoints: Some(endpoints.to_owned()), ..self }
    }

    /// How long a call retries while no leader answers. Default: `REKINDLE_TIMEOUT`, or 30 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        ClientBuilder { timeout: Some(timeout), ..self }
    }

    /// Authenticates with a token.
    pub fn token(self, token: &str) -> Self {
        ClientBuilder { credential: Some(Credential::Token(token.to_owned())), ..self }
    }

    /// Authenticates with the token in a file. Default: `REKINDLE_TOKEN_FILE`.
    pub fn token_file(self, path: impl Into<PathBuf>) -> Self {
        ClientBuilder { credential: Some(Credential::TokenFile(path.into())), ..self }
    }

    /// Authenticates with the cluster secret in a file. Default: `REKINDLE_SECRET_FILE`.
    pub fn secret_file(self, path: impl Into<PathBuf>) -> Self {
        ClientBuilder { credential: Some(Credential::SecretFile(path.into())), ..self }
    }

    /// Uses TLS with `ca.pem`, `cert.pem` and `key.pem` in a directory. Default: `REKINDLE_TLS_DIR`, or `REKINDLE_TLS_CA`,
    /// `REKINDLE_TLS_CERT` and `REKINDLE_TLS_KEY`.
    pub fn tls_dir(self, directory: impl Into<PathBuf>) -> Self {
        ClientBuilder { tls_dir: Some(directory.into()), ..self }
    }

    pub(super) fn resolve(self) -> Result<Settings, Error> {
        let listed = self.endpoints.or_else(|| variable("ENDPOINTS")).unwrap_or_else(|| DEFAULT_ENDPOINTS.to_owned());
        let addresses = listed.split(',').filter_map(|address| address.trim().rsplit("://").next());
        let addresses: Vec<_> = addresses.filter(|address| !address.is_empty()).map(str::to_owned).collect();
        if addresses.is_empty() || addresses.iter().any(|address| endpoint(address).is_err()) {
            return Err(invalid(format!("`{listed}` are not endpoints; use host:port, separated by commas")));
        }
        let timeout = match (self.timeout, variable("TIMEOUT")) {
            (None, Some(text)) => super::durations::parse(&text)
                .ok_or_else(|| invalid(format!("REKINDLE_TIMEOUT is `{text}`, and not a duration such as `30s`")))?,
            (timeout, _) => timeout.unwrap_or(DEFAULT_TIMEOUT),
        };
        let credential = (self.credential)
            .or_else(|| Some(Credential::TokenFile(variable("TOKEN_FILE")?.into())))
            .or_else(|| Some(Credential::SecretFile(variable("SECRET_FILE")?.into())));
        let metadata = credential.map(Credential::metadata).transpose()?.unwrap_or_default();
        let tls = tls(self.tls_dir.as_deref())?;
        if tls.is_none() && listed.split(',').any(needs_tls) {
            return Err(invalid(format!("`{listed}` needs TLS; set REKINDLE_TLS_DIR, or call `tls_dir`")));
        }
        Ok(Settings { addresses, timeout, metadata, tls })
    }
}

impl Credential {
    fn metadata(self) -> Result<MetadataMap, Error> {
        let (key, prefix, text) = match self {
            Credential::Token(token) => ("authorization", "Bearer ", token),
            Credential::TokenFile(path) => ("authorization", "Bearer ", read(&path)?),
            Credential::SecretFile(path) => ("rekindle-secret", "", read(&path)?),
        };
        let value = format!("{prefix}{}", text.trim()).parse::<AsciiMetadataValue>().ok();
        let mut value = value.filter(|_| text.is_ascii() && !text.trim().is_empty()).ok_or_else(|| {
            invalid("the token or secret is malformed; create a token with `rekindle cluster token create`".to_owned())
        })?;
        value.set_sensitive(true);
        let mut metadata = MetadataMap::new();
        metadata.insert(key, value);
        Ok(metadata)
    }
}

fn needs_tls(address: &str) -> bool {
    let scheme = address.trim().split_once("://").map_or("", |(scheme, _)| scheme);
    TLS_SCHEMES.iter().any(|known| scheme.eq_ignore_ascii_case(known))
}

fn tls(directory: Option<&Path>) -> Result<Option<Tls>, Error> {
    let files = ["ca", "cert", "key"].map(|name| {
        let inside = |directory: &Path| directory.join(format!("{name}.pem"));
        (directory.map(inside))
            .or_else(|| variable(&format!("TLS_{}", name.to_uppercase())).map(PathBuf::from))
            .or_else(|| variable("TLS_DIR").map(|directory| inside(directory.as_ref())))
    });
    match files {
        [None, None, None] => Ok(None),
        [Some(ca), Some(cert), Some(key)] => Tls::new(&read(&ca)?, &read(&cert)?, &read(&key)?)
            .map(Some)
            .map_err(|error| invalid(format!("cannot use {} with its key and CA: {error}", cert.display()))),
        _ => Err(invalid(
            "TLS needs REKINDLE_TLS_DIR, or all of REKINDLE_TLS_CA, REKINDLE_TLS_CERT and REKINDLE_TLS_KEY".to_owned(),
        )),
    }
}

pub(super) fn endpoint(address: &str) -> Result<Endpoint, Error> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).ok();
    endpoint.filter(|it| it.uri().port().is_some()).ok_or_else(|| invalid(format!("`{address}` is not host:port")))
}

fn variable(name: &str) -> Option<String> {
    std::env::var(format!("REKINDLE_{name}")).ok().filter(|value| !value.is_empty())
}

fn read(path: &Path) -> Result<String, Error> {
    std::fs::read_to_string(path).map_err(|error| invalid(format!("cannot read {}: {error}", path.display())))
}

fn invalid(message: String) -> Error {
    Error::new(ErrorKind::Invalid, message)
}

#[cfg(test)]
mod tests {
    use super::ClientBuilder;

    #[test]
    fn https_is_never_unencrypted() {
        let resolve = |endpoints: &str| ClientBuilder::default().endpoints(endpoints).resolve();
        assert!(resolve("http://localhost:1").is_ok());
        assert!(
            resolve("localhost:1, HTTPS://localhost:2").is_err_and(|error| error.to_string().contains("needs TLS"))
        );
    }
}
