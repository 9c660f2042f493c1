//! TLS for the console.

use super::ConsoleError;
use super::http::{Handshake, Transport};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use std::path::Path;
use std::sync::Arc;
use tokio_rustls::TlsAcceptor;

/// Reads the certificate and its key, and returns the TLS handshake that uses them.
pub(super) fn handshake(certificate: &Path, key: &Path) -> Result<Handshake, ConsoleError> {
    let unusable = |path: &Path, problem: String| ConsoleError::Certificate {
        path: path.to_owned(),
        problem,
    };
    let read = |path: &Path| match lockkeeper::read_small_file(path) {
        Ok(bytes) => Ok(lockkeeper::tidy_pem(&bytes)),
        Err(problem) => Err(unusable(path, problem.to_string())),
    };

    // The parser's errors are dropped. They may quote the private key, which can be in the certificate's file too.
    let chain = CertificateDer::pem_slice_iter(&read(certificate)?)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|_| unusable(certificate, "no certificate in PEM format".to_owned()))?;
    let secret = PrivateKeyDer::from_pem_slice(&read(key)?)
        .map_err(|_| unusable(key, "no private key in PEM format".to_owned()))?;

    #[allow(deprecated, reason = "ring has no post-quantum algorithms, but is quick to build")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let settings = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, secret))
        .map_err(|problem| unusable(certificate, problem.to_string()))?;
    let acceptor = TlsAcceptor::from(Arc::new(settings));

    Ok(Box::new(move |stream| {
        let accepting = acceptor.accept(stream);
        Box::pin(async move { Some(Box::new(accepting.await.ok()?) as Box<dyn Transport>) })
    }))
}
