//! Defines `ClientBuilder`, which settles a client's endpoints, credentials and timeout.

use std::fmt;
use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use serde::Deserialize;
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
    tls_ca: Option<PathBuf>,
}

/// Omits the credential.
impl fmt::Debug for ClientBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientBuilder")
            .field("endpoints", &self.endpoints)
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

#[derive(Clone)]
enum Credential {
    Token(String),
    TokenFile(PathBuf),
    SecretFile(PathBuf),
}

pub(crate) struct Settings {
    /// Never empty.
    pub(crate) addresses: Vec<String>,
    pub(crate) timeout: Duration,
    pub(crate) metadata: MetadataMap,
    pub(crate) tls: Option<Tls>,
}

impl ClientBuilder {
    /// The `host:port` of some nodes, separated by commas. Default: `REKINDLE_ENDPOINTS`, or this directory's running embedded
    /// cluster, or the ports of `rekindle dev`.
    pub fn endpoints(self, endpoints: &str) -> Self {
        ClientBuilder { endpoints: Some(endpoints.to_owned()), ..self }
    }

    /// How long a call retries while no leader answers. Default: `REKINDLE_TIMEOUT`, or 30 s.
    pub fn timeout(self, timeout: Duration) -> Self {
        ClientBuilder { timeout: Some(timeout), ..self }
    }

    /// Authenticates with a token. Default: `REKINDLE_TOKEN`.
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

    /// Uses TLS with this CA, which is all that a worker token needs. Default: `REKINDLE_TLS_CA`, or for `https://` endpoints the
    /// system's CAs.
    pub fn tls_ca(self, path: impl Into<PathBuf>) -> Self {
        ClientBuilder { tls_ca: Some(path.into()), ..self }
    }

    pub(crate) fn embedded(self, address: EmbeddedAddress) -> Self {
        self.endpoints(&address.endpoints.join(",")).secret_file(address.secret_file)
    }

    pub(crate) fn names_cluster(&self) -> bool {
        self.endpoints.is_some() || variable("ENDPOINTS").is_some()
    }

    pub(crate) fn has_credentials(&self) -> bool {
        self.credential().is_some() || self.tls_files().iter().any(Option::is_some)
    }

    fn credential(&self) -> Option<Credential> {
        (self.credential.clone())
            .or_else(|| Some(Credential::TokenFile(variable("TOKEN_FILE")?.into())))
            .or_else(|| Some(Credential::SecretFile(variable("SECRET_FILE")?.into())))
            .or_else(|| variable("TOKEN").map(Credential::Token))
    }

    /// The CA, the certificate and the key.
    fn tls_files(&self) -> [Option<PathBuf>; 3] {
        let [ca, cert, key] = ["ca", "cert", "key"].map(|name| {
            // With a worker token, a directory needs only `ca.pem`.
            let inside = |directory: &Path| {
                Some(directory.join(format!("{name}.pem"))).filter(|file| name == "ca" || file.exists())
            };
            match (&self.tls_dir, variable(&format!("TLS_{}", name.to_uppercase()))) {
                (Some(directory), _) => inside(directory),
                (None, Some(file)) => Some(file.into()),
                (None, None) => inside(variable("TLS_DIR")?.as_ref()),
            }
        });
        [self.tls_ca.clone().or(ca), cert, key]
    }

