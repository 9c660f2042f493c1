//! What a test may need besides a Redis server.

use std::process::Command;
use std::sync::OnceLock;

use crate::skip::is_available;

/// Returns from a test unless a [`Store`](crate::Store) or another [`Need`] is available.
#[macro_export]
macro_rules! needs {
    ($need:expr) => {
        if !$need.is_available() {
            return;
        }
    };
}

/// What a test may need besides a Redis server or a [`Store`](crate::Store).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// A Redis server that was built with TLS.
    Tls,
    /// Linux and the compiler for [a server's own clock](crate::ServerBuilder::own_clock).
    CCompiler,
    /// A Redis server whose clock [can be stopped](crate::RedisServer::stop_clock).
    StoppedClock,
    /// The program `openssl`.
    OpenSsl,
    /// A PostgreSQL server.
    #[cfg(feature = "full")]
    Postgres,
    /// PgBouncer, and a PostgreSQL server.
    #[cfg(feature = "full")]
    PgBouncer,
}

impl Need {
    /// Ends the running test as skipped unless this is available. A fixture calls it before it starts a server.
    pub fn require(self) {
        crate::lanes::before_a_server_starts(|| self.is_available());
    }

    /// Whether it is installed. See [`is_available`] for what happens if not.
    #[must_use]
    pub fn is_available(self) -> bool {
        match self {
            Self::Tls => crate::RedisServer::builder().can_speak_tls(),
            Self::CCompiler => is_available("Linux with a C compiler", crate::server::has_c_compiler()),
            Self::StoppedClock => {
                Self::CCompiler.is_available()
                    && is_available(
                        "a server whose clock can be stopped",
                        *CLOCK_STOPS.get_or_init(clock_stops),
                    )
            }
            Self::OpenSsl => is_available("openssl", Command::new("openssl").arg("version").output().is_ok()),
            #[cfg(feature = "full")]
            Self::Postgres => crate::postgres::is_server_available(),
            #[cfg(feature = "full")]
            Self::PgBouncer => crate::postgres::is_pooler_available(),
        }
    }
}

static CLOCK_STOPS: OnceLock<bool> = OnceLock::new();

fn clock_stops() -> bool {
    const AT: (u64, u64) = (2_000_000_000, 0);
    let server = crate::RedisServer::builder().own_clock().start();
    server.stop_clock(AT.0 * 1_000_000);

    let client = redis::Client::open(server.url()).expect("a valid URL");
    let mut connection = client.get_connection().expect("the server answers");
    (0..100).all(|_| {
        redis::cmd("TIME")
            .query(&mut connection)
            .is_ok_and(|time: (u64, u64)| time == AT)
    })
}
