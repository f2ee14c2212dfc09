//! Applies the security flags: loads credentials and TLS files, turns on disk encryption, and refuses to listen on the network unprotected.

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;

use anyhow::{Context, Result};
use rekindle_console::exit;
use rekindle_files::Links;
use rekindle_net::encryption::{self, KeySource};
use rekindle_net::owner;
use rekindle_net::secret::{ClusterSecret, Credential, SecretError, Token, check_exposure, variables};
use rekindle_net::server::descriptors;
use rekindle_net::server::incoming::ConnectionLimits;
use rekindle_net::transport::{Dialer, TlsFiles, Transport};
use rekindle_rpc::Client;
use rekindle_web::Access;

use crate::args::{Global, TlsFlags, Trust};

const HTTPS: &str = "https://";
/// Where distributions keep the public CAs.
const SYSTEM_ROOTS: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];
const MAX_TOKEN_BYTES: u64 = 4 << 10;

impl Global {
    /// The transport and credential for a client. A token takes precedence over the secret, since it may grant less.
    pub(crate) fn dialer(&self) -> Result<Dialer> {
        if let Some(endpoint) = self.endpoints.iter().find(|endpoint| endpoint.contains(HTTPS)) {
            return Err(exit::usage(format!(
                "`{endpoint}` needs TLS, but no certificate is configured\nhint: pass --tls-dir, or set REKINDLE_TLS_DIR"
            )));
        }
        let credential = match &self.token_file {
            Some(file) => Credential::bearer(&Token::read(file)?),
            None => Credential::new(self.secret()?.as_ref()),
        };
        Ok(Dialer { transport: self.tls.transport()?, credential })
    }

    /// A client that connects with whatever suffices for the SDKs' workers, such as a token and no certificate.
    pub(crate) fn worker_client(&self) -> Result<Client> {
        let credential = match self.worker_token()? {
            Some(token) => Credential::bearer(&token),
            None => Credential::new(self.secret()?.as_ref()),
        };
        let transport = match self.tls.lone_ca() {
            Some(ca) => Transport::uncertified(&ca)?,
            None if self.endpoints.iter().any(|endpoint| endpoint.contains(HTTPS)) => {
                Transport::uncertified(&system_roots()?)?
            }
            None => self.tls.transport()?,
        };
        let endpoints = self.endpoints.iter().map(|endpoint| endpoint.replacen(HTTPS, "", 1));
        Ok(Client::connect(endpoints)?.with_timeout(self.timeout).with_dialer(Dialer { transport, credential }))
    }

    /// As in the SDKs, the file may be a mounted secret that its group or others can read.
    fn worker_token(&self) -> Result<Option<Token>> {
        let (source, text) = match (&self.token_file, std::env::var("REKINDLE_TOKEN")) {
            (Some(file), _) => {
                let name = file.display().to_string();
                let text = rekindle_files::read(file, MAX_TOKEN_BYTES, Links::Followed)
                    .with_context(|| format!("cannot read {name}"))?;
                (name, text)
            }
            (None, Ok(text)) if self.secret_file.is_none() && !text.is_empty() => {
                ("REKINDLE_TOKEN".to_owned(), text.into_bytes())
            }
            (None, _) => return Ok(None),
        };
        Token::parse(text.trim_ascii()).map(Some).with_context(|| format!("{source} does not hold a token"))
    }

    /// Reduces `https://host:port` to `host:port` if TLS is configured. Otherwise the scheme stays: an SDK then uses the
    /// system's roots, and this process refuses to connect.
    pub(crate) fn resolve_https(&mut self) {
        if self.tls.tls_dir.is_some() || self.tls.tls_ca.is_some() {
            self.endpoints = self.endpoints.iter().map(|endpoint| endpoint.replacen(HTTPS, "", 1)).collect();
        }
    }

    /// Turns encryption at rest on, if a key is named.
    pub(crate) fn configure_encryption(&self) -> Result<()> {
        match (&self.key_file, &self.key_command) {
            (Some(_), Some(_)) => return Err(exit::usage("--key-file and --key-command exclude each other")),
            (Some(file), None) => encryption::configure(KeySource::File(std::path::absolute(file)?)),
            (None, Some(command)) => encryption::configure(KeySource::Command(command.clone())),
            (None, None) => {}
        }
        Ok(())
    }

    /// Passes the endpoints and credentials to an SDK.
    pub(crate) fn export(&self, command: &mut std::process::Command) {
        let files = [
            (variables::TOKEN_FILE, &self.token_file),
            (variables::SECRET_FILE, &self.secret_file),
            (variables::TLS_DIR, &self.tls.tls_dir),
            (variables::TLS_CA, &self.tls.tls_ca),
            (variables::TLS_CERT, &self.tls.tls_cert),
            (variables::TLS_KEY, &self.tls.tls_key),
        ];
        command.envs(files.iter().filter_map(|(name, file)| Some((name, file.as_ref()?))));
        command.envs(encryption::variable());
        command.env("REKINDLE_ENDPOINTS", self.endpoints.join(","));
        command.env("REKINDLE_TIMEOUT", format!("{}ms", self.timeout.as_millis()));
    }

