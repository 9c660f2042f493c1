//! Starts the peers on etcd and ZooKeeper.
//!
//! They all understand these requests, as far as their library has the object. `PATH` is the whole key prefix or path.
//!
//! - `OBJECT acquire PATH` waits, and returns a fencing token or `-`. A candidate is named after its thread.
//! - `OBJECT try PATH` returns whether it acquired the object.
//! - `OBJECT release PATH`
//! - `OBJECT leader PATH` returns the name of an election's leader.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use lockkeeper_testkit::{Ensemble, Store};

const FOLDER: &str = env!("CARGO_MANIFEST_DIR");

/// Another client of etcd or ZooKeeper.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Library {
    /// etcd's own package `client/v3/concurrency`.
    Go,
    /// `etcdctl lock` and `etcdctl elect`.
    Etcdctl,
    /// Apache Curator, for Java.
    Curator,
    /// kazoo, for Python.
    Kazoo,
}

impl Library {
    /// The kind of server that it needs.
    #[must_use]
    pub const fn store(self) -> Store {
        match self {
            Self::Go | Self::Etcdctl => Store::Etcd,
            Self::Curator | Self::Kazoo => Store::ZooKeeper,
        }
    }

    /// The command for a [`Peer`](crate::Peer) that connects to the first member of `ensemble`.
    #[must_use]
    pub fn command(self, ensemble: &Ensemble, session_timeout: Duration, jvm_options: &[&str]) -> Command {
        let mut command = match self {
            Self::Go => Command::new(format!("{FOLDER}/etcd/target/driver")),
            Self::Etcdctl => python_driver("etcdctl"),
            Self::Kazoo => python_driver("kazoo"),
            Self::Curator => curator_driver(jvm_options),
        };

        command.args([ensemble.address(0).to_string(), session_timeout.as_secs().to_string()]);
        if self == Self::Etcdctl {
            command.arg(ensemble.etcdctl().get_program());
        }

        command
    }
}

fn python_driver(name: &str) -> Command {
    let mut python = Command::new(format!("{FOLDER}/python/venv/bin/python"));
    python.arg(format!("{FOLDER}/python/{name}_driver.py"));
    python
}

fn curator_driver(jvm_options: &[&str]) -> Command {
    let program = match env::var_os("JAVA_HOME") {
        Some(home) if !home.is_empty() => Path::new(&home).join("bin/java"),
        _ => PathBuf::from("java"),
    };

    let mut java = Command::new(program);
    java.current_dir(format!("{FOLDER}/curator/target")).args(jvm_options);
    java.args(["-Xlog:disable", "-cp", ".:lib/*", "lockkeeper.interop.CuratorDriver"]);
    java
}
