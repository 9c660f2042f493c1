//! Nodes that restart without data. The uptime rule keeps them from granting a lock that may still be held.

use std::time::Duration;

use lockkeeper::{Error, HoldState, Keeper, Lease, MutexGuard, NodeOutcome, Refusal};
use lockkeeper_testkit::{RedisServer, wait_until};

use crate::fixture::bed::traffic;
use crate::fixture::{Bed, SOON, assert_unreachable, ms, soon, spawn};

const LEASE: Duration = Duration::from_millis(2_500);

/// Acquires on two of three nodes, then restarts one of the two without data.
async fn hold_two_of_three(bed: &Bed, first: &Keeper) -> MutexGuard {
    let mutex = bed.mutex(first, "a").lease(Lease::fixed(LEASE));
    let guard = soon("nodes that count", async {
        loop {
            match mutex.try_lock().await {
                // Two nodes may start to vote just before the third, which then lacks the lock.
                Ok(guard) if bed.count("a").await == 3 => return guard,
                Ok(guard) => drop(guard.unlock().await.unwrap()),
                Err(error) => assert_unreachable(&error),
            }
            tokio::time::sleep(ms(20)).await;
        }
    })
    .await;
    bed.remove(2, "a").await;
    bed.servers[1].restart_empty();
    guard
}

#[test(wire, multi_thread)]
async fn a_node_that_restarted_empty_is_not_counted_within_the_lease() {
    let bed = Bed::quorum(3, lockkeeper::Layout::Redisson);
    let first = Keeper::connect(&bed.forgetful_url()).await.unwrap();
    let second = Keeper::connect(&bed.forgetful_url()).await.unwrap();
    let mutex = bed.mutex(&second, "a").lease(Lease::fixed(LEASE));
    let guard = hold_two_of_three(&bed, &first).await;
    let mut abstained = 0;
    let next = soon("the next holder", async {
        loop {
            match mutex.try_lock().await {
                Ok(next) => return next,
                Err(Error::NoQuorum { nodes, .. }) => {
                    abstained +=
                        u32::from(matches!(nodes[1].1, NodeOutcome::Restarted { counts_in } if counts_in <= LEASE));
                }
                // One busy node and one free node answered, which is a majority.
                Err(error) => assert!(error.is_contention(), "{error:?}"),
            }
            tokio::time::sleep(ms(5)).await;
        }
    })
    .await;
    assert!(matches!(guard.state(), HoldState::Lost(_)), "two holders at once");
    assert!(next.token() > guard.token());
    println!("the node abstained {abstained} times");
}

/// The first two nodes abstain without a request, so the attempt has failed before the third is asked.
#[test(wire, multi_thread)]
async fn an_attempt_that_fails_at_once_leaves_no_record() {
    let bed = Bed::quorum(3, lockkeeper::Layout::Redisson);
    let keeper = Keeper::connect(&bed.forgetful_url()).await.unwrap();
    let mutex = |name: &str| keeper.mutex(name).lease(Lease::fixed(ms(1_000)));
    wait_until("a vote of the third node", SOON, async || {
        mutex("first").try_lock().await.is_ok() && traffic(&bed.proxies[2], "first").acquires > 0
    })
    .await;
    bed.servers[..2].iter().for_each(RedisServer::restart_empty);
    let names = Vec::from_iter((10..30).map(|number| format!("name:{number}")));
    for name in &names {
        drop(mutex(name).wait(ms(40)).lock().await);
    }
    for name in &names {
        wait_until("a release", SOON, async || {
            let sent = traffic(&bed.proxies[2], name);
            sent.acquires == 0 || sent.releases > 0
        })
        .await;
    }
}

/// Shows why the uptime rule is needed.
#[test(wire, multi_thread)]
async fn without_the_rule_there_are_two_holders() {
    let bed = Bed::quorum(3, lockkeeper::Layout::Redisson);
    // The URL declares these nodes durable, but they are not.
    let (first, second) = (bed.behind_proxy().await, bed.behind_proxy().await);
    let guard = hold_two_of_three(&bed, &first).await;
    let mutex = bed.mutex(&second, "a").lease(Lease::fixed(LEASE));
    let next = soon("a second holder", mutex.lock()).await.unwrap();
    assert_eq!((guard.state(), next.state()), (HoldState::Held, HoldState::Held));
}