    fn secret(&self) -> Result<Option<ClusterSecret>, SecretError> {
        self.secret_file.as_deref().map(ClusterSecret::read).transpose()
    }
}

fn system_roots() -> Result<PathBuf> {
    let named = std::env::var_os("SSL_CERT_FILE").map(PathBuf::from);
    let found = named.or_else(|| SYSTEM_ROOTS.into_iter().map(PathBuf::from).find(|file| file.exists()));
    found.context("the endpoints need TLS, but this system has no CA certificates\nhint: set REKINDLE_TLS_CA")
}

impl TlsFlags {
    /// The CA's file, if there is neither a certificate nor a key.
    fn lone_ca(&self) -> Option<PathBuf> {
        let files = self.tls_dir.as_deref().map(TlsFiles::in_directory);
        let has_identity = self.tls_cert.is_some()
            || self.tls_key.is_some()
            || files.as_ref().is_some_and(|files| files.certificate.exists() || files.key.exists());
        self.tls_ca.clone().or(files.map(|files| files.ca)).filter(|_| !has_identity)
    }

    /// The transport for these flags; plain TCP if none is set.
    pub(crate) fn transport(&self) -> Result<Transport> {
        let TlsFlags { tls_dir, tls_ca, tls_cert, tls_key } = self;
        let named = match (tls_dir, tls_ca, tls_cert, tls_key) {
            (None, None, None, None) => return Ok(Transport::default()),
            (None, Some(ca), Some(certificate), Some(key)) => {
                TlsFiles { ca: ca.clone(), certificate: certificate.clone(), key: key.clone() }
            }
            (None, ..) => {
                return Err(exit::usage(
                    "--tls-ca, --tls-cert and --tls-key must be given together, or with --tls-dir",
                ));
            }
            (Some(folder), ..) => {
                let TlsFiles { ca, certificate, key } = TlsFiles::in_directory(folder);
                let or = |flag: &Option<PathBuf>, file| flag.clone().unwrap_or(file);
                TlsFiles { ca: or(tls_ca, ca), certificate: or(tls_cert, certificate), key: or(tls_key, key) }
            }
        };
        Ok(Transport::tls(named)?)
    }
}

impl Trust {
    /// The secret and transport for a server at `address`. Fails if other machines can reach it and either is missing,
    /// unless `--insecure` is set.
    pub(crate) fn settle(&self, global: &Global, address: SocketAddr) -> Result<(Option<ClusterSecret>, Transport)> {
        let (secret, transport) = (global.secret()?, global.tls.transport()?);
        if !address.ip().is_loopback() && !transport.is_tls() {
            if !self.insecure {
                return Err(exit::usage(format!(
                    "{address} can be reached from other machines, and without TLS anyone who can read that network \
                     could control this cluster\n\
                     hint: pass --secret-file and --tls-dir (`rekindle tls create DIR --host HOSTS` creates both); \
                     on a trusted network, --insecure runs without TLS, and still requires the secret if one is \
                     given"
                )));
            }
            tracing::warn!(
                %address,
                "connections are not encrypted: anyone who can read the traffic can steal its credentials; \
                 --tls-dir encrypts them"
            );
        }
        check_exposure(address, secret.as_ref(), self.insecure).map_err(exit::usage)?;
        Ok((secret, transport))
    }

    /// The limits of a server at `address`. With TLS, its certificates decide who connects.
    pub(crate) fn connections(
        &self,
        address: SocketAddr,
        secret: Option<&ClusterSecret>,
        transport: &Transport,
    ) -> ConnectionLimits {
        let is_open = secret.is_none() && !transport.is_tls();
        let is_owner_only = is_open && !self.insecure && owner::is_enforceable(address);
        ConnectionLimits { is_owner_only, ..descriptors::connections() }
    }

    /// Who may use the web UI at `address`.
    pub(crate) fn access(&self, address: SocketAddr, secret: Option<&ClusterSecret>) -> Access {
        if self.insecure {
            Access::Cluster { guarded: secret.is_some() }
        } else {
            Access::of(address, secret.is_some())
        }
    }

    /// Binds the listener for the web UI of a cluster with this secret.
    pub(crate) fn page(&self, address: SocketAddr, secret: Option<&ClusterSecret>) -> Result<TcpListener> {
        check_exposure(address, secret, self.insecure).map_err(exit::usage)?;
        if !address.ip().is_loopback() {
            tracing::warn!(
                %address,
                "connections to the web UI are not encrypted: anyone who can read the traffic can steal its tokens; \
                 put a TLS proxy in front of it"
            );
        }
        rekindle_web::listen(address)
    }
}
