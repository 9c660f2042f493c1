//! The setters for TLS.

use std::path::PathBuf;

use super::RedisConfig;
use super::security::NEEDS_REDISS;
use crate::connect::TlsSettings;
use crate::error::UrlError;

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

    fn with_tls(mut self, change: impl FnOnce(&mut TlsSettings)) -> Result<Self, UrlError> {
        change(self.tls.as_mut().ok_or(NEEDS_REDISS)?);
        Ok(self)
    }
}
