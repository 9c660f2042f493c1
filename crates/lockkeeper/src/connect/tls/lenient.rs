//! The weaker checks of a certificate that libpq's `sslmode` can ask for.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

/// What the client checks in the server's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CertificateCheck {
    None,
    Issuer,
    IssuerAndName,
}

impl CertificateCheck {
    pub(super) fn apply(self, config: &mut ClientConfig, roots: Arc<RootCertStore>) {
        if self != Self::IssuerAndName {
            let verifier = LenientVerifier {
                roots: (self == Self::Issuer).then_some(roots),
                algorithms: config.crypto_provider().signature_verification_algorithms,
            };
            config.dangerous().set_certificate_verifier(Arc::new(verifier));
        }
    }
}

/// Accepts any name, and without `roots` any issuer. The server must still have the key, which channel binding needs.
#[derive(Debug)]
struct LenientVerifier {
    roots: Option<Arc<RootCertStore>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for LenientVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // A self-signed certificate may be its own authority, which rustls would refuse in a chain.
        let mut itself = RootCertStore::empty();
        itself.add_parsable_certificates([certificate.clone()]);
        let is_trusted = |roots: &RootCertStore| itself.roots.iter().any(|own| roots.roots.contains(own));
        if let Some(roots) = self.roots.as_ref().filter(|roots| !is_trusted(roots)) {
            let parsed = ParsedCertificate::try_from(certificate)?;
            verify_server_cert_signed_by_trust_anchor(&parsed, roots, chain, now, self.algorithms.all)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate).ok_or(CertificateError::BadEncoding)?;
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// PostgreSQL's manual makes certificates of X.509 version 1, which rustls reads only as trust anchors.
fn public_key(certificate: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    let mut itself = RootCertStore::empty();
    itself.add(certificate.clone()).ok()?;
    // An anchor has the key without the header of its DER sequence.
    let key = itself.roots.pop()?.subject_public_key_info;
    let header = match u16::try_from(key.len()).ok()?.to_be_bytes() {
        [0, length @ ..0x80] => vec![0x30, length],
        [0, length] => vec![0x30, 0x81, length],
        [high, low] => vec![0x30, 0x82, high, low],
    };
    Some([&header[..], &key].concat().into())
}
