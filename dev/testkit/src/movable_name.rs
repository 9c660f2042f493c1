//! Host names that a test can point to another address, in the private mount namespace of `.ci/packets`.

use std::fmt;
use std::fs::{self, File};
use std::net::IpAddr;
use std::os::unix::fs::FileExt;
use std::sync::{LazyLock, Mutex};

use tempfile::NamedTempFile;

use crate::network::{assert_own_namespace, run};

/// A copy of `/etc/hosts`, which is mounted over that file.
static HOSTS: LazyLock<Mutex<File>> = LazyLock::new(|| {
    assert_own_namespace("mnt");
    let copy = NamedTempFile::new().expect("a temporary file");
    fs::copy("/etc/hosts", &copy).expect("a hosts file");
    run("mount", &["--bind", &copy.path().to_string_lossy(), "/etc/hosts"]);
    Mutex::new(copy.into_file())
});

/// A name below `lockkeeper.test` that the system's resolver knows.
#[derive(Debug)]
pub struct MovableName {
    /// Where its line begins in the hosts file.
    offset: u64,
}

impl MovableName {
    /// Creates a new name for this address.
    ///
    /// # Panics
    ///
    /// Unless this process was started in a new mount namespace, so that the machine's own file stays as it is.
    #[must_use]
    pub fn of(address: IpAddr) -> Self {
        let hosts = HOSTS.lock().expect("no panic under this lock");
        let offset = hosts.metadata().expect("an open file").len();
        let name = Self { offset };
        name.write(&hosts, address);
        name
    }

    /// Lets later lookups return this address.
    pub fn move_to(&self, address: IpAddr) {
        self.write(&HOSTS.lock().expect("no panic under this lock"), address);
    }

    /// The line has a fixed length and is overwritten in place, so that a concurrent lookup misses no name.
    fn write(&self, hosts: &File, address: IpAddr) {
        let line = format!("\n{address:39} {self}\n");
        hosts.write_all_at(line.as_bytes(), self.offset).expect("our own file");
    }
}

impl fmt::Display for MovableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "host-{}.lockkeeper.test", self.offset)
    }
}
