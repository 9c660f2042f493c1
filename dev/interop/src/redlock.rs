//! Starts the Redlock peers for Go and JavaScript.

use std::path::PathBuf;
use std::process::Command;

use lockkeeper_testkit::RedisServer;

use crate::Peer;

/// A Redlock implementation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Make {
    /// redsync, for Go.
    Redsync,
    /// node-redlock, for JavaScript.
    NodeRedlock,
}

/// Starts a process with a client for each of these servers.
///
/// # Panics
///
/// If it was not built, or does not start.
#[must_use]
#[track_caller]
pub fn start(make: Make, servers: &[RedisServer]) -> Peer {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("redlock");
    let mut command = match make {
        Make::Redsync => {
            let driver = folder.join("go").join("target").join("driver");
            assert!(driver.exists(), "redsync is not built: run dev/interop/test");
            Command::new(driver)
        }
        Make::NodeRedlock => {
            let modules = folder.join("node").join("node_modules");
            assert!(modules.exists(), "there is no node-redlock: run dev/interop/test");
            let mut node = Command::new("node");
            node.arg(folder.join("node").join("driver.js"));
            node
        }
    };

    command.args(servers.iter().map(|server| server.address().to_string()));
    Peer::start(command)
}
