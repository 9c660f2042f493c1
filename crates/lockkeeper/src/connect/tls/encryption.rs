//! Encrypts a stream with rustls, and turns TLS errors into messages that say what to do.
//!
//! rustls takes its algorithms from a *provider*, such as `ring` or `aws-lc-rs`. The application can install one for
//! the whole process, or enable one with a cargo feature of Lockkeeper.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{AlertDescription, CertificateError, ClientConfig, NamedGroup, RootCertStore};
use tokio::net::TcpStream;
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::resumption::TlsMaterial;
use super::verifier::{ServerVerifier, public_key_of};
use super::{CertificateCheck, ClientIdentity, PemSource, TlsSettings};
use crate::base::file::{read_small_file, tidy_pem};
use crate::connect::ServerStream;
use crate::connect::url::invalid;
use crate::engine::Cause;
use crate::error::{Error, TlsFault};

impl TlsSettings {
    /// Checks the certificate and key files, and that rustls has a cryptography provider, so that a bad configuration
    /// fails before the first connection.
    pub(crate) fn check(&self) -> Result<(), Error> {
        // Skip the system's root certificates. They are slow to load, and this check does not need them.
        self.build_config(&self.read_material(Vec::new)?).map(drop)
    }

    /// Opens a stream and encrypts it, with an earlier session if possible. Also returns how long the handshake took.
    pub(in crate::connect) async fn connect<F: Future<Output = io::Result<TcpStream>>>(
        &self,
        host: &str,
        open_tcp: impl Fn() -> F,
    ) -> io::Result<(ServerStream, Duration)> {
        let mut stream = open_tcp().await?;
        let material = self.read_material(system_roots).map_err(io::Error::other)?;

        if let Some(config) = self.cache.get(&material) {
            match self.handshake(config, host, stream).await {
                // Some servers abort a handshake with a session that they have issued themselves. Redis does with
                // `tls-session-caching no`, if it checks client certificates.
                Err(error) if error.kind() != io::ErrorKind::TimedOut => self.cache.clear(),
                result => return result,
            }
            stream = open_tcp().await?;
        }

        let config = Arc::new(self.build_config(&material).map_err(io::Error::other)?);
        let opened = self.handshake(Arc::clone(&config), host, stream).await?;
        self.cache.set(material, config);
        Ok(opened)
    }

    /// Verifies the server's certificate for `host` or the configured name.
    async fn handshake(
        &self,
        config: Arc<ClientConfig>,
        host: &str,
        stream: TcpStream,
    ) -> io::Result<(ServerStream, Duration)> {
        let name = ServerName::try_from(self.server_name.as_deref().unwrap_or(host).to_owned());
        let name = name.map_err(|_| io::Error::other(rustls::Error::from(CertificateError::NotValidForName)))?;

        let began = Instant::now();
        let stream = TlsConnector::from(config).connect(name, stream).await?;
        self.has_spoken_tls.store(true, Ordering::Relaxed);
        Ok((Box::new(stream), began.elapsed()))
    }

    /// Whether a provider is available, without which no connection can use TLS.
    #[cfg(feature = "postgres")]
    pub(crate) fn has_provider() -> bool {
        provider().is_ok()
    }

    /// Builds a rustls configuration for one connection to PostgreSQL, which cannot resume sessions.
    #[cfg(feature = "postgres")]
    pub(crate) fn client_config(&self) -> Result<ClientConfig, Error> {
        self.build_config(&self.read_material(system_roots)?)
    }

    /// Reads the current certificates and key.
    ///
    /// `system_roots` loads the root certificates of the operating system. It is called only if the server's
    /// certificate is to be checked, and the settings have no file of trusted certificates (the URL's `tls-ca`).
    fn read_material(&self, system_roots: fn() -> Vec<CertificateDer<'static>>) -> Result<TlsMaterial, Error> {
        let trusted = match &self.ca {
            Some(ca) => certificates(ca)?,
            None if self.certificate_check == CertificateCheck::None => Vec::new(),
            None => system_roots(),
        };
        let identity = match &self.identity {
            Some(files) => Some((certificates(&files.certificate)?, private_key(&files.key)?)),
            None => None,
        };
        Ok(TlsMaterial { trusted, identity })
    }

