//! Implements authentication with the cluster secret of nodes and agents: generates and reads the secret, attaches it or a client token to
//! outgoing calls, and checks the credential of incoming ones.
//!
//! Invariants
//! * every call between nodes, and between nodes and agents, carries the secret; a client sends the secret or a token;
//! * both are compared in constant time, and never appear in a log, an error or `Debug` output.

mod file;
mod keyring;
mod token;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use rand::Rng;
use subtle::ConstantTimeEq;
use tonic::codegen::http::{HeaderMap, HeaderValue};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::{Request, Status};

pub use self::file::read as read_private;
use self::keyring::{Keyring, MAX_SECRETS};
pub use self::keyring::{read_all, replace_all};
pub use self::token::Token;
use crate::log_throttle::LogThrottle;
use crate::owner::{OTHER_USER, OWNER_ONLY};
use crate::relaying::{origin, set_origin};

const SECRET_BYTES: usize = 32;
/// The length of the text form: two hex digits per byte.
const SECRET_HEX_DIGITS: usize = 2 * SECRET_BYTES;
pub(crate) const SECRET_HEADER: &str = "rekindle-secret";
pub(crate) const TOKEN_HEADER: &str = "authorization";
/// Marks a call that came over TLS without a client certificate. It only removes rights, so a relay forwards it like any header.
const UNCERTIFIED_HEADER: &str = "rekindle-uncertified";
/// The problem of such a call, unless it has a worker token.
pub const NO_CERTIFICATE: &str = "no client certificate, and no worker token";
/// Marks a call of another user to a server that admits only its owner.
const FOREIGN_HEADER: &str = "rekindle-foreign";
/// The prefix of a token in a header.
const BEARER: &[u8] = b"Bearer ";

/// The environment variables that locate secrets. Workers inherit none of them.
pub mod variables {
    /// The file with the cluster secret.
    pub const SECRET_FILE: &str = "REKINDLE_SECRET_FILE";
    /// The file with a client token.
    pub const TOKEN_FILE: &str = "REKINDLE_TOKEN_FILE";
    /// The directory with the certificates.
    pub const TLS_DIR: &str = "REKINDLE_TLS_DIR";
    /// The file with the CA certificates.
    pub const TLS_CA: &str = "REKINDLE_TLS_CA";
    /// The file with this process's certificate.
    pub const TLS_CERT: &str = "REKINDLE_TLS_CERT";
    /// The file with that certificate's private key.
    pub const TLS_KEY: &str = "REKINDLE_TLS_KEY";
    /// The file with the root keys of encryption at rest.
    pub const KEY_FILE: &str = "REKINDLE_KEY_FILE";
    /// The command that prints those keys.
    pub const KEY_COMMAND: &str = "REKINDLE_KEY_COMMAND";
    /// All of these variables.
    pub const ALL: [&str; 8] = [SECRET_FILE, TOKEN_FILE, TLS_DIR, TLS_CA, TLS_CERT, TLS_KEY, KEY_FILE, KEY_COMMAND];
}

/// A secret. If it was read from a file, it represents all the secrets that the file currently has. Cheap to clone.
#[derive(Clone)]
pub struct ClusterSecret(Arc<[u8; SECRET_HEX_DIGITS]>, Option<Arc<Keyring>>);

impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(not shown)")
    }
}