    pub(super) fn resolve(mut self) -> Result<Settings, Error> {
        if !self.names_cluster()
            && !self.has_credentials()
            && let Some(address) = EmbeddedAddress::find()
        {
            self = self.embedded(address);
        }
        let credential = self.credential();
        let tls_files = self.tls_files();
        let listed = self.endpoints.or_else(|| variable("ENDPOINTS")).unwrap_or_else(|| DEFAULT_ENDPOINTS.to_owned());
        let addresses = listed.split(',').filter_map(|address| address.trim().rsplit("://").next());
        let addresses: Vec<_> = addresses.filter(|address| !address.is_empty()).map(str::to_owned).collect();
        if addresses.is_empty() || addresses.iter().any(|address| endpoint(address).is_err()) {
            return Err(invalid(format!("`{listed}` are not endpoints; use host:port, separated by commas")));
        }
        let timeout = match (self.timeout, variable("TIMEOUT")) {
            (None, Some(text)) => super::durations::parse(&text)
                .ok()
                .ok_or_else(|| invalid(format!("REKINDLE_TIMEOUT is `{text}`, and not a duration such as `30s`")))?,
            (timeout, _) => timeout.unwrap_or(DEFAULT_TIMEOUT),
        };
        let metadata = credential.map(Credential::metadata).transpose()?.unwrap_or_default();
        // One such endpoint decides for all, because nodes name the leader and the agents without a scheme.
        let tls = tls(tls_files, listed.split(',').any(needs_tls))?;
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
        let malformed = || {
            invalid("the token or secret is malformed; create a token with `rekindle cluster token create`".to_owned())
        };
        if !text.is_ascii() || text.trim().is_empty() {
            return Err(malformed());
        }
        let mut metadata = MetadataMap::new();
        // During a rotation the secret's file has two lines, and the cluster accepts either.
        for line in text.trim().lines() {
            let mut value: AsciiMetadataValue = format!("{prefix}{}", line.trim()).parse().map_err(|_| malformed())?;
            value.set_sensitive(true);
            metadata.append(key, value);
        }
        Ok(metadata)
    }
}

fn needs_tls(address: &str) -> bool {
    let scheme = address.trim().split_once("://").map_or("", |(scheme, _)| scheme);
    TLS_SCHEMES.iter().any(|known| scheme.eq_ignore_ascii_case(known))
}

fn tls(files: [Option<PathBuf>; 3], is_required: bool) -> Result<Option<Tls>, Error> {
    let names: Vec<_> = files.iter().flatten().map(|file| file.display().to_string()).collect();
    let [ca, cert, key] = files.map(|file| file.as_deref().map(read).transpose());
    let (ca, cert, key) = (ca?, cert?, key?);
    if names.is_empty() && !is_required {
        return Ok(None);
    }
    if cert.is_some() != key.is_some() || (ca.is_none() && !is_required) {
        let all = "TLS needs REKINDLE_TLS_DIR, or all of REKINDLE_TLS_CA, REKINDLE_TLS_CERT and REKINDLE_TLS_KEY";
        return Err(invalid(format!("{all}; a worker token needs only REKINDLE_TLS_CA")));
    }
    let source = if names.is_empty() { "the system's certificates".to_owned() } else { names.join(", ") };
    Tls::new(ca, cert.zip(key)).map(Some).map_err(|error| invalid(format!("cannot use {source} for TLS: {error}")))
}

/// Where an embedded cluster listens.
#[derive(Deserialize)]
pub(crate) struct EmbeddedAddress {
    endpoints: Vec<String>,
    secret_file: PathBuf,
}

/// The directory of the embedded cluster that this process has joined.
static JOINED: OnceLock<String> = OnceLock::new();

impl EmbeddedAddress {
    pub(crate) fn remember(directory: &str) {
        JOINED.get_or_init(|| directory.to_owned());
    }

    /// That of this process's or this directory's cluster, while its server holds the lock.
    fn find() -> Option<Self> {
        let root = variable("DIR").or_else(|| JOINED.get().cloned());
        let directory = Path::new(root.as_deref().unwrap_or(".rekindle")).join("cluster");
        let Err(TryLockError::WouldBlock) = File::open(directory.join("running")).ok()?.try_lock_shared() else {
            return None;
        };
        serde_json::from_slice(&std::fs::read(directory.join("address.json")).ok()?).ok()
    }
}

pub(super) fn endpoint(address: &str) -> Result<Endpoint, Error> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).ok();
    endpoint.filter(|it| it.uri().port().is_some()).ok_or_else(|| invalid(format!("`{address}` is not host:port")))
}

pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(format!("REKINDLE_{name}")).ok().filter(|value| !value.is_empty())
}

fn read(path: &Path) -> Result<String, Error> {
    crate::text::read(path).map_err(|error| invalid(format!("cannot read {}: {error}", path.display())))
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
        assert!(resolve("http://localhost:1").is_ok_and(|settings| settings.tls.is_none()));
        match resolve("localhost:1, HTTPS://localhost:2") {
            Ok(settings) => assert!(settings.tls.is_some()),
            Err(error) => assert!(error.to_string().contains("no CA certificate"), "{error}"),
        }
    }
}
