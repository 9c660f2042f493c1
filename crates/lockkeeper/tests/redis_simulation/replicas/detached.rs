//! The replicas confirm the release of a detached hold, which a failover would otherwise bring back for its whole time.

use std::assert_matches;

use futures_util::future::join_all;
use lockkeeper::{Error, Layout};
use lockkeeper_redis_model::Fault;
use tokio::time::sleep;

use super::{replicated, replicated_without_failover, stall_replica};
use crate::fixture::{MASTER, ms, secs};

#[test(paused)]
async fn no_reported_release_comes_undone_in_a_forced_failover() {
    let model = replicated();
    let client = model.connect("").await.unwrap();
    let pipeline = async |number: u32| {
        let mutex = client.mutex(format!("deploy:{number}"));
        let hold = mutex.lock().await.unwrap().detach(secs(1_800)).await.unwrap();
        sleep(secs(1) + ms(200) * number).await;
        model.connect_lazy("").mutex(mutex.name()).release(&hold).await.unwrap();
        mutex
    };
    let failover = async {
        sleep(secs(1)).await;
        model.fail_over(model.deployment.sentinels().start);
    };

    let (mutexes, ()) = tokio::join!(join_all((0..20).map(pipeline)), failover);

    sleep(secs(30)).await;
    for mutex in mutexes {
        assert!(!mutex.is_locked().await.unwrap(), "{}", mutex.name());
    }
}

/// The second call finds the hold gone, but only on the master. Its new connection has written nothing else.
#[test(paused)]
async fn a_release_that_finds_nothing_is_confirmed_too() {
    for (layout, is_full) in [Layout::Redisson, Layout::Plain]
        .map(|it| [(it, false), (it, true)])
        .concat()
    {
        let model = replicated_without_failover();
        let mutex = || {
            model
                .connect_lazy("replicas=1")
                .mutex("a")
                .layout(layout)
                .max_wait(secs(3))
        };
        let hold = mutex().lock().await.unwrap().detach(secs(1_800)).await.unwrap();
        if is_full {
            model.begin(Fault::OutOfMemory(MASTER));
        }
        stall_replica(&model);

        for _ in 0..2 {
            assert_matches!(mutex().release(&hold).await, Err(Error::Unconfirmed { .. }));
        }

        model.heal();
        sleep(secs(5)).await;
        assert_matches!(mutex().release(&hold).await, Err(Error::Lost { .. }));
    }
}

#[test(paused)]
async fn a_slow_replica_does_not_hide_a_loss() {
    for (parameters, stalled_for) in [("", 1), ("", 3), ("", 20), ("replicas=1", 1), ("replicas=1", 7)] {
        let model = replicated_without_failover();
        let mutex = model.connect(parameters).await.unwrap().mutex("a").max_wait(secs(60));
        let hold = mutex.lock().await.unwrap().detach(secs(5)).await.unwrap();
        sleep(secs(10)).await;

        stall_replica(&model);
        let heal = async {
            sleep(secs(stalled_for)).await;
            model.heal();
        };
        let (released, ()) = tokio::join!(mutex.release(&hold), heal);

        assert_matches!(released, Err(Error::Lost { .. }), "{parameters} {stalled_for}");
    }
}