/// Without the uptime rule, a holder of four out of five nodes survives one empty restart.
#[test(wire, multi_thread)]
async fn one_of_five_that_forgets_does_no_harm_to_a_holder_of_four() {
    let bed = Bed::quorum(5, lockkeeper::Layout::Redisson);
    let (first, second) = (bed.behind_proxy().await, bed.behind_proxy().await);
    let lease = Lease::fixed(ms(60_000));
    let guard = bed.mutex(&first, "a").lease(lease).lock().await.unwrap();
    bed.everywhere("a", 5).await;
    bed.remove(4, "a").await;
    bed.servers[3].restart_empty();
    let mutex = bed.mutex(&second, "a").lease(lease);
    // After the reconnect two nodes grant: the restarted one, and the one that never had the lock.
    wait_until("a refusal by three of five", SOON, async || {
        match mutex.try_lock().await {
            Err(Error::Busy { .. }) if bed.servers[3].is_running() => Ok(()),
            Err(error) if error.is_unreachable() => Err(error),
            other => panic!("two holders at once: {other:?}"),
        }
    })
    .await;
    assert_eq!(guard.state(), HoldState::Held);
    // A third node without the lock makes a majority.
    bed.remove(2, "a").await;
    let next = soon("a second holder", mutex.lock()).await.unwrap();
    assert_eq!((guard.state(), next.state()), (HoldState::Held, HoldState::Held));
}

/// The hold survives while each node in turn restarts without data.
#[test(wire, multi_thread)]
async fn a_renewed_hold_outlives_a_rolling_restart() {
    let bed = Bed::quorum(3, lockkeeper::Layout::Plain);
    let first = Keeper::connect(&bed.forgetful_url()).await.unwrap();
    let second = Keeper::connect(&bed.forgetful_url()).await.unwrap();
    let lease = Lease::renewed(ms(1_500));
    let guard = soon("nodes that count", async {
        loop {
            if let Ok(guard) = bed.mutex(&first, "a").lease(lease).try_lock().await {
                return guard;
            }
            tokio::time::sleep(ms(20)).await;
        }
    })
    .await;
    bed.everywhere("a", 3).await;
    let mutex = bed.mutex(&second, "a").lease(lease);
    let rival = spawn(async move {
        loop {
            if let Ok(guard) = mutex.try_lock().await {
                return guard;
            }
            tokio::time::sleep(ms(2)).await;
        }
    });
    for node in 0..3 {
        bed.servers[node].restart_empty();
        wait_until("the record on the node that restarted", SOON, async || {
            let found = first.inspect("a").await;
            found.is_ok_and(|found| {
                let holders = found.nodes[node].1.as_ref();
                holders.is_some_and(|holders| holders.iter().any(|holder| holder.owner == guard.owner()))
            })
        })
        .await;
        assert!(!matches!(guard.state(), HoldState::Lost(_)), "node {node}");
        assert!(!rival.is_finished(), "two holders at once");
    }
    // The connection to the last node may still be the broken one.
    let unlocked = guard.unlock().await;
    assert!(
        matches!(unlocked, Ok(_) | Err(Error::OutcomeUnknown { .. })),
        "{unlocked:?}"
    );
    soon("the rival", rival).await.unwrap().unlock().await.unwrap();
}

