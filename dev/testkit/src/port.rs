//! Loopback ports that parallel tests cannot take from each other.

use std::collections::BTreeSet;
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
    static USED: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    // Random, so that two test processes seldom choose the same port.
    std::iter::repeat_with(|| fastrand::u16(PORTS))
        .take(PORTS.len())
        .filter(|port| USED.lock().expect("no panic under this lock").insert(*port))
        .map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
        // A trial listener could outlive its drop, in a child process that another thread is just starting.
        .find(|address| TcpStream::connect(address).is_err())
        .expect("a free loopback port")
}