    fn build_config(&self, material: &TlsMaterial) -> Result<ClientConfig, Error> {
        let provider = provider()?;
        let mut roots = RootCertStore::empty();
        for (index, certificate) in material.trusted.iter().enumerate() {
            // The system's own certificates are not the user's to repair.
            if let (Err(_), Some(ca)) = (roots.add(certificate.clone()), &self.ca) {
                return Err(damaged(ca, index));
            }
        }
        if let Some(ca) = self.ca.as_ref().filter(|_| roots.is_empty()) {
            return Err(unusable(ca, "no valid certificate in PEM format"));
        }

        let verifier = ServerVerifier {
            check: self.certificate_check,
            trusted: material.trusted.clone(),
            roots,
            algorithms: provider.signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|_| invalid("the process's rustls provider supports neither TLS 1.2 nor TLS 1.3"))?
            // rustls requires `dangerous` for any custom verifier. `verifier.rs` says how ours differs.
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));

        let mut config = match self.identity.as_ref().zip(material.identity.as_ref()) {
            // `with_client_auth_cert` would reject X.509 version 1, which MicroK8s issues.
            Some((files, (chain, key))) => {
                let identity = certified_key(files, chain, key, &provider)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols.extend(self.alpn.map(Vec::from));
        Ok(config)
    }

    /// Explains an I/O error on the connection to `server`. Returns `None` if it is not about TLS, as with a network
    /// failure.
    pub(crate) fn cause(&self, server: &str, error: &io::Error) -> Option<Cause> {
        let error = error.get_ref()?.downcast_ref()?;
        let fault = classify(error);
        // rustls has no variant for this error. OpenSSL may write version 1 if a certificate has no extensions.
        if error.to_string().contains("UnsupportedCertVersion") {
            let advice = "the certificate has X.509 version 1; to sign it again as version 3, add `-extfile FILE` to \
                          `openssl x509 -req`, where FILE has the line subjectAltName=DNS:HOST";
            return Some(Cause::Tls(fault, format!("{server}: {advice}")));
        }

        let remedy = match fault {
            TlsFault::UnknownIssuer if self.ca.is_none() && system_roots().is_empty() => {
                "this system has no root certificates; install them (usually the ca-certificates package), or list \
                 the server's authority in tls-ca=FILE"
            }
            TlsFault::UnknownIssuer => "list the server's certificate or its authority in tls-ca=FILE",
            TlsFault::WrongName => {
                "use a name from the certificate's subjectAltName as the host, or as tls-server-name=NAME; if it has \
                 none, issue it again with one"
            }
            TlsFault::OutOfDate => "renew the server's certificate, or correct this machine's clock",
            TlsFault::NotTls => &self.plain_text_advice(),
            TlsFault::ClientCertificate => "set tls-cert=FILE and tls-key=FILE to a certificate that the server trusts",
            TlsFault::Other => "check the server's log and the TLS versions that it allows",
        };
        Some(Cause::Tls(fault, format!("{server}: {error}; {remedy}")))
    }
}

/// Returns the provider that the application has installed, or else that of the cargo feature `tls` or `tls-ring`.
///
/// It never installs a provider as the process's default, because that would affect all other users of rustls.
fn provider() -> Result<Arc<CryptoProvider>, Error> {
    let built_in: &[fn() -> CryptoProvider] = &[
        #[cfg(feature = "tls")]
        rustls::crypto::aws_lc_rs::default_provider,
        #[cfg(feature = "tls-ring")]
        #[allow(
            deprecated,
            reason = "ring has no post-quantum algorithms, but the feature asks for it"
        )]
        rustls::crypto::ring::default_provider,
    ];

    let installed = CryptoProvider::get_default().cloned();
    let provider = installed.or_else(|| built_in.first().map(|provider| Arc::new(with_p384_last(provider()))));
    provider.ok_or_else(|| invalid(
        "TLS has no cryptography provider: call rustls's CryptoProvider::install_default before connecting, or enable \
         Lockkeeper's cargo feature \"tls\" or \"tls-ring\"",
    ))
}

/// With the curve P-384, a handshake costs a server with OpenSSL 3.0 more than twice as much as with X25519.
fn with_p384_last(mut provider: CryptoProvider) -> CryptoProvider {
    provider
        .kx_groups
        .sort_by_key(|group| group.name() == NamedGroup::secp384r1);
    provider
}

fn system_roots() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

