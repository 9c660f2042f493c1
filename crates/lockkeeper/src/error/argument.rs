//! Errors for invalid arguments and configuration.

use std::time::Duration;

/// Why a name is invalid. No request was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NameError {
    /// The name is empty.
    #[error("it is empty")]
    Empty,
    /// The name has too many bytes.
    #[error("it has {length} bytes, and at most {max} are allowed")]
    TooLong {
        /// The length in bytes.
        length: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The braces in the name are not a valid Redis hash tag.
    #[error(
        "its braces are not a valid hash tag, so a cluster would put its helper keys in another slot; omit them, \
         or write one non-empty pair as in {{orders}}:42"
    )]
    Braces,
    /// A multi mutex was given no names.
    #[error("a multi mutex needs at least one name")]
    NoNames,
    /// A multi mutex was given too many names.
    #[error("a multi mutex takes at most {max} names, not {count}; use one name for a group of resources")]
    TooMany {
        /// The number of distinct names.
        count: usize,
        /// The limit.
        max: usize,
    },
}

/// Why the candidate string of an election is invalid. No request was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CandidateError {
    /// The string has too many bytes.
    #[error("it has {length} bytes, and at most {max} are allowed")]
    TooLong {
        /// The length in bytes.
        length: usize,
        /// The limit in bytes.
        max: usize,
    },
}

/// Why a lease is invalid. No request was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LeaseError {
    /// The lease is too short (zero included).
    #[error("{lease:?} is too short, the minimum is {min:?}")]
    TooShort {
        /// The requested value.
        lease: Duration,
        /// The limit.
        min: Duration,
    },
    /// The lease is too long.
    #[error("{lease:?} is too long, the maximum is {max:?}")]
    TooLong {
        /// The requested value.
        lease: Duration,
        /// The limit.
        max: Duration,
    },
    /// The allowance for clock drift and the margin would take half of the lease or more.
    #[error(
        "drift and margin reserve {reserved:?} of {lease:?}, which is half or more; set a longer lease or a smaller \
         margin"
    )]
    ConsumedByMargin {
        /// The requested value.
        lease: Duration,
        /// The sum of drift allowance and margin.
        reserved: Duration,
    },
}

/// Why the number of participants of a barrier is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PartiesError {
    /// The number is zero.
    #[error("a barrier needs at least one participant")]
    None,
    /// The number is above the limit.
    #[error("a barrier takes at most {max} participants, not {wanted}")]
    TooMany {
        /// The requested value.
        wanted: u32,
        /// The limit.
        max: u32,
    },
    /// The barrier is already in use with a different number.
    #[error(
        "the barrier expects {stored} participants, not {wanted}; pass the same number everywhere, or reset the \
         barrier"
    )]
    Differ {
        /// The requested value.
        wanted: u32,
        /// The number stored on the server.
        stored: u32,
    },
}

/// Why an argument of a semaphore method is invalid. No request was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PermitsError {
    /// Zero permits were requested.
    #[error("at least one permit must be requested")]
    None,
    /// The number is above the limit.
    #[error("{wanted} permits are too many, at most {max} are allowed")]
    TooMany {
        /// The requested value.
        wanted: u32,
        /// The limit.
        max: u32,
    },
    /// The time to live of the semaphore is too short or too long.
    #[error("the time to live must be between a millisecond and a year")]
    Ttl,
    /// The permit id is malformed.
    #[error("a permit id is 32 lowercase hexadecimal digits, as shown by inspecting the semaphore")]
    Id,
}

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
