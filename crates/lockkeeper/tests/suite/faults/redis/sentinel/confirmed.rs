//! Grants and renewals that replicas must confirm (`replicas=N`).

use std::assert_matches;

use lockkeeper::{Error, HoldState, Keeper, Lease, LossReason};
use lockkeeper_testkit::{ReplicatedGroup, wait_until};
use redis::cmd;

use crate::fixture::sentinel::{SOON, has, keeper_with, soon};
use crate::fixture::{ms, spawn};

/// A master and two replicas, whose links the test can cut.
async fn cuttable() -> ReplicatedGroup {
    ReplicatedGroup::builder().sentinels(0).proxied_links().start().await
}

/// A keeper on node 0 that requires `replicas` confirmations.
async fn confirmed_by(group: &ReplicatedGroup, replicas: u32) -> Keeper {
    Keeper::connect(&format!("{}?replicas={replicas}", group.nodes()[0].url()))
        .await
        .unwrap()
}

/// Asserts an `Error::Unconfirmed`. `expected` has the confirmations received and wanted, as in "1 of 2".
#[track_caller]
fn assert_unconfirmed(error: &Error, expected: &str) {
    let Error::Unconfirmed { confirmed, wanted, .. } = error else {
        panic!("{error:?}")
    };
    assert_eq!(format!("{confirmed} of {wanted}"), expected, "{error:?}");
}

/// A grant is on the replicas before its caller has it.
#[test(stores, multi_thread)]
async fn a_grant_reaches_the_replicas_before_the_caller() {
    let group = cuttable().await;
    let keeper = confirmed_by(&group, 2).await;
    for round in 0..20 {
        let name = format!("copied:{round}");
        let guard = keeper.mutex(&name).lock().await.unwrap();
        for replica in [1, 2] {
            assert!(has(&group, replica, &name).await, "{name} on {replica}");
        }
        guard.unlock().await.unwrap();
    }
}

/// The first call spends part of its timeout on loading the script. It must still report the missing replicas.
#[test(stores, multi_thread)]
async fn the_first_call_reports_missing_replicas_too() {
    let server = lockkeeper_testkit::RedisServer::start();
    let keeper = Keeper::connect(&format!("{}?replicas=2", server.url())).await.unwrap();
    let error = soon("a refusal", keeper.mutex("name").try_lock()).await.unwrap_err();
    assert_unconfirmed(&error, "0 of 2");
}

/// One of two replicas is cut off. The grant is refused and undone, so it blocks no later
/// caller. From redisson/redisson#4706 and redisson/redisson#3994.
#[test(stores, multi_thread)]
async fn too_few_confirmations_undo_the_grant() {
    let group = cuttable().await;
    let strict = confirmed_by(&group, 2).await;
    let also_strict = confirmed_by(&group, 2).await;
    let lax = confirmed_by(&group, 1).await;
    let before = strict.mutex("before").lock().await.unwrap();

    group.cut_link(1);
    let error = soon("a refusal", strict.mutex("name").try_lock()).await.unwrap_err();
    assert_unconfirmed(&error, "1 of 2");
    assert!(error.is_retryable() && !error.is_busy());
    wait_until("the undoing", SOON, async || !has(&group, 0, "name").await).await;

    // A keeper that needs one replica succeeds. Later callers get "busy", which needs no confirmation.
    let guard = soon("the lock", lax.mutex("name").lock()).await.unwrap();
    let error = soon("a refusal", also_strict.mutex("name").try_lock())
        .await
        .unwrap_err();
    assert_matches!(error, Error::Busy { .. });
    guard.unlock().await.unwrap();

    // A release needs no confirmation.
    before.unlock().await.unwrap();

    group.restore_link(1).await;
    for keeper in [&strict, &also_strict] {
        let guard = soon("the lock", keeper.mutex("name").lock()).await.unwrap();
        guard.unlock().await.unwrap();
    }
}

