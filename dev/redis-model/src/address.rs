//! The addresses and the host name by which clients find the servers.
//!
//! All clients share one runtime, so a lookup or a new connection does not say which process has made it. Each process
//! therefore sees the network under addresses of its own: `10.PROCESS.0.HOST`, and the name `redis.PROCESS.test`. The
//! servers use a process's addresses in their replies to it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::RedisWorld;
use crate::world::World;

/// The number of a server or a sentinel.
pub type NodeId = usize;

/// The number of a client process.
pub type ProcessId = u8;

/// The port of every server and sentinel.
pub(crate) const PORT: u16 = 6379;

const PROXY_HOST: u8 = 250;
const SENTINEL_SERVICE_HOST: u8 = 251;

/// What a client's URL can name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entrance {
    /// The address of a node.
    Node(NodeId),
    /// A host name, which the operator [points](RedisWorld::point_name) at servers.
    Name,
    /// A proxy, whose new connections the operator [points](RedisWorld::point_proxy) at a server.
    Proxy,
    /// An address that gives each connection to any sentinel that is up.
    SentinelService,
}

/// The process that connects to an address, and the node that is there, if any.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    pub(crate) process: ProcessId,
    pub(crate) node: Option<NodeId>,
}

pub(crate) const fn ip_of(process: ProcessId, host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, process, 0, host)
}

impl RedisWorld {
    /// The `host:port` that this process writes into its URL.
    #[must_use]
    pub fn address(&self, process: ProcessId, entrance: Entrance) -> String {
        let host = match entrance {
            Entrance::Node(node) => self.world().nodes[node].host,
            Entrance::Name => return format!("redis.{process}.test:{PORT}"),
            Entrance::Proxy => PROXY_HOST,
            Entrance::SentinelService => SENTINEL_SERVICE_HOST,
        };
        format!("{}:{PORT}", ip_of(process, host))
    }

    /// Looks a host name up.
    ///
    /// # Panics
    /// If the name is not from [`address`](Self::address).
    #[must_use]
    pub fn resolve(&self, name: &str) -> Vec<SocketAddr> {
        let process = name.split('.').nth(1).and_then(|process| process.parse().ok());
        let process = process.expect("a name of this world");

        let world = self.world();
        let nodes = world.history.answer_of_resolver(process, world.now);
        let address = |node: &NodeId| (ip_of(process, world.nodes[*node].host), PORT).into();
        nodes.iter().map(address).collect()
    }
}

impl World {
    pub(crate) fn target_of(&mut self, address: SocketAddr) -> Target {
        let IpAddr::V4(ip) = address.ip() else {
            panic!("{address} is not in this world");
        };
        let [_, process, _, host] = ip.octets();

        let node = match host {
            PROXY_HOST => Some(self.proxied),
            SENTINEL_SERVICE_HOST => {
                let sentinels = self.deployment.sentinels();
                let up: Vec<_> = sentinels.filter(|sentinel| !self.is_down(*sentinel)).collect();
                self.random.choice(up)
            }
            _ => self.nodes.iter().position(|node| node.host == host),
        };
        Target { process, node }
    }
}
