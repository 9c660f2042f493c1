//! A TLS client for probes, which find out what the drivers do not report: why a connection failed.

use std::fmt::Display;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

use super::config::ConsensusTls;
use crate::engine::redis::tls::{choose_provider, read};
use crate::error::UrlError;

impl ConsensusTls {
    /// Reads the files. The connector trusts only the authorities in `tls-ca`.
    pub(crate) fn connector(&self) -> Result<TlsConnector, UrlError> {
        choose_provider();
        let mut roots = RootCertStore::empty();
        if let Some(ca) = &self.ca {
            roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&read(ca)?).flatten());
        }
        let builder = ClientConfig::builder().with_root_certificates(roots);
        let config = match &self.identity {
            Some((certificate, key)) => {
                let chain = CertificateDer::pem_slice_iter(&read(certificate)?).flatten().collect();
                // The parser's message may quote the key.
                let key = PrivateKeyDer::from_pem_slice(&read(key)?).map_err(|_| unusable("no private key"))?;
                builder.with_client_auth_cert(chain, key).map_err(unusable)?
            }
            None => builder.with_no_client_auth(),
        };
        Ok(Arc::new(config).into())
    }
}

pub(crate) fn unusable(error: impl Display) -> UrlError {
    UrlError::Certificate(format!("a TLS file cannot be used: {error}"))
}
