//! Errors in a URL or configuration.

/// Why a URL or configuration is invalid. The messages never contain a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UrlError {
    /// The URL cannot be parsed.
    #[error("{0}")]
    Unreadable(String),
    /// A query parameter is unknown, repeated, or has an invalid value.
    #[error("{0}")]
    Parameter(String),
    /// This build or version does not support the URL's scheme.
    #[error(
        "the scheme \"{0}\" is not supported here; use redis://, unix://, redis+sentinel://, redis+cluster://, \
         quorum://, etcd:// or zookeeper://, or for TLS rediss://, rediss+sentinel://, rediss+cluster://, \
         rediss+quorum://, etcds:// or zookeepers://"
    )]
    Scheme(String),
    /// The URL's scheme needs this cargo feature: `tls`, `etcd` or `zookeeper`.
    #[error("this program was built without support for the scheme; enable Lockkeeper's cargo feature \"{0}\"")]
    MissingFeature(&'static str),
    /// A TLS setting was given for an unencrypted connection, or only one of two settings that belong together.
    #[error("{0}")]
    Tls(&'static str),
    /// A certificate or a key cannot be used.
    #[error("{0}")]
    Certificate(String),
    /// Credentials are [required](crate::redis::RedisConfig::require_auth), but none were given.
    #[error("no credentials for the server {0}, but require-auth is set; give a password or a client certificate")]
    Anonymous(String),
    /// A limit is out of range, or does not apply to this kind of deployment.
    #[error("{0}")]
    Limit(&'static str),
}
