//! Builds the client's and the server's TLS configuration from PEM files, and detects when those files have changed.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rekindle_files::Links;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::{StoresServerSessions, WebPkiClientVerifier};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::secret::SecretError;

/// The size limit of a certificate file, many times its usual size.
const MAX_FILE_BYTES: u64 = 256 << 10;

/// The paths of the PEM files for TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificates of the trusted CAs.
    pub ca: PathBuf,
    /// This process's certificate, with any intermediates.
    pub certificate: PathBuf,
    /// Its private key, readable only by its owner.
    pub key: PathBuf,
}

impl TlsFiles {
    /// `ca.pem`, `cert.pem` and `key.pem`.
    pub fn in_directory(folder: &Path) -> Self {
        let file = |name| folder.join(name);
        TlsFiles { ca: file("ca.pem"), certificate: file("cert.pem"), key: file("key.pem") }
    }
}

/// Why TLS cannot be set up.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("cannot read the certificates in {}: {source}", .path.display())]
    Io {
        /// The file that could not be read.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A file has unexpected content.
    #[error("{} holds no {what} in PEM\nhint: `rekindle tls create DIR` creates a CA and certificates", .path.display())]
    Malformed {
        path: PathBuf,
        /// A description of the expected content.
        what: &'static str,
    },
    /// The key cannot be used.
    #[error(transparent)]
    Key(#[from] SecretError),
    /// The certificates and key do not match.
    #[error("the certificates in {} cannot be used: {reason}", .path.display())]
    Unfit {
        /// The file with this process's certificate.
        path: PathBuf,
        reason: String,
    },
}

/// Inode, size and modification time of each file that was read.
type FileStamps = [Option<(u64, u64, i64, i64)>; 3];

/// The TLS configuration built from the files.
#[derive(Clone)]
pub(super) struct LoadedTls {
    stamp: FileStamps,
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
    pub(super) certificates: Arc<Certificates>,
}

/// The certificates that a process uses.
#[derive(Debug)]
pub struct Certificates {
    /// The certificates of the trusted CAs.
    pub authorities: Vec<CertificateDer<'static>>,
    /// This process's certificate, followed by any intermediates.
    pub chain: Vec<CertificateDer<'static>>,
}

impl LoadedTls {
    /// Whether the files are still those that were read.
    pub(super) fn is_current(&self, files: &TlsFiles) -> bool {
        self.stamp == stamp(files)
    }

    pub(super) fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        // Take the stamp first, so that a change during the read triggers another reload.
        let stamp = stamp(files);
        let (authorities, chain) = (certificates(&files.ca)?, certificates(&files.certificate)?);
        let malformed = || SecretError::Malformed { path: files.key.clone(), expected: "private key in PEM" };
        let key = crate::secret::read_private(&files.key, malformed)?;
        let key = PrivateKeyDer::from_pem_slice(&key).map_err(|_| malformed())?;
        let unfit = |reason: String| TlsError::Unfit { path: files.certificate.clone(), reason };
        let certificates = Arc::new(Certificates { authorities: authorities.clone(), chain: chain.clone() });
        let (client, server) = configure(authorities, chain, key).map_err(unfit)?;
        Ok(LoadedTls { stamp, client: Arc::new(client), server: Arc::new(server), certificates })
    }
}

fn stamp(files: &TlsFiles) -> FileStamps {
    [&files.ca, &files.certificate, &files.key].map(|path| {
        let known = fs::metadata(path).ok()?;
        Some((known.ino(), known.len(), known.mtime(), known.mtime_nsec()))
    })
}

/// The certificates in a PEM file.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let io = |source| TlsError::Io { path: path.to_owned(), source };
    let bytes = rekindle_files::read(path, MAX_FILE_BYTES, Links::Followed).map_err(io)?;
    // Comments between the certificates of a bundle may be in any encoding.
    let text = rekindle_files::decode_text(bytes.clone()).map_or(bytes, String::into_bytes);
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&text).collect();
    found
        .ok()
        .filter(|found| !found.is_empty())
        .ok_or_else(|| TlsError::Malformed { path: path.to_owned(), what: "certificate" })
}

/// Builds both client and server configurations, since every server also makes calls.
fn configure(
    authorities: Vec<CertificateDer<'static>>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<(ClientConfig, ServerConfig), String> {
    #[allow(deprecated, reason = "ring lacks post-quantum key exchange, but the alternative is a large C library")]
    let provider = Arc::new(ring::default_provider());
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority).map_err(|error| error.to_string())?;
    }
    let roots = Arc::new(roots);
    let client = ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&[&TLS13]);
    let client = client.map_err(|error| error.to_string())?.with_root_certificates(Arc::clone(&roots));
    let client = client.with_client_auth_cert(chain.clone(), key.clone_key());
    let mut client = client.map_err(|error| error.to_string())?;
    let known =
        WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider)).allow_unauthenticated().build();
    let known = known.map_err(|error| error.to_string())?;
    let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]);
    let server = server.map_err(|error| error.to_string())?.with_client_cert_verifier(known);
    let mut server = server.with_single_cert(chain, key).map_err(|error| error.to_string())?;
    client.alpn_protocols = vec![b"h2".to_vec()];
    server.alpn_protocols.clone_from(&client.alpn_protocols);
    // Session resumption would skip certificate verification.
    client.resumption = Resumption::disabled();
    server.session_storage = Arc::new(NoopSessionStore);
    // The ticket only tells the client that it was accepted; it cannot resume a session.
    server.send_tls13_tickets = 1;
    Ok((client, server))
}

/// Lets the server issue session tickets, but stores no sessions.
#[derive(Debug)]
struct NoopSessionStore;

impl StoresServerSessions for NoopSessionStore {
    fn put(&self, _: Vec<u8>, _: Vec<u8>) -> bool {
        true
    }

    fn get(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }

    fn take(&self, _: &[u8]) -> Option<Vec<u8>> {
        None
    }

    fn can_cache(&self) -> bool {
        true
    }
}