#[test(wire, multi_thread)]
async fn servers_that_have_only_just_started_count_after_the_quarantine() {
    let bed = Bed::quorum(3, lockkeeper::Layout::Redisson);
    let url = bed.forgetful_url().replace("quarantine=1ms", "quarantine=3s");
    let keeper = Keeper::connect(&url).await.unwrap();
    let mutex = keeper.mutex("a").lease(Lease::fixed(ms(500)));
    let error = mutex.try_lock().await.unwrap_err();
    assert_unreachable(&error);
    assert!(error.is_retryable());
    let Error::NoQuorum { nodes, .. } = &error else {
        panic!("{error:?}")
    };
    let restarted =
        |said: &NodeOutcome| matches!(said, NodeOutcome::Restarted { counts_in } if *counts_in <= ms(3_000));
    assert!(nodes.iter().filter(|node| restarted(&node.1)).count() >= 2, "{nodes:?}");
    assert!(bed.servers[0].keys().await.is_empty());
    // A waiter gets the lock once the nodes may vote.
    let guard = soon("nodes that count", mutex.wait(ms(10_000)).lock()).await.unwrap();
    // A longer lease means a longer quarantine.
    let error = keeper
        .mutex("b")
        .lease(Lease::fixed(ms(60_000)))
        .try_lock()
        .await
        .unwrap_err();
    assert!(matches!(error, Error::NoQuorum { .. }), "{error:?}");
    drop(guard);
}

/// A node does not vote if the user may not read its uptime, unless it is declared durable.
#[test(wire, multi_thread)]
async fn a_node_that_does_not_report_its_uptime_does_not_count() {
    let server = || {
        RedisServer::builder()
            .user("app", "on >hunter2 ~* &* +@all -info")
            .start()
    };
    let servers: Vec<_> = (0..3).map(|_| server()).collect();
    let hosts: Vec<_> = servers.iter().map(|server| server.address().to_string()).collect();
    let url = format!("quorum://app:hunter2@{}?quarantine=1ms", hosts.join(","));
    let keeper = Keeper::connect(&url).await.unwrap();
    let error = keeper.mutex("a").try_lock().await.unwrap_err();
    let Error::NoQuorum { nodes, .. } = &error else {
        panic!("{error:?}")
    };
    let refused = |said: &NodeOutcome| matches!(said, NodeOutcome::Refused(Refusal::Permission, _));
    assert!(nodes.iter().filter(|node| refused(&node.1)).count() >= 2, "{nodes:?}");
    assert!(!format!("{error} {error:?}").contains("hunter2"));
    let keeper = Keeper::connect(&format!("{url}&durable=true")).await.unwrap();
    keeper.mutex("a").try_lock().await.unwrap().unlock().await.unwrap();
}

/// Nodes that may not vote still inspect and release existing holds.
#[test(wire, multi_thread)]
async fn a_node_that_does_not_count_still_frees_and_inspects() {
    let bed = Bed::quorum(3, lockkeeper::Layout::Redisson);
    let holder = bed.behind_proxy().await;
    let guard = bed.mutex(&holder, "a").lock().await.unwrap();
    bed.everywhere("a", 3).await;
    let keeper = Keeper::connect(&bed.forgetful_url().replace("quarantine=1ms", "quarantine=10m"))
        .await
        .unwrap();
    assert!(matches!(
        bed.mutex(&keeper, "a").try_lock().await,
        Err(Error::NoQuorum { .. })
    ));
    assert_eq!(keeper.inspect("a").await.unwrap().holders[0].owner, guard.owner());
    assert_eq!(keeper.force_unlock("a").await, Ok(true));
    bed.everywhere("a", 0).await;
}

/// No node granted anything, so `close` has no clean-up to wait for.
#[test(wire, multi_thread)]
async fn closing_does_not_wait_for_nodes_that_do_not_count() {
    let bed = Bed::quorum(3, lockkeeper::Layout::Redisson);
    let url = bed.forgetful_url().replace("quarantine=1ms", "quarantine=10m");
    for wait in [0, 300] {
        let keeper = Keeper::connect(&url).await.unwrap();
        let error = keeper.mutex("a").wait(ms(wait)).lock().await.unwrap_err();
        assert!(matches!(error, Error::NoQuorum { .. }), "{error:?}");
        let began = std::time::Instant::now();
        let report = keeper.close().await;
        assert!(began.elapsed() < ms(1_000), "{:?}: {report:?}", began.elapsed());
    }
}
