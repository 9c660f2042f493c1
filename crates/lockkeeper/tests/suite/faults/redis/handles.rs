//! What all kinds of handle have in common. One Redis server is the only store that offers them all.

use std::assert_matches;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockkeeper::{Error, Keeper};
use lockkeeper_testkit::RedisServer;

use crate::fixture::{hourly, runs, soon};

/// Creates a handle, and returns a call that owns it. Only a future that is `Send` fits this type.
type Prepare = fn(&Keeper) -> BoxFuture<'static, Result<(), Error>>;

macro_rules! row {
    (|$keeper:ident| $create:expr, |$handle:pat_param| $call:expr) => {
        (stringify!($create), |$keeper| {
            let $handle = $create;
            async move { $call.await.map(drop) }.boxed()
        })
    };
}

const HANDLES: [(&str, Prepare); 17] = [
    row!(|keeper| keeper.mutex("a"), |mutex| mutex.lock()),
    row!(|keeper| keeper.fair_mutex("a"), |mutex| mutex.lock()),
    row!(|keeper| keeper.spin_mutex("a"), |mutex| mutex.lock()),
    row!(|keeper| keeper.redisson_fenced_mutex("a"), |mutex| mutex.lock()),
    row!(|keeper| keeper.rwlock("a"), |lock| lock.write()),
    row!(|keeper| keeper.multi_lock(["a", "b"]), |set| set.lock()),
    row!(|keeper| keeper.any_mutex(["a", "b"]), |set| set.lock()),
    row!(|keeper| keeper.semaphore("a").permits(1), |pool| pool.acquire()),
    row!(|keeper| keeper.counting_semaphore("a"), |pool| pool.release(1)),
    row!(|keeper| keeper.latch("a"), |latch| latch.try_set_count(1)),
    row!(|keeper| keeper.barrier("a", 1), |barrier| barrier.wait()),
    row!(|keeper| keeper.election("a"), |election| election.campaign()),
    row!(|keeper| keeper.election("a").observe(), |mut seen| seen.changed()),
    row!(|keeper| keeper.election("a").stand(), |stood| next_term(stood?)),
    row!(|keeper| hourly(keeper, "a"), |job| runs(&job)),
    row!(|keeper| keeper.scan("*"), |scan| scan?.next()),
    row!(|keeper| keeper.optimistic(), |it| it?.update(&["a"], |_, _| ())),
];

async fn next_term(mut candidacy: lockkeeper::Candidacy) -> Result<(), Error> {
    while candidacy.changed().await?.is_none() {}
    Ok(())
}

async fn connect(server: &RedisServer, row: usize) -> Keeper {
    Keeper::connect(&format!("{}?prefix={row}:", server.url()))
        .await
        .unwrap()
}

#[test(wire)]
async fn each_handle_outlives_its_keeper_value() {
    let server = RedisServer::start();
    for (row, (handle, prepare)) in HANDLES.into_iter().enumerate() {
        let keeper = connect(&server, row).await;
        let call = prepare(&keeper);

        drop(keeper);

        soon(handle, call).await.expect(handle);
    }
}

#[test(wire)]
async fn each_handle_fails_after_close() {
    let server = RedisServer::start();
    for (row, (handle, prepare)) in HANDLES.into_iter().enumerate() {
        let keeper = connect(&server, row).await;
        let from_before = prepare(&keeper);

        keeper.close().await;

        for call in [from_before, prepare(&keeper)] {
            let result = soon(handle, call).await;
            assert_matches!(result, Err(Error::Closed), "{handle}");
        }
    }
}
