//! The TLS settings of all engines.
//!
//! Certificate verification cannot be turned off. Files are read for each new connection, so a renewed certificate is
//! used without a restart.

#[cfg(feature = "tls-no-provider")]
mod encryption;

use std::path::PathBuf;

use crate::error::UrlError;

/// The files and names for TLS.
#[derive(Clone, Debug)]
#[cfg_attr(
    not(feature = "tls-no-provider"),
    allow(dead_code, reason = "nothing is encrypted in this build")
)]
pub(crate) struct TlsSettings {
    /// The certificate authorities to trust instead of the system's.
    pub(crate) ca: Option<PathBuf>,
    /// The client certificate and its key.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    /// The name in the server's certificate, if it differs from the host.
    pub(crate) server_name: Option<String>,
    /// The application protocol to announce in the handshake.
    pub(crate) alpn: Option<&'static str>,
    /// The store's URL scheme without TLS, for advice.
    plain_scheme: &'static str,
}

impl TlsSettings {
    /// Trusts the system's certificate authorities, and presents no certificate.
    pub(crate) const fn new(plain_scheme: &'static str) -> Result<Self, UrlError> {
        if !cfg!(feature = "tls-no-provider") {
            return Err(UrlError::MissingFeature("tls"));
        }
        Ok(Self {
            ca: None,
            identity: None,
            server_name: None,
            alpn: None,
            plain_scheme,
        })
    }

    /// What to do about a port that does not speak TLS.
    pub(crate) fn plain_text_advice(&self) -> String {
        format!(
            "use {}:// for plain text, or connect to the server's TLS port",
            self.plain_scheme
        )
    }
}

/// In this build [`TlsSettings::new`] fails, so nothing calls these.
#[cfg(not(feature = "tls-no-provider"))]
impl TlsSettings {
    pub(crate) const fn check(&self) -> Result<(), UrlError> {
        Err(UrlError::MissingFeature("tls"))
    }

    pub(super) async fn encrypt(&self, _: &str, _: tokio::net::TcpStream) -> std::io::Result<super::ServerStream> {
        Err(std::io::Error::other(UrlError::MissingFeature("tls")))
    }

    pub(crate) const fn cause(&self, _: &str, _: &std::io::Error) -> Option<crate::engine::Cause> {
        None
    }
}
