//! The TLS settings of all engines.
//!
//! This file reads the settings from a URL, and is part of every build. The encryption itself needs the cargo feature
//! `tls-no-provider`, which brings in rustls without a provider of cryptography. The features `tls` and `tls-ring` both
//! enable it, and each adds a provider.
//!
//! Certificates are always verified, except on PostgreSQL, where `sslmode` decides. The files with certificates and
//! keys are read for each new connection, so a renewed certificate is used without a restart.

#[cfg(feature = "tls-no-provider")]
mod encryption;
#[cfg(feature = "tls-no-provider")]
mod resumption;
#[cfg(feature = "tls-no-provider")]
mod verifier;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::url::{UrlParameters, invalid, missing_feature};
use crate::error::Error;

/// What the client checks in the server's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "postgres"), allow(dead_code, reason = "only `sslmode` asks for less"))]
pub(crate) enum CertificateCheck {
    /// Nothing: any certificate is accepted.
    None,
    /// That the certificate comes from a trusted issuer.
    Issuer,
    /// The issuer, and that the certificate has the server's name.
    IssuerAndName,
}

/// The values of a URL's parameters for TLS, before they are validated.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct TlsParameters<'a> {
    pub(crate) ca: Option<&'a str>,
    pub(crate) certificate: Option<&'a str>,
    pub(crate) key: Option<&'a str>,
    pub(crate) server_name: Option<&'a str>,
}

/// Certificates or a key in PEM format.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum PemSource {
    File(PathBuf),
    /// The text itself, from this field of a kubeconfig.
    #[cfg(feature = "kubeconfig")]
    Inline {
        field: &'static str,
        text: Arc<[u8]>,
    },
}

impl From<&str> for PemSource {
    fn from(path: &str) -> Self {
        Self::File(path.into())
    }
}

/// Names the source, and never shows its text.
impl fmt::Debug for PemSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "the TLS file {}", path.display()),
            #[cfg(feature = "kubeconfig")]
            Self::Inline { field, .. } => write!(f, "the kubeconfig's {field}"),
        }
    }
}

/// The certificate and key with which the client authenticates itself.
#[derive(Clone, Debug)]
#[cfg_attr(
    not(feature = "tls-no-provider"),
    allow(dead_code, reason = "nothing is encrypted in this build")
)]
pub(crate) struct ClientIdentity {
    pub(crate) certificate: PemSource,
    pub(crate) key: PemSource,
}

/// The files and names for TLS.
#[derive(Clone, Debug)]
#[cfg_attr(
    not(feature = "tls-no-provider"),
    allow(dead_code, reason = "nothing is encrypted in this build")
)]
pub(crate) struct TlsSettings {
    /// The certificates to trust instead of the system's: those of certificate authorities, or the servers' own.
    pub(crate) ca: Option<PemSource>,
    pub(crate) identity: Option<ClientIdentity>,
    /// The name in the server's certificate, if it differs from the host.
    pub(crate) server_name: Option<String>,
    /// The application protocol to announce in the handshake (ALPN), such as `h2` for etcd's gRPC.
    pub(crate) alpn: Option<&'static str>,
    pub(crate) certificate_check: CertificateCheck,
    /// The store's URL scheme without TLS, such as `redis`. Error messages use it.
    plain_scheme: &'static str,
    /// Whether a handshake with any of the servers has completed.
    has_spoken_tls: Arc<AtomicBool>,
    #[cfg(feature = "tls-no-provider")]
    cache: Arc<resumption::ConfigCache>,
}

impl TlsSettings {
    /// The same settings without a client certificate, and without the TLS sessions that it has authenticated.
    pub(super) fn without_identity(&self) -> Self {
        Self {
            identity: None,
            #[cfg(feature = "tls-no-provider")]
            cache: Arc::default(),
            ..self.clone()
        }
    }

    /// Reads the URL's parameters `tls-*`. `is_encrypted` says whether its scheme asks for TLS, as `rediss://` does.
    ///
    /// Returns `None` for a URL without TLS. If such a URL has one of these parameters, it is rejected, because its
    /// author probably expects encryption.
    pub(crate) fn read(
        parameters: &UrlParameters,
        plain_scheme: &'static str,
        is_encrypted: bool,
    ) -> Result<Option<Self>, Error> {
        let values = TlsParameters {
            ca: parameters.get("tls-ca"),
            certificate: parameters.get("tls-cert"),
            key: parameters.get("tls-key"),
            server_name: parameters.get("tls-server-name"),
        };

        if is_encrypted {
            Self::new(values, plain_scheme).map(Some)
        } else if values == TlsParameters::default() {
            Ok(None)
        } else {
            Err(invalid(format!(
                "TLS settings need a URL with {plain_scheme}s://, but this one is in plain text"
            )))
        }
    }

    /// Creates the settings of an encrypted connection, which checks both the issuer and the name of the certificate.
    pub(crate) fn new(values: TlsParameters<'_>, plain_scheme: &'static str) -> Result<Self, Error> {
        if !cfg!(feature = "tls-no-provider") {
            return Err(missing_feature("tls"));
        }

        let identity = match (values.certificate, values.key) {
            (Some(certificate), Some(key)) => Some(ClientIdentity {
                certificate: certificate.into(),
                key: key.into(),
            }),
            (None, None) => None,
            _ => return Err(invalid("tls-cert and tls-key belong together: give both or none")),
        };

        Ok(Self {
            ca: values.ca.map(PemSource::from),
            identity,
            server_name: values.server_name.map(str::to_owned),
            alpn: None,
            certificate_check: CertificateCheck::IssuerAndName,
            plain_scheme,
            has_spoken_tls: Arc::default(),
            #[cfg(feature = "tls-no-provider")]
            cache: Arc::default(),
        })
    }

    /// The end of the message for a handshake that got no reply. It is empty once the servers have spoken TLS.
    pub(crate) fn unanswered_note(&self) -> String {
        if self.has_spoken_tls.load(Ordering::Relaxed) {
            return String::new();
        }
        format!(" (if this port has no TLS, {})", self.plain_text_advice())
    }

    /// The advice for an error message, if the server's port does not speak TLS.
    pub(crate) fn plain_text_advice(&self) -> String {
        if self.plain_scheme == "postgres" {
            return "enable ssl on the server, or use sslmode=prefer".to_owned();
        }
        format!(
            "use {}:// for plain text, or connect to the server's TLS port",
            self.plain_scheme
        )
    }
}

/// Stubs that let the callers compile in a build without TLS. They never run, because such a build rejects every
/// encrypted URL, and so never creates a `TlsSettings`.
#[cfg(not(feature = "tls-no-provider"))]
impl TlsSettings {
    pub(crate) fn check(&self) -> Result<(), Error> {
        Err(missing_feature("tls"))
    }

    pub(super) async fn connect<F>(
        &self,
        _: &str,
        _: impl Fn() -> F,
    ) -> std::io::Result<(super::ServerStream, std::time::Duration)> {
        Err(std::io::Error::other(missing_feature("tls")))
    }

    pub(crate) const fn cause(&self, _: &str, _: &std::io::Error) -> Option<crate::engine::Cause> {
        None
    }
}
