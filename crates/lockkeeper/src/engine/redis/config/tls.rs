//! TLS settings, and the classification of TLS errors.
//!
//! Certificate verification cannot be turned off. Files are read for each new connection, so a renewed certificate is
//! used without a restart.

use std::error::Error;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use redis::io::AsyncDNSResolver;
use redis::{Client, ClientTlsConfig, RedisError, RedisFuture, TlsCertificates};
use rustls::{AlertDescription, CertificateError};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::security::NEEDS_REDISS;
use super::{RedisConfig, with_host};
use crate::error::{TlsFault, UrlError};

impl RedisConfig {
    /// Trusts the certificate authorities in a PEM file instead of the system's.
    ///
    /// The file is read again for each new connection. In a URL: `tls-ca=FILE`.
    ///
    /// # Errors
    /// [`UrlError::Tls`] if the URL's scheme was not `rediss`.
    pub fn tls_ca(self, file: impl Into<PathBuf>) -> Result<Self, UrlError> {
        self.with_tls(|tls| tls.ca = Some(file.into()))
    }

    /// Sets the PEM files of the client certificate and its key.
    ///
    /// The files are read again for each new connection. In a URL: `tls-cert=FILE&tls-key=FILE`.
    ///
    /// # Errors
    /// [`UrlError::Tls`] if the URL's scheme was not `rediss`.
    pub fn tls_client_certificate(
        self,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Result<Self, UrlError> {
        self.with_tls(|tls| tls.identity = Some((certificate.into(), key.into())))
    }

    /// Sets the name expected in the server's certificate.
    ///
    /// The default is the host of the URL. In a URL: `tls-server-name=NAME`.
    ///
    /// # Errors
    /// [`UrlError::Tls`] if the URL's scheme was not `rediss`.
    pub fn tls_server_name(self, name: impl Into<String>) -> Result<Self, UrlError> {
        self.with_tls(|tls| tls.server_name = Some(name.into()))
    }

    fn with_tls(mut self, change: impl FnOnce(&mut Tls)) -> Result<Self, UrlError> {
        change(self.tls.as_mut().ok_or(NEEDS_REDISS)?);
        Ok(self)
    }
}

/// The TLS settings of `rediss` connections.
#[derive(Clone, Default)]
pub(super) struct Tls {
    /// The certificate authorities to trust instead of the system's.
    pub(super) ca: Option<PathBuf>,
    /// The client certificate and its key.
    pub(super) identity: Option<(PathBuf, PathBuf)>,
    /// The name in the server's certificate, if it differs from the host.
    pub(super) server_name: Option<String>,
}

impl Tls {
    /// Creates a client of the driver from the current contents of the files.
    pub(super) fn client(&self, config: &RedisConfig) -> Result<Client, UrlError> {
        choose_provider();
        let mut info = config.info.clone();
        if let (Some(name), Some((_, port))) = (&self.server_name, config.host_and_port()) {
            info = with_host(info, name, port);
        }
        // Keep any certificates that came with a user's own `redis::Client`.
        if self.ca.is_none() && self.identity.is_none() {
            return Client::open(info).map_err(|error| UrlError::Certificate(error.to_string()));
        }
        let client_tls = match &self.identity {
            Some((certificate, key)) => Some(ClientTlsConfig {
                client_cert: read(certificate)?,
                client_key: read(key)?,
            }),
            None => None,
        };
        let root_cert = self.ca.as_deref().map(read).transpose()?;
        let certificates = TlsCertificates { client_tls, root_cert };
        // The driver's message describes the problem without quoting the file.
        Client::build_with_tls(info, certificates)
            .map_err(|error| UrlError::Certificate(format!("a TLS file cannot be used: {error}")))
    }

