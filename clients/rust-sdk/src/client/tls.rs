//! Opens TLS connections to the cluster, for gRPC calls and for a worker's frames.

use std::io;
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::{ClientConfig, RootCertStore, crypto};
use tonic::transport::{Channel, Endpoint, Uri};

use crate::error::Result;

pub(crate) struct Tls {
    grpc: TlsConnector,
    /// Offers no ALPN protocol.
    frames: TlsConnector,
}

impl Tls {
    /// Takes the contents of PEM files: the CA, by default those of the system, and a certificate with its key.
    pub(super) fn new(ca: Option<String>, identity: Option<(String, String)>) -> Result<Self> {
        let mut roots = RootCertStore::empty();
        if let Some(ca) = ca {
            for certificate in CertificateDer::pem_slice_iter(ca.as_bytes()) {
                roots.add(certificate?)?;
            }
        } else {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        if roots.is_empty() {
            return Err("there is no CA certificate; check REKINDLE_TLS_CA".into());
        }
        #[allow(deprecated, reason = "ring lacks post-quantum key exchange, but the alternative is a large C library")]
        let builder = ClientConfig::builder_with_provider(crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let mut config = match identity {
            Some((cert, key)) => {
                let chain = CertificateDer::pem_slice_iter(cert.as_bytes()).collect::<Result<_, _>>()?;
                builder.with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(key.as_bytes())?)?
            }
            None => builder.with_no_client_auth(),
        };
        let frames = Arc::new(config.clone()).into();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Tls { grpc: Arc::new(config).into(), frames })
    }

    pub(super) fn connect(&self, endpoint: &Endpoint) -> Channel {
        let connector = self.grpc.clone();
        endpoint.connect_with_connector_lazy(tower::service_fn(move |uri: Uri| {
            let connector = connector.clone();
            async move {
                let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
                let stream = TcpStream::connect((host, uri.port_u16().unwrap_or_default())).await?;
                stream.set_nodelay(true)?;
                connector.connect(server_name(host)?, stream).await.map(TokioIo::new)
            }
        }))
    }

    /// Encrypts the connection of an attached worker to `host:port`.
    pub(crate) async fn wrap(&self, address: &str, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        self.frames.connect(server_name(host)?, stream).await
    }
}

fn server_name(host: &str) -> io::Result<ServerName<'static>> {
    ServerName::try_from(host.to_owned()).map_err(io::Error::other)
}
