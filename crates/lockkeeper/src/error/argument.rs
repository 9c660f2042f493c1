use std::time::Duration;

/// Why a name cannot be used. Nothing was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NameError {
    /// The name is empty.
    #[error("it is empty")]
    Empty,
    /// The name has too many bytes.
    #[error("it has {length} bytes, and at most {max} are allowed")]
    TooLong {
        /// Its length in bytes.
        length: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The name's braces are no proper hash tag.
    #[error(
        "its braces are not a valid hash tag, so a cluster would put its helper keys in another slot; use no braces, \
         or one non-empty pair as in {{orders}}:42"
    )]
    Braces,
    /// Several names were to be taken together, and there is none.
    #[error("a multi mutex needs at least one name")]
    NoNames,
    /// Too many names were to be taken together.
    #[error("a multi mutex takes at most {max} names, not {count}; use one name for a group of resources")]
    TooMany {
        /// How many different names there are.
        count: usize,
        /// The limit.
        max: usize,
    },
}

/// Why a candidate's text cannot be used. Nothing was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CandidateError {
    /// The text has too many bytes.
    #[error("it has {length} bytes, and at most {max} are allowed")]
    TooLong {
        /// Its length in bytes.
        length: usize,
        /// The limit in bytes.
        max: usize,
    },
}

/// Why a lease cannot be used. Nothing was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LeaseError {
    /// The lease is too short (zero included).
    #[error("{lease:?} is too short, the minimum is {min:?}")]
    TooShort {
        /// What was asked for.
        lease: Duration,
        /// The limit.
        min: Duration,
    },
    /// The lease is too long.
    #[error("{lease:?} is too long, the maximum is {max:?}")]
    TooLong {
        /// What was asked for.
        lease: Duration,
        /// The limit.
        max: Duration,
    },
    /// Half the lease or more would be kept back as drift and margin.
    #[error(
        "drift and margin reserve {reserved:?} of {lease:?}, which is half or more; use a longer lease or a smaller \
         margin"
    )]
    ConsumedByMargin {
        /// What was asked for.
        lease: Duration,
        /// What would be kept back.
        reserved: Duration,
    },
}

/// Why a number of parties cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PartiesError {
    /// Nobody can meet.
    #[error("a barrier needs at least one participant")]
    None,
    /// There are too many.
    #[error("a barrier takes at most {max} participants, not {wanted}")]
    TooMany {
        /// What was asked for.
        wanted: u32,
        /// The limit.
        max: u32,
    },
    /// The barrier was begun by others with another number.
    #[error(
        "the barrier expects {stored} participants, not {wanted}; use the same number everywhere, or reset the \
         barrier"
    )]
    Differ {
        /// What was asked for.
        wanted: u32,
        /// What the server has.
        stored: u32,
    },
}

/// Why a number of permits cannot be used. Nothing was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PermitsError {
    /// A hold of no permits is none.
    #[error("at least one permit must be requested")]
    None,
    /// There are too many.
    #[error("{wanted} permits are too many, at most {max} are allowed")]
    TooMany {
        /// What was asked for.
        wanted: u32,
        /// The limit.
        max: u32,
    },
    /// The life of the semaphore is too short or too long.
    #[error("the time to live must be between a millisecond and a year")]
    Ttl,
    /// The id of a permit is not one that any permit can have.
    #[error("a permit id is 32 lowercase hexadecimal digits, as shown by inspecting the semaphore")]
    Id,
}

/// Why a configuration cannot be used. The texts never hold a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum UrlError {
    /// The text is no URL that Lockkeeper understands.
    #[error("{0}")]
    Unreadable(String),
    /// A parameter behind the question mark is not known, is given twice, or has a value that it cannot have.
    #[error("{0}")]
    Parameter(String),
    /// The scheme needs something that this build or version does not have.
    #[error(
        "the scheme \"{0}\" is not supported here; use redis://, unix://, redis+sentinel://, redis+cluster:// or \
         quorum://, or for TLS rediss://, rediss+sentinel://, rediss+cluster:// or rediss+quorum://"
    )]
    Scheme(String),
    /// A `rediss://` URL in a program that was built without TLS.
    #[error("rediss:// needs TLS, but this program was built without it; enable Lockkeeper's cargo feature \"tls\"")]
    WithoutTls,
    /// A TLS setting for a connection that is in plain text, or half of a pair.
    #[error("{0}")]
    Tls(&'static str),
    /// A certificate or a key cannot be used.
    #[error("{0}")]
    Certificate(String),
    /// A server on another machine, and no credentials.
    #[error(
        "no credentials for the remote server {0}: any client that reaches it could acquire and release every lock; \
         set a user and a password, or on a closed network add allow-anonymous=true to the URL \
         (RedisConfig::allow_anonymous)"
    )]
    Anonymous(String),
    /// A limit is too short or too long, or is for another deployment.
    #[error("{0}")]
    Limit(&'static str),
}
