//! Loopback ports that parallel tests cannot take from each other.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::ops::Range;
use std::sync::Mutex;

/// Below the ports that Linux and macOS assign to outgoing connections and to listeners on port 0.
const PORTS: Range<u16> = 10_000..32_768;

/// Returns a loopback address on which nothing listens, and never the same one twice in a process.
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

/// Random, so that two test processes seldom choose the same port.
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
    (is_new && TcpStream::connect(address).is_err()).then_some(address)
}
