//! Starts the Redisson peer.

use std::env;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use lockkeeper_testkit::RedisServer;

use crate::Peer;

/// Environment variable that names the version of Redisson.
pub const VERSION_VARIABLE: &str = "LOCKKEEPER_REDISSON";

/// The version of Redisson that the tests run with.
#[must_use]
pub fn version() -> String {
    env::var(VERSION_VARIABLE).unwrap_or_else(|_| "4.9.0".to_owned())
}

/// Whether each unlock leaves a latch key behind, for up to 20 seconds.
#[must_use]
pub fn leaves_latches() -> bool {
    version().starts_with("3.")
}

/// Redisson's timeout settings.
#[derive(Debug, Clone, Copy)]
pub struct Times {
    /// The default lease, which is renewed after each third.
    pub watchdog: Duration,
    /// How long the fair queue keeps a waiter that has no wait timeout of its own.
    pub fair_wait: Duration,
}

impl Default for Times {
    /// Redisson's defaults.
    fn default() -> Self {
        Self {
            watchdog: Duration::from_secs(30),
            fair_wait: Duration::from_mins(5),
        }
    }
}

/// Starts a Java process with a Redisson client for this server.
///
/// # Panics
///
/// If the driver was not built, or does not start.
#[must_use]
#[track_caller]
pub fn start(server: &RedisServer, times: Times) -> Peer {
    let archive_option = format!("-XX:SharedArchiveFile={}", CLASS_ARCHIVE.display());
    Peer::start(java(server, times, &archive_option))
}

/// The driver's classes, parsed and verified once. Each test starts a JVM, and loading classes is most of that cost.
///
/// A JVM that cannot use the archive loads its classes as usual.
static CLASS_ARCHIVE: LazyLock<PathBuf> = LazyLock::new(|| {
    let archive = build_folder().join("classes.jsa");
    let archive_option = format!("-XX:ArchiveClassesAtExit={}", archive.display());
    let server = RedisServer::start();

    // The driver connects, finds its input closed and exits.
    let mut driver = java(&server, Times::default(), &archive_option);
    driver.output().expect("a JVM that starts");
    archive
});

fn build_folder() -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "java", "target", &version()]
        .iter()
        .collect()
}

/// The command that runs the driver.
#[track_caller]
fn java(server: &RedisServer, times: Times, archive_option: &str) -> Command {
    let version = version();
    let built = build_folder();
    let driver = built.join("driver.jar");
    assert!(
        driver.is_file(),
        "the driver for Redisson {version} is not built: run dev/interop/test"
    );

    let mut path = OsString::from(driver);
    path.push(":");
    path.push(built.join("lib").join("*"));

    let mut command = Command::new(env::var_os("JAVA").unwrap_or_else(|| "java".into()));
    command
        // Optimise for start-up time, since the tests are short.
        .args([
            "-XX:TieredStopAtLevel=1",
            "-XX:+UseSerialGC",
            // The Netty of Redisson 3 uses `Unsafe`, and each start would warn of it.
            "--sun-misc-unsafe-memory-access=allow",
            "-Xshare:auto",
            "-Xmx256m",
            // The JVM logs to standard output, where the driver's replies are.
            "-Xlog:disable",
            archive_option,
        ])
        .arg("-cp")
        .arg(path)
        .arg("lockkeeper.interop.Driver")
        .arg(format!("redis://{}", server.address()))
        .arg(times.watchdog.as_millis().to_string())
        .arg(times.fair_wait.as_millis().to_string());
    command
}
