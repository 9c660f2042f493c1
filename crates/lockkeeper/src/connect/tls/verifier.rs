//! Verifies a server's certificate.
//!
//! It differs from rustls's own verifier in two ways:
//!
//! - It accepts a certificate that is *trusted directly*: the server presents one of the very certificates that the
//!   client trusts. That is how a self-signed certificate is used.
//! - It can skip the check of the host name, or of the whole certificate, if the `sslmode` of a PostgreSQL URL says so.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_cert::Certificate;
use x509_cert::der::{Decode, Encode};

use super::CertificateCheck;

/// Verifies a certificate as far as `check` demands.
///
/// Even with `CertificateCheck::None`, the handshake signature is verified, which proves that the server has the
/// certificate's private key. PostgreSQL's *channel binding* relies on that. It ties the login to the certificate, so
/// that a man in the middle, who must use another certificate, cannot relay the login.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    pub(super) check: CertificateCheck,
    /// The trusted certificates, from the configured file or else from the operating system.
    pub(super) trusted: Vec<CertificateDer<'static>>,
    /// The same certificates, in the form that rustls needs to check a chain that ends in one of them.
    pub(super) roots: RootCertStore,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.check == CertificateCheck::None {
            return Ok(ServerCertVerified::assertion());
        }

        // Do not fail on a parse error yet, because only the checks of the chain and of the name need the result.
        // Rustls cannot parse a certificate of X.509 version 1. Such a certificate is still acceptable if it is trusted
        // directly and its name is not checked.
        let parsed = ParsedCertificate::try_from(certificate);

        // A certificate that is trusted directly needs no chain, only valid dates. The chain check would even reject
        // one made by `openssl req -x509`. That command marks it as an authority, and rustls does not accept an
        // authority's certificate as a server's own.
        if self.trusted.contains(certificate) {
            check_dates(certificate, now)?;
        } else {
            let parsed = parsed.as_ref().map_err(Error::clone)?;
            verify_server_cert_signed_by_trust_anchor(parsed, &self.roots, chain, now, self.algorithms.all)?;
        }

        if self.check == CertificateCheck::IssuerAndName {
            verify_server_name(&parsed?, name)?;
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
            .or_else(|error| self.verify_by_key(message, certificate, signature).ok_or(error))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
            .or_else(|error| self.verify_by_key(message, certificate, signature).ok_or(error))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ServerVerifier {
    /// Verifies a handshake signature with just the certificate's public key, as a fallback.
    ///
    /// The commands in PostgreSQL's manual create certificates of X.509 version 1. Rustls cannot parse such a
    /// certificate from a server, so its usual check of the signature fails.
    ///
    /// Rustls can check a signature with a bare key only by the rules of TLS 1.3, so those serve for TLS 1.2 too.
    fn verify_by_key(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Option<HandshakeSignatureValid> {
        let key = public_key_of(certificate)?;
        verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms).ok()
    }
}

/// Extracts a certificate's public key. X.509 version 1 needs another parser than that of rustls.
pub(super) fn public_key_of(certificate: &CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'static>> {
    if let Ok(parsed) = ParsedCertificate::try_from(certificate) {
        return Some(parsed.subject_public_key_info());
    }
    let contents = Certificate::from_der(certificate).ok()?.tbs_certificate;
    Some(contents.subject_public_key_info.to_der().ok()?.into())
}

fn check_dates(certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), CertificateError> {
    let parsed = Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let validity = parsed.tbs_certificate.validity;
    if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
        Err(CertificateError::NotValidYet)
    } else if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
        Err(CertificateError::Expired)
    } else {
        Ok(())
    }
}
