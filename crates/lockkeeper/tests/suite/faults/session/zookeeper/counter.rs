//! A name that is never empty uses up the 32-bit counter with which ZooKeeper numbers its entries.

use lockkeeper_testkit::{Ensemble, Store};
use zookeeper_client::{Acls, Client, CreateMode};

use super::connect;
use crate::fixture::{soon, spawn, wait_for, wait_for_quiet_waiters};

/// Enough for the keeper to mirror the queue.
const WAITERS: usize = 24;

/// Other clients at the head of the queue. Behind just one, a waiter would take its removal as a grant, without a read.
const FOREIGN: usize = 2;

/// The numbers run out while the first queue is mirrored, and the second queue gets none.
#[test(stores, multi_thread)]
async fn a_long_queue_is_served_in_order_after_its_counter_is_full() {
    let server = Ensemble::start(Store::ZooKeeper, 1).await;
    let plain_client = async || Client::connect(&server.address(0).to_string()).await.unwrap();
    let persistent = CreateMode::Persistent.with_acls(Acls::anyone_all());
    for path in ["/locks", "/locks/old"] {
        plain_client().await.create(path, &[], &persistent).await.unwrap();
    }
    server.restart_with_counter("/locks/old", i32::MAX - 21).await;

    let client = plain_client().await;
    let entries = async || client.list_children("/locks/old").await.unwrap();
    let keeper = connect(&format!("{}/locks", server.url())).await;
    let sequential = CreateMode::PersistentSequential.with_acls(Acls::anyone_all());
    for _ in 0..FOREIGN {
        client.create("/locks/old/lock-", &[], &sequential).await.unwrap();
    }

    let mut last_token = None;
    for round in 0..2 {
        let foreign = entries().await;
        let mut waiters = Vec::new();
        for ahead in FOREIGN..FOREIGN + WAITERS {
            let mutex = keeper.fair_mutex("old");
            waiters.push(spawn(async move { mutex.lock().await }));
            wait_for("the waiter's entry", async || entries().await.len() > ahead).await;
        }
        wait_for_quiet_waiters(&keeper, WAITERS).await;

        // Both queue up again at once, which changes neither `cversion` nor the number of children.
        let mut requeue = client.new_multi_writer();
        for (number, old) in foreign.iter().enumerate() {
            let new = format!("/locks/old/{round}-{number}-lock-");
            requeue.add_delete(&format!("/locks/old/{old}"), None).unwrap();
            requeue.add_create(&new, &[], &sequential).unwrap();
        }
        requeue.commit().await.unwrap();

        for waiter in waiters {
            let guard = soon("the next holder", waiter).await.unwrap().unwrap();
            assert_eq!(keeper.stats().held, 1);
            assert!(last_token.replace(guard.token()) < Some(guard.token()));
            guard.unlock().await.unwrap();
        }
    }

    let last_number = i32::MAX.to_string();
    let is_full = entries().await.iter().any(|entry| entry.ends_with(&last_number));
    assert!(is_full, "the counter was not planted");
}
