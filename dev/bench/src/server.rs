//! Starts the server of a store, and reads what the clients cost it.

use std::net::SocketAddr;
use std::process::Command;

use clap::ValueEnum;
use lockkeeper_testkit::ensemble::{self, etcd_version};
use lockkeeper_testkit::{Ensemble, RedisServer};

use crate::figure::{Figure, Figures};

const INSTALLER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../.ci/stores");

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "lower")]
pub(crate) enum Store {
    Redis,
    Etcd,
    ZooKeeper,
}

/// A single server. etcd and ZooKeeper sync each write to the disk.
#[derive(Debug)]
pub(crate) enum Server {
    Redis(RedisServer),
    Etcd(Ensemble),
    ZooKeeper(Ensemble),
}

impl Server {
    pub(crate) async fn start(store: Store) -> Self {
        let ensemble = async |store| {
            // A failure may concern only the other store. Otherwise the start of the server reports it.
            let _ = Command::new(INSTALLER).stdout(std::io::stderr()).status();
            Ensemble::builder(store).durable().start().await
        };
        match store {
            Store::Redis => Self::Redis(RedisServer::start()),
            Store::Etcd => Self::Etcd(ensemble(ensemble::Store::Etcd).await),
            Store::ZooKeeper => Self::ZooKeeper(ensemble(ensemble::Store::ZooKeeper).await),
        }
    }

    pub(crate) const fn store(&self) -> Store {
        match self {
            Self::Redis(_) => Store::Redis,
            Self::Etcd(_) => Store::Etcd,
            Self::ZooKeeper(_) => Store::ZooKeeper,
        }
    }

    /// The server's name and version.
    pub(crate) async fn title(&self) -> String {
        match self {
            Self::Redis(server) => server.version().to_string(),
            Self::Etcd(_) => format!("etcd {}", etcd_version().map(|part| part.to_string()).join(".")),
            Self::ZooKeeper(ensemble) => format!("ZooKeeper {}", field(&ensemble.ask(0, "srvr").await, "version: ")),
        }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        match self {
            Self::Redis(server) => server.address(),
            Self::Etcd(ensemble) | Self::ZooKeeper(ensemble) => ensemble.address(0),
        }
    }

    /// The URL for the server's own address, or for that of a relay.
    pub(crate) fn url(&self, address: SocketAddr) -> String {
        match self {
            Self::Redis(_) => format!("redis://{address}"),
            Self::Etcd(ensemble) | Self::ZooKeeper(ensemble) => ensemble.url_of(&[address]) + "/bench",
        }
    }

    /// The process id of a Redis server.
    pub(crate) fn pid(&self) -> Option<u32> {
        let Self::Redis(server) = self else { return None };
        Some(server.pid())
    }

    /// The costs that the server has counted since its start.
    pub(crate) async fn totals(&self) -> Figures {
        match self {
            Self::Redis(server) => {
                let info: String = server.query(redis::cmd("INFO").arg("cpu")).await;
                let seconds = number(&info, "used_cpu_sys:") + number(&info, "used_cpu_user:");
                [(Figure::ServerTime, seconds * 1e6)].into()
            }
            Self::Etcd(ensemble) => {
                let metrics = ensemble.ask(0, "GET /metrics HTTP/1.0\r\n\r\n").await;
                let sum = |name: &str| -> f64 {
                    let lines = metrics.lines().filter(|line| line.starts_with(name));
                    lines
                        .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
                        .sum()
                };
                let requests = sum("grpc_server_msg_received_total");
                let writes = sum("etcd_server_proposals_committed_total");
                [(Figure::Requests, requests), (Figure::Writes, writes)].into()
            }
            Self::ZooKeeper(ensemble) => {
                let status = ensemble.ask(0, "srvr").await;
                // A single server has the epoch 0, so the id of its last transaction is their number.
                let writes = u32::from_str_radix(field(&status, "Zxid: 0x"), 16).expect("a transaction id");
                let requests = number(&status, "Received: ");
                [(Figure::Requests, requests), (Figure::Writes, writes.into())].into()
            }
        }
    }

    /// Deletes all keys of a Redis server, and returns the bytes that they occupied.
    pub(crate) async fn flush(&self) -> Option<f64> {
        let Self::Redis(server) = self else { return None };
        let (mut commands, mut connection) = (redis::pipe(), server.connection().await);
        commands.atomic().cmd("DBSIZE").cmd("INFO").arg("memory");
        commands.cmd("FLUSHALL").arg("SYNC").ignore().cmd("INFO").arg("memory");
        let replies = commands.query_async(&mut connection).await;
        let (keys, before, after): (u64, String, String) = replies.expect("the server answers");
        // The flush also frees a few hundred bytes that belong to no key.
        let bytes = number(&before, "used_memory:") - number(&after, "used_memory:");
        Some(if keys == 0 { 0.0 } else { bytes.max(0.0) })
    }
}

/// The text after `label`, up to the next dash or the end of the line.
fn field<'a>(text: &'a str, label: &str) -> &'a str {
    let (_, rest) = text
        .split_once(label)
        .unwrap_or_else(|| panic!("no {label:?} in {text:?}"));
    rest.split(['-', '\r', '\n']).next().unwrap_or_default()
}

fn number(text: &str, label: &str) -> f64 {
    field(text, label).parse().expect("the field is a number")
}