fn read(source: &PemSource) -> Result<Vec<u8>, Error> {
    let bytes = match source {
        PemSource::File(file) => read_small_file(file).map_err(|error| unusable(source, &error.to_string()))?,
        #[cfg(feature = "kubeconfig")]
        PemSource::Inline { text, .. } => text.to_vec(),
    };
    Ok(tidy_pem(&bytes))
}

fn certificates(source: &PemSource) -> Result<Vec<CertificateDer<'static>>, Error> {
    // The parser's error is dropped, because the file may also have a private key, which its message may quote.
    let text = read(source)?;
    let blocks = CertificateDer::pem_slice_iter(&text).enumerate();
    blocks
        .map(|(index, block)| block.map_err(|_| damaged(source, index)))
        .collect()
}

/// The error for the PEM block that follows `index` good certificates.
fn damaged(source: &PemSource, index: usize) -> Error {
    let number = index + 1;
    unusable(
        source,
        &format!("its certificate number {number} is damaged or unsupported; repair or remove it"),
    )
}

fn private_key(source: &PemSource) -> Result<PrivateKeyDer<'static>, Error> {
    let text = read(source)?;
    // The parser's error is dropped, because its message may quote the private key.
    PrivateKeyDer::from_pem_slice(&text).map_err(|_| {
        if String::from_utf8_lossy(&text).contains("ENCRYPTED") {
            unusable(source, "its private key is encrypted; save it without a passphrase")
        } else {
            unusable(source, "no private key in PEM format")
        }
    })
}

/// Pairs the client's certificates with its key, and checks that they belong together.
fn certified_key(
    files: &ClientIdentity,
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, Error> {
    let own = chain.first();
    let own = own.ok_or_else(|| unusable(&files.certificate, "no certificate in PEM format"))?;
    let certified = public_key_of(own).ok_or_else(|| damaged(&files.certificate, 0))?;

    let key = provider.key_provider.load_private_key(key.clone_key());
    let key = key.map_err(|_| unusable(&files.key, "its private key is damaged or of an unsupported type"))?;
    if key.public_key().is_some_and(|public| public != certified) {
        let problem = format!(
            "its key does not belong to the first certificate in {:?}",
            files.certificate
        );
        return Err(unusable(&files.key, &problem));
    }
    Ok(CertifiedKey::new(chain.to_vec(), key))
}

fn unusable(source: &PemSource, problem: &str) -> Error {
    invalid(format!("{source:?} cannot be used: {problem}"))
}

fn classify(error: &rustls::Error) -> TlsFault {
    match error {
        rustls::Error::InvalidCertificate(problem) => match problem {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => TlsFault::UnknownIssuer,
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => TlsFault::WrongName,
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. } => TlsFault::OutOfDate,
            // This is usually `CaUsedAsEndEntity`: the server presents the certificate of an authority as its own, as a
            // self-signed certificate often is. The remedy is the same as for an unknown issuer, to list it as trusted.
            CertificateError::Other(_) => TlsFault::UnknownIssuer,
            _ => TlsFault::Other,
        },
        rustls::Error::InvalidMessage(_) => TlsFault::NotTls,
        rustls::Error::AlertReceived(
            AlertDescription::CertificateRequired
            | AlertDescription::NoCertificate
            | AlertDescription::BadCertificate
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::CertificateRevoked
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnknownCA
            // The server could not verify a signature. That happens if the client's certificate is from an authority
            // that has the name of a trusted one, but another key.
            | AlertDescription::DecryptError
            | AlertDescription::AccessDenied,
        ) => TlsFault::ClientCertificate,
        _ => TlsFault::Other,
    }
}

#[cfg(all(test, feature = "__full-tests"))]
mod tests {
    use rustls::NamedGroup;

    /// The full build always has `tls-ring`. Only aws-lc-rs has a post-quantum key exchange.
    #[test]
    fn aws_lc_is_preferred_to_ring() {
        let provider = super::provider().unwrap();
        let groups: Vec<_> = provider.kx_groups.iter().map(|group| group.name()).collect();
        assert_eq!(groups.contains(&NamedGroup::X25519MLKEM768), cfg!(feature = "tls"));
    }

    #[test]
    fn p384_is_offered_last_and_a_post_quantum_group_first() {
        let groups = &super::provider().unwrap().kx_groups;
        assert_eq!(groups[0].name() == NamedGroup::X25519MLKEM768, cfg!(feature = "tls"));
        assert_eq!(groups.last().unwrap().name(), NamedGroup::secp384r1);
    }
}