/// Why a secret cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    /// Other users can read or write the file.
    #[error("{} is readable by other users (mode {mode:03o})\nhint: chmod 600 {}", .path.display(), .path.display())]
    Exposed {
        path: PathBuf,
        /// Its permissions.
        mode: u32,
    },
    /// The file has unexpected content.
    #[error("{} holds no {expected}", .path.display())]
    Malformed {
        path: PathBuf,
        /// A description of the expected content, and of how to create it.
        expected: &'static str,
    },
    /// The file already exists, and is never overwritten.
    #[error("{} already exists; it was not changed", .path.display())]
    Exists {
        /// The existing file.
        path: PathBuf,
    },
    /// The file cannot be used.
    #[error("cannot use the secret or key in {}: {source}", .path.display())]
    Io {
        /// The file that could not be accessed.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

impl ClusterSecret {
    /// Generates a random secret.
    pub fn generate() -> Self {
        let mut bytes = [0; SECRET_BYTES];
        rand::rng().fill_bytes(&mut bytes);
        let mut text = [0; SECRET_HEX_DIGITS];
        for (digits, byte) in text.as_chunks_mut().0.iter_mut().zip(bytes) {
            *digits = [digit(byte >> 4), digit(byte & 0xf)];
        }
        ClusterSecret(Arc::new(text), None)
    }

    /// The secret in a file that only its owner can read.
    pub fn read(path: &Path) -> Result<Self, SecretError> {
        let keyring = Keyring::read(path)?;
        let oldest = Arc::clone(&keyring.secrets()[0].0);
        Ok(ClusterSecret(oldest, Some(Arc::new(keyring))))
    }

    /// Reloads the file that a secret was read from, for as long as this is polled. All its clones see the change.
    pub async fn follow_file(secret: Option<Self>) {
        if let Some(ClusterSecret(_, Some(keyring))) = secret {
            keyring.follow().await;
        }
    }

    /// The secrets to send and to accept.
    fn current(&self) -> Arc<[ClusterSecret]> {
        self.1.as_ref().map_or_else(|| Arc::from([self.clone()]), |keyring| keyring.secrets())
    }

    /// Writes it to a new file that only its owner can read.
    pub fn write(&self, path: &Path) -> Result<(), SecretError> {
        file::write(path, self.digits())
    }

    fn is(&self, presented: &[u8]) -> bool {
        same(self.0.as_slice(), presented)
    }

    /// The hex digits, for storing the secret elsewhere.
    pub fn digits(&self) -> &[u8] {
        self.0.as_slice()
    }
}

fn digits(text: &[u8]) -> Option<ClusterSecret> {
    let text: [u8; SECRET_HEX_DIGITS] = text.try_into().ok()?;
    text.iter().all(u8::is_ascii_hexdigit).then(|| ClusterSecret(Arc::new(text), None))
}

/// Compares two secrets in constant time.
pub fn same(one: &[u8], other: &[u8]) -> bool {
    one.ct_eq(other).into()
}

fn digit(value: u8) -> u8 {
    b"0123456789abcdef"[usize::from(value)]
}

/// Rejects listening on a non-loopback address without a secret, unless `insecure` is set.
pub fn check_exposure(address: SocketAddr, secret: Option<&ClusterSecret>, insecure: bool) -> Result<(), String> {
    if address.ip().is_loopback() || secret.is_some() || insecure {
        return Ok(());
    }
    Err(format!(
        "{address} can be reached from other machines, and anyone who reaches it could control this cluster\n\
         hint: give every node and agent the same --secret-file (`rekindle cluster secret FILE` creates one), or \
         listen on a loopback address; --insecure accepts the risk"
    ))
}

/// Attaches the secret or a token to every call.
#[derive(Clone, Debug, Default)]
pub struct Credential {
    token: Option<MetadataValue<Ascii>>,
    /// The address of the client on whose behalf the calls are made.
    from: Option<SocketAddr>,
    /// Looked up for each call, since it may be rotated.
    secret: Option<ClusterSecret>,
}

impl Credential {
    /// Without a secret, calls carry no credential.
    pub fn new(secret: Option<&ClusterSecret>) -> Self {
        Credential { secret: secret.cloned(), ..Credential::default() }
    }

    /// A credential that presents a token.
    pub fn bearer(token: &Token) -> Self {
        Credential { token: sensitive(&[BEARER, &token.text()].concat()), ..Credential::default() }
    }

    /// The credential in an HTTP authorization header; `None` unless it is a well-formed bearer token.
    pub fn presented(value: &[u8]) -> Option<Self> {
        Token::parse(value.strip_prefix(BEARER)?).map(|token| Credential::bearer(&token))
    }

    /// Marks the calls as made on behalf of the client at `from`.
    #[must_use]
    pub fn on_behalf_of(self, from: SocketAddr) -> Self {
        Credential { from: Some(from), ..self }
    }

    /// Attaches the credential to one call.
    pub fn sign<T>(&self, request: &mut Request<T>) {
        let metadata = request.metadata_mut();
        if let Some(token) = &self.token {
            metadata.insert(TOKEN_HEADER, token.clone());
        }
        if let Some(secret) = &self.secret {
            metadata.remove(SECRET_HEADER);
            for value in secret.current().iter().filter_map(|secret| sensitive(secret.digits())) {
                metadata.append(SECRET_HEADER, value);
            }
        }
        if let Some(from) = self.from {
            set_origin(request, from);
        }
    }
}

/// Builds a sensitive header value. Hex digits and valid token names always fit one.
fn sensitive(text: &[u8]) -> Option<MetadataValue<Ascii>> {
    let mut value = MetadataValue::try_from(text).ok()?;
    value.set_sensitive(true);
    Some(value)
}

impl Interceptor for Credential {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        self.sign(&mut request);
        Ok(request)
    }
}

