//! Tests that apply only to etcd.

mod access;
mod bursts;
mod groups;
mod keys;
mod members;
mod sizes;
mod watches;

use std::time::Duration;

use lockkeeper::{Error, Keeper, Lease, MutexGuard};
use lockkeeper_testkit::{Ensemble, Store, wait_until, with_parameters};

use super::enqueue;
use crate::fixture::{LASTING, LONG_TIMEOUT};

/// Runs `etcdctl` with the words of `line`, and returns its output.
fn etcdctl(server: &Ensemble, line: &str) -> String {
    let output = server
        .etcdctl()
        .args(["--dial-timeout=30s", "--command-timeout=30s"])
        .args(line.split(' '))
        .output()
        .unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The keys under a prefix, oldest first.
fn stored_keys(server: &Ensemble, prefix: &str) -> Vec<String> {
    let listed = etcdctl(server, &format!("get --prefix --keys-only --sort-by=CREATE {prefix}"));
    listed
        .lines()
        .filter(|line| !line.is_empty())
        .map(str::to_owned)
        .collect()
}

/// The shared server, a path of its own, and keepers that use the path.
async fn shared<const N: usize>() -> (&'static Ensemble, String, [Keeper; N]) {
    let server = Ensemble::shared(Store::Etcd).await;
    let root = server.fresh_root();
    let keepers = keepers(&(server.url() + &root)).await;
    (server, root, keepers)
}

/// Opens the keeper's session of this lease, so that the next call sends only its own requests.
async fn open_session(keeper: &Keeper, lease: Lease) -> MutexGuard {
    let mutex = keeper
        .mutex(format!("row of a session {}", fastrand::u64(..)))
        .lease(lease);
    mutex.lock().await.unwrap()
}

async fn keepers<const N: usize>(url: &str) -> [Keeper; N] {
    let url = with_parameters(url, LASTING);
    let connected = futures_util::future::try_join_all([&*url; N].map(Keeper::connect)).await;
    connected.unwrap().try_into().unwrap()
}

/// The sum of the server's metrics whose line contains all `parts`.
async fn metric(server: &Ensemble, parts: &[&str]) -> u64 {
    let metrics = server.ask(0, "GET /metrics HTTP/1.0\r\n\r\n").await;
    let lines = metrics
        .lines()
        .filter(|line| parts.iter().all(|part| line.contains(part)));
    lines
        .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
        .sum()
}

async fn wait_for_watches(server: &Ensemble, count: u64) {
    wait_until("the number of watches", LONG_TIMEOUT, async || {
        let found = metric(server, &["mvcc_watcher_total"]).await;
        if found == count { Ok(()) } else { Err(found) }
    })
    .await;
}
