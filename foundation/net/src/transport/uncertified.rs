//! Outgoing TLS connections without a client certificate, on which a cluster serves only worker tokens.

use std::io;
use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use super::{ByteStream, Network, TlsError, certificates, errors, handshake};

pub(super) struct Uncertified(Arc<ClientConfig>);

impl Uncertified {
    pub(super) fn trusting(ca: &Path) -> Result<Self, TlsError> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(ca)?);
        #[allow(deprecated, reason = "ring lacks post-quantum key exchange, but the alternative is a large C library")]
        let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| TlsError::Unfit { path: ca.to_owned(), reason: error.to_string() })?;
        let mut config = builder.with_root_certificates(roots).with_no_client_auth();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Uncertified(Arc::new(config)))
    }
}

impl Network for Uncertified {
    fn connect(&self, endpoint: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        let (config, uri) = (Arc::clone(&self.0), endpoint.parse::<super::Uri>());
        Box::pin(async move {
            match handshake(config, &uri.map_err(io::Error::other)?).await {
                Ok(stream) => Ok(Box::new(stream) as Box<dyn ByteStream>),
                Err(error) => Err(errors::why(&error).map_or(error, errors::refusal)),
            }
        })
    }
}