pub(crate) fn mark_uncertified(headers: &mut HeaderMap) {
    headers.insert(UNCERTIFIED_HEADER, HeaderValue::from_static("1"));
}

pub(crate) fn mark_foreign(headers: &mut HeaderMap) {
    headers.insert(FOREIGN_HEADER, HeaderValue::from_static("1"));
}

/// Whether a call came over TLS without a client certificate.
pub fn is_uncertified(headers: &HeaderMap) -> bool {
    headers.contains_key(UNCERTIFIED_HEADER)
}

/// The credential that a call presents.
#[derive(Clone, Debug)]
pub enum CallCredential {
    /// The cluster has no secret, so no credential is required.
    NotRequired,
    /// The secret of the cluster.
    Secret,
    /// A well-formed token that is not verified yet.
    Token(Token),
    /// A missing or invalid credential, with a description of the problem.
    Invalid(&'static str),
}

/// Admits only calls that carry the secret. Clones share the log throttle.
#[derive(Clone, Debug)]
pub struct Guard {
    secret: Option<ClusterSecret>,
    log_throttle: LogThrottle,
}

impl Guard {
    /// Without a secret, every call passes that the listener has not marked as another user's.
    pub fn new(secret: Option<ClusterSecret>) -> Self {
        Guard { secret, log_throttle: LogThrottle::default() }
    }

    /// The credential that a call presents.
    pub fn inspect<T>(&self, request: &Request<T>) -> CallCredential {
        self.inspect_headers(request.metadata().as_ref())
    }

    /// The credential that a call with these headers presents.
    pub fn inspect_headers(&self, headers: &HeaderMap) -> CallCredential {
        if headers.contains_key(FOREIGN_HEADER) {
            return CallCredential::Invalid(OTHER_USER);
        }
        if is_uncertified(headers) {
            let token = headers.get(TOKEN_HEADER).and_then(|it| Token::parse(it.as_bytes().strip_prefix(BEARER)?));
            return token.map_or(CallCredential::Invalid(NO_CERTIFICATE), CallCredential::Token);
        }
        let Some(secret) = &self.secret else { return CallCredential::NotRequired };
        if headers.contains_key(SECRET_HEADER) {
            let (accepted, mut presented) = (secret.current(), headers.get_all(SECRET_HEADER).iter().take(MAX_SECRETS));
            let known = presented.any(|presented| accepted.iter().any(|secret| secret.is(presented.as_bytes())));
            return if known {
                CallCredential::Secret
            } else {
                CallCredential::Invalid("the secret of another cluster")
            };
        }
        match headers.get(TOKEN_HEADER) {
            Some(shown) => shown
                .as_bytes()
                .strip_prefix(BEARER)
                .and_then(Token::parse)
                .map_or_else(|| CallCredential::Invalid("a malformed token"), CallCredential::Token),
            None => CallCredential::Invalid("no secret"),
        }
    }

    /// Whether a call with these headers carries the secret, or none is required.
    pub fn is_authenticated(&self, headers: &HeaderMap) -> bool {
        matches!(self.inspect_headers(headers), CallCredential::NotRequired | CallCredential::Secret)
    }

