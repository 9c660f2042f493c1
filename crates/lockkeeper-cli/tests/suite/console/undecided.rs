//! A lock on a quorum whose state depends on a node that is down.

use lockkeeper::{Keeper, Layout, Lease, MutexGuard};
use lockkeeper_testkit::{RedisServer, independent_masters, wait_until};
use serde_json::{Value, json};
use std::time::Duration;

use super::fixture::{Console, TIMEOUT, execute, exists, run, text};
use super::listing::listed;
use super::watching::{next_change, start_watch};
use crate::exit;

const LAYOUTS: [Layout; 2] = [Layout::Redisson, Layout::Plain];

/// A quorum of three nodes. The lock "job" is held on the first two, and the first is down.
pub(super) struct UndecidedLock {
    pub(super) url: String,
    pub(super) nodes: Vec<RedisServer>,
    _guard: MutexGuard,
}

impl UndecidedLock {
    pub(super) async fn start(layout: Layout) -> Self {
        let (nodes, url) = independent_masters(3);
        let keeper = Keeper::connect(&url).await.unwrap();
        let mutex = keeper.mutex("job").layout(layout);
        let guard = mutex.lease(Lease::fixed(Duration::from_mins(10))).lock().await.unwrap();
        for node in &nodes {
            wait_until("it is stored everywhere", TIMEOUT, async || exists(node, "job").await).await;
        }

        execute(&nodes[2], &["DEL", "job"]).await;
        nodes[0].kill();
        Self {
            url,
            nodes,
            _guard: guard,
        }
    }

    #[track_caller]
    fn assert_is_reported_in(&self, lock: &Value) {
        assert_eq!(lock["state"], "unknown", "{lock}");
        assert_eq!(lock["kind"], "mutex", "{lock}");
        assert_eq!(lock["holders"], json!([]), "{lock}");
        assert_eq!(lock["silent_nodes"], json!([self.nodes[0].address()]), "{lock}");
    }
}

#[test(stores = LAYOUTS, multi_thread)]
async fn its_state_is_unknown_in_each_command(layout: Layout) {
    let lock = UndecidedLock::start(layout).await;
    let url = &lock.url;

    let shown = text(&run(url, &["show", "job"]).stdout);
    assert!(shown.starts_with("job unknown\n"), "{shown}");
    assert!(shown.contains(&lock.nodes[0].address().to_string()), "{shown}");

    let table = text(&run(url, &["ls"]).stdout);
    assert!(table.contains(" unknown"), "{table}");

    let shown = run(url, &["show", "--json", "job"]).stdout;
    lock.assert_is_reported_in(&serde_json::from_slice(&shown).unwrap());
    lock.assert_is_reported_in(&listed(url, &[])["job"]);

    let (_, watched) = next_change(&mut start_watch(url, &["--json"])).await;
    lock.assert_is_reported_in(&watched);
}

#[test(stores, multi_thread)]
async fn the_console_lists_it_and_offers_no_unlock() {
    let lock = UndecidedLock::start(Layout::Redisson).await;
    let console = Console::at(&lock.url, &[], &[]).await;

    let view = console.get("/api/locks").json();

    lock.assert_is_reported_in(&view["locks"][0]);
    assert_eq!(view["locks"][0]["can_unlock"], false);
}

#[test(stores = LAYOUTS, multi_thread)]
async fn a_forced_unlock_frees_it(layout: Layout) {
    let lock = UndecidedLock::start(layout).await;

    let output = run(&lock.url, &["unlock", "--force", "--json", "job"]);

    assert!(output.status.success(), "{output:?}");
    assert!(!exists(&lock.nodes[1], "job").await);

    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["state"], "free", "{report}");
    assert_eq!(report.get("silent_nodes"), None, "{report}");
}

#[test(stores, multi_thread)]
async fn a_forced_unlock_keeps_a_cache_entry_in_its_place() {
    let (nodes, url) = independent_masters(3);
    execute(&nodes[1], &["SET", "session", "b5d1c9c04c0f11ef", "PX", "600000"]).await;
    nodes[0].kill();

    let output = run(&url, &["unlock", "--force", "session"]);

    assert_eq!(output.status.code(), Some(exit::FAILURE), "{output:?}");
    assert!(exists(&nodes[1], "session").await);
}
