//! Counts the console's open connections per client address, so that one client cannot take all of them.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, PoisonError};

/// The number of open connections by peer.
#[derive(Clone, Debug, Default)]
pub(super) struct Peers(Arc<Mutex<HashMap<IpAddr, usize>>>);

/// One counted connection. Dropping it lowers the count.
#[derive(Debug)]
pub(super) struct PeerConnection {
    peers: Peers,
    peer: IpAddr,
}

impl Peers {
    /// Counts one more connection, unless this peer already has `max`.
    pub(super) fn count(&self, address: IpAddr, max: usize) -> Option<PeerConnection> {
        let peer = network(address);
        let mut counts = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry(peer).or_default();
        if *count >= max {
            return None;
        }

        *count += 1;
        Some(PeerConnection {
            peers: self.clone(),
            peer,
        })
    }
}

impl Drop for PeerConnection {
    fn drop(&mut self) {
        let mut counts = self.peers.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = counts.get_mut(&self.peer) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.peer);
            }
        }
    }
}

/// The address under which a client is counted. For IPv6 that is the /64 prefix, because a client can choose the rest.
pub(crate) fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use super::Peers;

    #[test]
    fn each_network_has_its_own_count() {
        let peers = Peers::default();
        let count = |address: &str| peers.count(address.parse().expect("an address"), 2);

        let first = count("2001:db8::1");
        let _second = count("2001:db8::2").expect("the second");
        assert!(count("2001:db8::3").is_none() && count("2001:db8:0:1::3").is_some());

        drop(first);
        assert!(count("2001:db8::3").is_some());

        let _mapped = [count("::ffff:10.0.0.1"), count("10.0.0.1")].map(|counted| counted.expect("within the limit"));
        assert!(count("10.0.0.1").is_none() && count("10.0.0.2").is_some());

        drop((_mapped, _second));
        assert!(peers.0.lock().expect("not poisoned").is_empty());
    }
}
