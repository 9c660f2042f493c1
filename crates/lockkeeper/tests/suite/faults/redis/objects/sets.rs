//! All of several locks on two servers that have several names.

use std::sync::Arc;

use futures_util::future::join_all;
use lockkeeper::{Keeper, MultiLock};
use lockkeeper_testkit::RedisServer;
use tokio::time::{sleep, timeout};

use crate::fixture::{ALL_ROUNDS, ms, spawn};

/// The two kinds of caller sort the servers in opposite orders, and each kind fills the queue of its first one.
#[test(long, multi_thread)]
async fn crowds_that_know_two_servers_by_other_hosts_all_finish() {
    let servers = [RedisServer::start(), RedisServer::start()];
    let (inside, mut callers) = (Arc::new(tokio::sync::Mutex::new(())), Vec::new());
    for process in 0..12 {
        let (mut both, mut hosts) = (MultiLock::new(), ["127.0.0.1", "localhost"]);
        hosts.rotate_left(process % 2);
        for (server, host) in servers.iter().zip(hosts) {
            let keeper = Keeper::connect(&format!("redis://{host}:{}", server.address().port())).await;
            both = both.mutex(keeper.unwrap().mutex("order"));
        }
        callers.extend((0..8).map(|_| (both.clone(), Arc::clone(&inside))));
    }
    let rounds = callers.into_iter().map(|(both, inside)| {
        spawn(async move {
            for _ in 0..3 {
                let guard = both.lock().await.unwrap();
                let _alone = inside.try_lock().expect("one holder");
                assert!(guard.tokens().count() == 2 && guard.token("order").is_none());
                sleep(ms(1)).await;
            }
        })
    });
    for finished in timeout(ALL_ROUNDS, join_all(rounds)).await.unwrap() {
        finished.unwrap();
    }
}
