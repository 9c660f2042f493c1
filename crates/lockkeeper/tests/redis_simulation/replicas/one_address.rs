//! A plain `redis://`, behind which replicas come and go.

use lockkeeper::{Error, Layout, Lease, LossReason};
use lockkeeper_redis_model::{Deployment, Fault, Topology};
use tokio::time::sleep;

use super::Replicas::{Automatic, Strict};
use super::{client, stall_replica, wait_for_replica};
use crate::fixture::{MASTER, Model, REPLICA, Setup, ms, secs, soon};

#[test(paused)]
async fn a_keeper_waits_for_no_replica_until_one_is_added() {
    // These servers begin as unrelated masters.
    let model = Model::of(Setup::Server, Deployment::new(Topology::Quorum, 0), 1);
    let client = client(&model, Automatic).await;
    let lock_once = async || client.mutex("name").lock().await?.unlock().await;

    lock_once().await.unwrap();
    assert_eq!(model.count(&client, "WAIT"), 0);

    model.demote(REPLICA, MASTER);
    wait_for_replica(&model, REPLICA).await;
    let locking = async {
        while model.count(&client, "WAIT") == 0 {
            lock_once().await.unwrap();
            sleep(ms(100)).await;
        }
    };
    soon("a confirmed grant", locking).await;
}

/// The master keeps the long TTL of the failed extension, so the later renewals need not raise it. If they wrote
/// nothing, Redis 7.2 and later would confirm them at once, and the guard would outlast the hold on the replica.
#[test(paused)]
async fn renewals_after_an_unconfirmed_extension_need_the_replicas_too() {
    let model = Model::new(Setup::Server, 1);
    let keeper = client(&model, Strict).await;
    let lease = Lease::renewed(secs(4));

    let mutex = keeper.mutex("mutex").lease(lease).lock().await.unwrap();
    let plain = keeper.mutex("plain").layout(Layout::Plain).lease(lease);
    let plain = plain.lock().await.unwrap();
    let reader = keeper.rwlock("reader").lease(lease).read().await.unwrap();
    let permit = keeper.semaphore("permit").permits(1).lease(lease);
    let permit = permit.acquire().await.unwrap();

    stall_replica(&model);
    let long = secs(60);
    let extended = tokio::join!(
        mutex.extend(long),
        plain.extend(long),
        reader.extend(long),
        permit.extend(long)
    );
    // The calls retry until the holds are lost.
    assert!(<[_; 4]>::from(extended).iter().all(Result::is_err));

    let losses = async { tokio::join!(mutex.lost(), plain.lost(), reader.lost(), permit.lost()) };
    for reason in <[_; 4]>::from(soon("the losses", losses).await) {
        let LossReason::RenewalFailed(error) = reason else {
            panic!("{reason:?}")
        };
        let Error::Unconfirmed { confirmed, wanted, .. } = *error else {
            panic!("{error:?}")
        };
        assert_eq!((confirmed, wanted), (0, 1));
    }
}

/// No caller stays until the `WAIT` of its batch has ended.
#[test(paused)]
async fn impatient_callers_are_served_again() {
    for is_replica_silent in [true, false] {
        let model = Model::new(Setup::Server, 1);
        let client = client(&model, Automatic).await;
        client.mutex("first").lock().await.unwrap().unlock().await.unwrap();
        if is_replica_silent {
            model.begin(Fault::Frozen(REPLICA));
        } else {
            model.begin(Fault::SilentConnections(client.process, MASTER));
        }

        let row = || client.mutex(format!("row:{}", fastrand::u64(..))).max_wait(ms(100));
        soon("a grant", async { while row().lock().await.is_err() {} }).await;
    }
}
