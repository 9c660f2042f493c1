//! Tests how much memory a long queue takes in the process of its waiters.

use std::{env, fs};

use lockkeeper_testkit::{Store, lanes, wait_until};
use zookeeper_client::{Acls, Client, CreateMode};

use super::connect;
use crate::fixture::{LONG_TIMEOUT, RelayedNamespace, spawn};

const URL_VARIABLE: &str = "LOCKKEEPER_QUEUE_URL";

const WAITERS: i32 = 200;

/// A waiter takes about 20 KiB, and a copy of the queue would add about 75.
const MAX_KIB_PER_WAITER: i32 = 50;

/// Each entry has its name in its key, so a long name makes a copy of the queue easy to see.
fn long_name() -> String {
    "q".repeat(500)
}

fn heap_kib() -> i32 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Enqueues the waiters one at a time, and prints how much memory each has taken.
#[test(worker)]
async fn enqueue_waiters() {
    let url = env::var(URL_VARIABLE).unwrap();
    let keeper = connect(&url).await;
    let client = Client::connector().with_session_timeout(LONG_TIMEOUT);
    let client = client.connect(url.trim_start_matches("zookeeper://")).await.unwrap();

    let name = long_name();
    let path = format!("/{}", long_name());
    let _guard = keeper.fair_mutex(&name).lock().await.unwrap();

    let children = async || client.check_stat(&path).await.unwrap().unwrap().num_children;
    let children_before = children().await;
    let kib_before = heap_kib();

    for count in 1..=WAITERS {
        let mutex = keeper.fair_mutex(&name);
        spawn(async move { mutex.lock().await });
        wait_until("the next waiter", LONG_TIMEOUT, async || {
            children().await == children_before + count
        })
        .await;
    }

    println!("{}", (heap_kib() - kib_before) / WAITERS);
}

/// Other tests share the memory of this process, so the waiters get one of their own.
#[test(stores)]
async fn waiters_keep_no_copy_of_the_queue() {
    let namespace = RelayedNamespace::on(Store::ZooKeeper).await;

    // A waiter usually gets only the few entries that matter to it, chosen by their sequence numbers. A node with the
    // highest possible number means that those have overflowed, so each waiter gets the whole queue, and must drop it.
    let last = namespace.path(&format!("{}/z-lock-2147483647", long_name()));
    let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
    namespace.zookeeper_client().await.mkdir(&last, &options).await.unwrap();

    let mut worker = lanes::worker("faults::session::zookeeper::memory::enqueue_waiters");
    let output = worker.env(URL_VARIABLE, namespace.url()).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let kib: i32 = String::from_utf8_lossy(&output.stdout).trim().parse().unwrap();
    assert!(kib < MAX_KIB_PER_WAITER, "{kib} KiB for each waiter");
}
