//! Loopback ports that parallel tests cannot take from each other.

use std::collections::BTreeSet;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::Range;
use std::sync::{LazyLock, Mutex};

use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::unistd::geteuid;

/// Below the ports that Linux and macOS assign to outgoing connections and to listeners on port 0.
const PORTS: Range<u16> = 10_000..32_768;

/// Returns a loopback address on which nothing listens, and which no running test process has been given.
///
/// The port therefore stays free while a test's server starts or is down. With a port assigned by the kernel, a client
/// of a killed server could reach the server of another test.
///
/// # Panics
///
/// If it finds no free port.
#[must_use]
pub fn free_address() -> SocketAddr {
    random_ports(PORTS).find_map(reserve).expect("a free loopback port")
}

/// Like [`free_address`], for a Redis cluster node. Also reserves the port of its bus, which is fixed before Redis 7.
pub(crate) fn free_cluster_address() -> SocketAddr {
    const BUS_OFFSET: u16 = 10_000;
    random_ports(PORTS.start..PORTS.end - BUS_OFFSET)
        .find_map(|port| reserve(port).filter(|_| reserve(port + BUS_OFFSET).is_some()))
        .expect("two free loopback ports")
}

/// Random, so that few of the tried ports are taken.
fn random_ports(ports: Range<u16>) -> impl Iterator<Item = u16> {
    // The thread's own generator may have a constant seed.
    let mut random = fastrand::Rng::with_seed(RandomState::new().hash_one(0));
    ports.clone().map(move |_| random.u16(ports.clone()))
}

/// Returns the address of a port, unless it is in use or was reserved before.
fn reserve(port: u16) -> Option<SocketAddr> {
    static USED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let is_new = USED.lock().expect("no panic under this lock").insert(port);
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    // A trial listener could outlive its drop, in a child process that another thread is just starting.
    (is_new && lock_for_this_process(port) && TcpStream::connect(address).is_err()).then_some(address)
}

/// Locks the port's byte in a file that all test processes of this user share. The lock ends with the process.
#[allow(
    clippy::cast_possible_truncation,
    reason = "the constants are small, and their types vary by platform"
)]
fn lock_for_this_process(port: u16) -> bool {
    static PORT_LOCKS: LazyLock<File> = LazyLock::new(|| {
        let path = std::env::temp_dir().join(format!("lockkeeper-test-ports-{}", geteuid()));
        File::create(path).expect("a file in the temporary folder")
    });

    let byte = libc::flock {
        l_type: libc::F_WRLCK as _,
        l_whence: libc::SEEK_SET as _,
        l_start: port.into(),
        l_len: 1,
        l_pid: 0,
    };
    fcntl(&*PORT_LOCKS, FcntlArg::F_SETLK(&byte)).is_ok()
}