/// Disconnected replicas do not lower the configured number of confirmations. From redisson/redisson#3994.
#[test(stores, multi_thread)]
async fn disconnected_replicas_count_as_missing() {
    let group = cuttable().await;
    let all = confirmed_by(&group, 2).await;
    let one = confirmed_by(&group, 1).await;

    group.nodes()[1].kill();
    let error = soon("a refusal", all.mutex("a").try_lock()).await.unwrap_err();
    assert_unconfirmed(&error, "1 of 2");

    let guard = soon("the lock", one.mutex("b").lock()).await.unwrap();
    guard.unlock().await.unwrap();

    group.nodes()[2].kill();
    for (keeper, wanted) in [(&all, 2), (&one, 1)] {
        let error = soon("a refusal", keeper.mutex("c").try_lock()).await.unwrap_err();
        assert_unconfirmed(&error, &format!("0 of {wanted}"));
        wait_until("the undoing", SOON, async || !has(&group, 0, "c").await).await;
    }
}

/// Unless all replicas must confirm, one that lacks the lock may be promoted. From redisson/redisson#3994.
#[test(stores, multi_thread)]
async fn a_replica_that_did_not_confirm_may_be_promoted() {
    let group = cuttable().await;
    let keeper = confirmed_by(&group, 1).await;

    group.cut_link(1);
    let guard = soon("the lock", keeper.mutex("name").lock()).await.unwrap();
    assert!(has(&group, 2, "name").await);
    assert!(!has(&group, 1, "name").await);

    group.nodes()[0].kill();
    group.nodes()[1]
        .query::<()>(cmd("REPLICAOF").arg("NO").arg("ONE"))
        .await;
    let other = Keeper::connect(&group.nodes()[1].url()).await.unwrap();
    let second = soon("the lock", other.mutex("name").lock()).await.unwrap();

    // Now there are two holders, as expected. Their tokens let a resource tell them apart.
    assert_eq!(guard.state(), HoldState::Held);
    assert!(second.token() > guard.token());

    // The replica that confirmed does have the lock.
    group.nodes()[2]
        .query::<()>(cmd("REPLICAOF").arg("NO").arg("ONE"))
        .await;
    let other = Keeper::connect(&group.nodes()[2].url()).await.unwrap();
    assert_matches!(other.mutex("name").try_lock().await, Err(Error::Busy { .. }));
}

/// An unconfirmed renewal is retried and counts only once it is confirmed. Otherwise the hold is lost at its deadline,
/// even though the master renewed it.
#[test(long, multi_thread)]
async fn a_renewal_without_confirmation_does_not_count() {
    let group = cuttable().await;
    let keeper = confirmed_by(&group, 2).await;
    let lease = Lease::renewed(ms(6000));
    let guard = keeper.mutex("name").lease(lease).lock().await.unwrap();

    let doubt = async || {
        while guard.state() == HoldState::Held {
            tokio::time::sleep(ms(5)).await;
        }
    };

    // While a replica is cut off, the hold becomes doubtful. It recovers when the replica returns.
    group.cut_link(2);
    soon("doubt", doubt()).await;
    assert_eq!(guard.state(), HoldState::Doubtful);

    group.restore_link(2).await;
    wait_until("a confirmed hold", SOON, async || match guard.state() {
        HoldState::Held => Ok(()),
        other => Err(other),
    })
    .await;

    // This time the replica stays away. Once the hold is doubtful, no confirmed renewal can still move its deadline.
    group.cut_link(2);
    soon("doubt", doubt()).await;
    let error = soon("a refusal", guard.extend(ms(6000))).await.unwrap_err();
    assert_matches!(error, Error::Lost { .. }, "it retries until then");

    let reason = soon("the loss", guard.lost()).await;
    let LossReason::RenewalFailed(error) = reason else {
        panic!("{reason:?}")
    };
    assert_unconfirmed(&error, "1 of 2");
    assert!(
        has(&group, 0, "name").await,
        "on the master it was renewed all the same"
    );

    drop(guard);
    wait_until("the release", SOON, async || !has(&group, 0, "name").await).await;
}

