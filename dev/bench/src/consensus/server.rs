//! Reads the version and the counters of etcd or ZooKeeper.

use lockkeeper_testkit::ensemble::etcd_version;
use lockkeeper_testkit::{Ensemble, Store};

use crate::load::count;

/// The text after `label`, up to the next dash or the end of the line.
fn field<'a>(text: &'a str, label: &str) -> &'a str {
    let (_, rest) = text
        .split_once(label)
        .unwrap_or_else(|| panic!("no {label:?} in {text:?}"));
    rest.split(['-', '\n']).next().unwrap_or_default()
}

pub(super) async fn version(ensemble: &Ensemble) -> String {
    if ensemble.store() == Store::ZooKeeper {
        return format!("ZooKeeper {}", field(&ensemble.ask(0, "srvr").await, "version: "));
    }
    let [major, minor, patch] = etcd_version();
    let output = ensemble.etcdctl().arg("version").output().expect("etcdctl runs");
    let etcdctl = String::from_utf8_lossy(&output.stdout);
    format!(
        "etcd {major}.{minor}.{patch} (etcdctl {})",
        field(&etcdctl, "version: ")
    )
}

/// The requests that the first member has received, and the writes that it has committed.
pub(super) async fn counters(ensemble: &Ensemble) -> [f64; 2] {
    if ensemble.store() == Store::ZooKeeper {
        let status = ensemble.ask(0, "srvr").await;
        let number = |(label, radix)| count(u64::from_str_radix(field(&status, label), radix).expect("a number"));
        return [("Received: ", 10), ("Zxid: 0x", 16)].map(number);
    }
    let metrics = ensemble.ask(0, "GET /metrics HTTP/1.0\r\n\r\n").await;
    [
        "grpc_server_msg_received_total",
        "etcd_server_proposals_committed_total",
    ]
    .map(|name| {
        let lines = metrics.lines().filter(|line| line.starts_with(name));
        lines
            .filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok())
            .sum()
    })
}