    /// Whether a call carries the secret.
    pub fn check<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let problem = match self.inspect(request) {
            CallCredential::NotRequired | CallCredential::Secret => return Ok(()),
            CallCredential::Token(_) => "a client token",
            CallCredential::Invalid(shown) => shown,
        };
        self.log_rejection(&origin(request), problem);
        if problem == OTHER_USER {
            return Err(Status::unauthenticated(OWNER_ONLY));
        }
        Err(Status::unauthenticated(format!(
            "the call carries {problem}, but this cluster requires its secret: start every node and agent of the \
             cluster with the same --secret-file"
        )))
    }

    /// Logs that a call was rejected, subject to the throttle.
    pub fn log_rejection(&self, from: &str, problem: &'static str) {
        if self.log_throttle.is_due(problem) {
            tracing::warn!(from, "rejected a call: it carries {problem}");
        }
    }
}

impl Interceptor for Guard {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        self.check(&request)?;
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    fn carried(guard: &Guard, secret: Option<&ClusterSecret>) -> Result<(), Status> {
        guard.check(&Credential::new(secret).call(Request::new(()))?)
    }

    #[test]
    fn only_the_secret_itself_passes() {
        let (own, other) = (ClusterSecret::generate(), ClusterSecret::generate());
        let guard = Guard::new(Some(own.clone()));
        carried(&guard, Some(&own)).expect("the secret");
        let error = carried(&guard, Some(&other)).expect_err("another");
        assert_eq!(error.code(), tonic::Code::Unauthenticated);
        assert!(error.message().contains("the secret of another cluster"), "{error}");
        assert!(carried(&guard, None).expect_err("none").message().contains("no secret"));
        carried(&Guard::new(None), Some(&own)).expect("nobody asks for it");
    }

    #[test]
    fn a_secret_is_never_displayed() {
        let secret = ClusterSecret::generate();
        let text = String::from_utf8(secret.0.to_vec()).expect("digits");
        let credential = Credential::new(Some(&secret));
        let request = credential.clone().call(Request::new(())).expect("a request");
        let error = carried(&Guard::new(Some(secret.clone())), None).expect_err("refused");
        let shown = format!("{secret:?} {credential:?} {:?} {error:?} {error}", request.metadata());
        assert!(!shown.contains(&text), "{shown}");
    }

    #[test]
    fn a_file_that_others_can_read_is_refused() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("secret");
        let secret = ClusterSecret::generate();
        secret.write(&path).expect("written");
        assert_eq!(fs::metadata(&path).expect("a file").permissions().mode() & 0o777, 0o600);
        assert!(ClusterSecret::read(&path).expect("read back").is(secret.0.as_slice()));
        assert!(matches!(secret.write(&path), Err(SecretError::Exists { .. })));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).expect("changed");
        let error = ClusterSecret::read(&path).expect_err("its group can read it").to_string();
        assert!(error.contains("mode 640") && error.contains("chmod 600"), "{error}");
    }

    #[test]
    fn a_malformed_secret_file_is_refused_by_name() {
        let folder = tempfile::tempdir().expect("a folder");
        for (name, content) in [("empty", ""), ("short", "abcd\n"), ("words", &"z".repeat(SECRET_HEX_DIGITS))] {
            let path = folder.path().join(name);
            fs::write(&path, content).expect("written");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("changed");
            let error = ClusterSecret::read(&path).expect_err(name);
            assert!(matches!(error, SecretError::Malformed { .. }), "{error}");
        }
        for device in ["/dev/zero", "/"] {
            let error = ClusterSecret::read(Path::new(device)).expect_err(device);
            assert!(matches!(error, SecretError::Malformed { .. }), "{error}");
        }
    }

    #[test]
    fn other_machines_need_the_secret() {
        let secret = ClusterSecret::generate();
        let (here, anywhere) = ("127.0.0.1:1", "0.0.0.0:1");
        let check = |address: &str, secret, insecure| check_exposure(address.parse().expect("one"), secret, insecure);
        check(here, None, false).expect("loopback");
        check("[::1]:1", None, false).expect("loopback");
        check(anywhere, Some(&secret), false).expect("with the secret");
        check(anywhere, None, true).expect("asked for");
        assert!(check(anywhere, None, false).expect_err("exposed").contains("--secret-file"));
        check("[::]:1", None, false).expect_err("exposed");
    }
}