/// `WAIT` delays neither the keeper's other calls nor its renewals.
#[test(timed, multi_thread)]
async fn waiting_for_replicas_blocks_no_other_traffic() {
    let group = cuttable().await;
    let keeper = Keeper::connect(&(group.nodes()[0].url() + "?replicas=2"))
        .await
        .unwrap();
    let held = keeper.mutex("held").lock().await.unwrap();

    group.cut_link(1);
    let first = keeper.mutex("first");
    let second = keeper.mutex("second");
    let mut waiting = spawn(async move { tokio::join!(first.try_lock(), second.try_lock()) });
    wait_until("a connection that waits", SOON, async || {
        let clients = group.nodes()[0].client_list().await;
        clients.iter().any(|client| client.command() == "wait")
    })
    .await;

    // These must finish first. On a shared connection they would queue behind the `WAIT`.
    let others = async {
        held.unlock().await.unwrap();
        keeper.inspect("first").await.unwrap();
    };
    tokio::select! {
        biased;
        () = others => {}
        ended = &mut waiting => panic!("behind the waiting: {ended:?}"),
    }

    let (first, second) = soon("two refusals", waiting).await.unwrap();
    assert_unconfirmed(&first.unwrap_err(), "1 of 2");
    assert_unconfirmed(&second.unwrap_err(), "1 of 2");
}

/// A grant that reached no replica is lost with its master. Without confirmation, the holder notices right after
/// the failover. With confirmation, it never got the lock.
#[test(long, multi_thread)]
async fn a_grant_that_was_not_copied_is_lost_or_was_never_given() {
    let group = ReplicatedGroup::builder().proxied_links().start().await;
    let careless = keeper_with(&group, "replicas=0").await;
    let careful = keeper_with(&group, "replicas=2").await;
    let kept = careful.mutex("kept").lock().await.unwrap();

    group.cut_link(1);
    group.cut_link(2);
    let guard = careless.mutex("careless").lock().await.unwrap();
    let error = soon("a refusal", careful.mutex("careful").try_lock())
        .await
        .unwrap_err();
    assert_unconfirmed(&error, "0 of 2");

    group.nodes()[0].kill();
    assert_eq!(soon("the loss", guard.lost()).await, LossReason::GoneOnServer);
    let promoted = group.wait_for_master_other_than(0).await;
    assert!(has(&group, promoted, "kept").await);

    let taken = soon("the lock", careless.mutex("careless").lock()).await.unwrap();
    assert!(taken.token() > guard.token());
    taken.unlock().await.unwrap();

    // One replica was promoted, so only one of the two confirmations is possible.
    soon("a refusal", async {
        loop {
            match careful.mutex("late").try_lock().await {
                Err(Error::Unconfirmed { wanted: 2, .. }) => return,
                // The keeper is still connecting to the new master.
                Err(_) => tokio::time::sleep(ms(20)).await,
                Ok(guard) => panic!("granted: {guard:?}"),
            }
        }
    })
    .await;

    // The old master returns as the second replica.
    group.nodes()[0].restart_empty();
    let free = soon("the lock", async {
        loop {
            match careful.mutex("careful").try_lock().await {
                Ok(guard) => return guard,
                Err(_) => tokio::time::sleep(ms(50)).await,
            }
        }
    })
    .await;
    free.unlock().await.unwrap();
    drop(kept);
}

/// Inspection never reads from a replica.
#[test(stores, multi_thread)]
async fn inspection_reads_from_the_master() {
    let group = ReplicatedGroup::builder()
        .replicas(1)
        .proxied_links()
        .down_after(SOON)
        .start()
        .await;
    let keeper = Keeper::connect(&group.url()).await.unwrap();

    group.cut_link(1);
    let guard = keeper.mutex("name").lock().await.unwrap();

    assert_eq!(keeper.inspect("name").await.unwrap().holders.len(), 1);
    assert!(!has(&group, 1, "name").await);
    assert_eq!(
        group.ask::<Vec<String>>(1, cmd("KEYS").arg("*name*")).await,
        Some(Vec::new()),
        "the replica has no key of the lock"
    );
    guard.unlock().await.unwrap();
}