    /// Returns a resolver for the real host, if the driver was given `server_name` as its host.
    pub(super) fn resolver(&self, config: &RedisConfig) -> Option<FixedHostResolver> {
        self.server_name.as_ref()?;
        Some(FixedHostResolver(config.host_and_port()?.0.to_owned()))
    }
}

pub(crate) fn read(path: &Path) -> Result<Vec<u8>, UrlError> {
    let text = std::fs::read(path).map_err(|error| UrlError::Certificate(format!("{}: {error}", path.display())))?;
    if text.is_ascii() && !text.is_empty() {
        return Ok(text);
    }
    Err(UrlError::Certificate(format!("{}: not a PEM file", path.display())))
}

/// Installs a default crypto provider unless the program has chosen one.
///
/// The driver uses the process-wide provider, and would panic if two are compiled in and none is installed.
pub(crate) fn choose_provider() {
    if rustls::crypto::CryptoProvider::get_default().is_none() {
        // This fails only if another thread has just installed one.
        drop(rustls::crypto::ring::default_provider().install_default());
    }
}

/// Resolves every name to the addresses of one host.
pub(super) struct FixedHostResolver(String);

impl AsyncDNSResolver for FixedHostResolver {
    fn resolve<'a, 'b: 'a>(
        &'a self,
        _name: &'b str,
        port: u16,
    ) -> RedisFuture<'a, Box<dyn Iterator<Item = SocketAddr> + Send + 'a>> {
        Box::pin(async move {
            let found: Vec<_> = tokio::net::lookup_host((&*self.0, port)).await?.collect();
            Ok(Box::new(found.into_iter()) as _)
        })
    }
}

/// Returns only if the port replies in plain text.
///
/// A server without TLS may treat the TLS handshake as an incomplete command and never reply. So after `delay` the
/// client sends it a plain `PING`, without credentials.
pub(crate) async fn detect_plain_text(config: &RedisConfig, delay: Duration) {
    tokio::time::sleep(delay).await;
    let ask = async {
        let mut stream = tokio::net::TcpStream::connect(config.host_and_port()?).await.ok()?;
        stream.write_all(b"PING\r\n").await.ok()?;
        matches!(stream.read_u8().await.ok()?, b'+' | b'-').then_some(())
    };
    if ask.await.is_none() {
        std::future::pending::<()>().await;
    }
}

/// Classifies a TLS error. Returns `None` for other errors, such as network failures.
pub(crate) fn fault(error: &RedisError) -> Option<TlsFault> {
    // The driver reports its `Arc` as the source, rather than the error inside.
    let shared: &Arc<dyn Error + Send + Sync> = error.source()?.downcast_ref()?;
    if shared.is::<rustls::pki_types::InvalidDnsNameError>() {
        return Some(TlsFault::WrongName);
    }
    let inside = shared.downcast_ref::<std::io::Error>()?.get_ref()?;
    inside.downcast_ref().map(classify)
}

pub(crate) fn classify(error: &rustls::Error) -> TlsFault {
    match error {
        rustls::Error::InvalidCertificate(problem) => match problem {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => TlsFault::UnknownIssuer,
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => TlsFault::WrongName,
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. } => TlsFault::OutOfDate,
            // Usually `CaUsedAsEndEntity`, which is typical of a self-signed certificate.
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
            // A signature mismatch: the certificate is from another authority with the same name.
            | AlertDescription::DecryptError
            | AlertDescription::AccessDenied,
        ) => TlsFault::ClientCertificate,
        _ => TlsFault::Other,
    }
}

/// The advice that the error message gives for a fault.
pub(crate) fn remedy(fault: TlsFault) -> &'static str {
    match fault {
        TlsFault::UnknownIssuer => "trust the server's certificate authority with tls-ca=FILE or RedisConfig::tls_ca",
        TlsFault::WrongName => "use a host name from the server's certificate, or set tls-server-name=NAME",
        TlsFault::OutOfDate => "renew the server's certificate, or correct this machine's clock",
        TlsFault::NotTls => "use redis:// for plain text, or connect to the server's TLS port",
        TlsFault::ClientCertificate => {
            "set tls-cert=FILE and tls-key=FILE to a certificate that the server trusts, or turn off tls-auth-clients"
        }
        TlsFault::Other => "check the server's log and the TLS versions that it allows",
    }
}
