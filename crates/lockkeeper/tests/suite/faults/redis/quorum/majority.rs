//! Grants, refusals, releases and renewals by majority, and their effect on each node.

use lockkeeper::{Effect, Error, HoldState, Keeper, Lease, LossReason, NodeOutcome, ObjectKind, Unlocked};
use lockkeeper_testkit::wait_until;
use redis::cmd;

use super::QUORUMS;
use crate::fixture::scripts::{acquires, releases};
use crate::fixture::{Bed, SOON, assert_unreachable, ms, soon, spawn};

#[test(multi_thread, stores = QUORUMS)]
async fn one_holder_on_all_nodes_and_nothing_left_afterwards(bed: Bed) {
    let (first, second) = (bed.behind_proxy().await, bed.behind_proxy().await);
    let guard = bed.mutex(&first, "a").lock().await.unwrap();
    bed.everywhere("a", bed.servers.len()).await;
    for node in 0..bed.servers.len() {
        let ttl = bed.ttl_on(node, "a").await;
        assert!((1..=30_000).contains(&ttl), "node {node}: {ttl}");
    }
    assert!(matches!(
        bed.mutex(&second, "a").try_lock().await,
        Err(Error::Busy { time_left: Some(_), .. })
    ));
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    bed.everywhere("a", 0).await;
    let guard = bed.mutex(&second, "a").try_lock().await.unwrap();
    drop(guard);
    bed.everywhere("a", 0).await;
}

#[test(multi_thread, stores = QUORUMS)]
async fn tokens_rise_whichever_majority_grants(bed: Bed) {
    let keepers = [bed.behind_proxy().await, bed.behind_proxy().await];
    let nodes = bed.servers.len();
    let minority = nodes / 2;
    let mut last = 0;
    for round in 0..12 {
        // One node's token is far ahead. A different minority is away each round, so the majorities differ.
        if last > 0 && round % 4 == 0 {
            let ahead = crate::fixture::bed::reserve_tokens("a", last + 1_000_000_000);
            let () = bed.servers[round % nodes].query(&ahead).await;
        }
        let away: Vec<_> = (0..minority)
            .map(|step| bed.proxies[(round + step) % nodes].on(acquires("a")).hold_requests())
            .collect();
        let guard = soon("a grant", bed.mutex(&keepers[round % 2], "a").lock())
            .await
            .unwrap();
        let token = guard.token().get();
        assert!(token > last, "round {round}: {token} after {last}");
        last = token;
        away.iter().for_each(lockkeeper_testkit::Rule::remove);
        bed.proxies.iter().for_each(lockkeeper_testkit::Proxy::clear);
        guard.unlock().await.unwrap();
        bed.everywhere("a", 0).await;
    }
}

#[test(multi_thread, stores = QUORUMS)]
async fn a_waiter_is_woken_by_a_release(bed: Bed) {
    let (first, second) = (bed.behind_proxy().await, bed.behind_proxy().await);
    for _ in 0..5 {
        let guard = bed.mutex(&first, "a").lock().await.unwrap();
        let mutex = bed.mutex(&second, "a");
        let waiting = spawn(async move { mutex.lock().await });
        wait_until("a subscription on a majority", SOON, async || {
            let mut listening = 0;
            for server in &bed.servers {
                let channels = server.pubsub_channels().await;
                listening += usize::from(channels.iter().any(|channel| channel.contains("{a}")));
            }
            listening > bed.servers.len() / 2
        })
        .await;
        guard.unlock().await.unwrap();
        let guard = soon("the waiter", waiting).await.unwrap().unwrap();
        guard.unlock().await.unwrap();
    }
    bed.everywhere("a", 0).await;
}

#[test(multi_thread, stores = QUORUMS)]
async fn a_refused_attempt_leaves_nothing_behind(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    let majority = bed.servers.len() / 2 + 1;
    for node in 0..majority {
        bed.occupy(node, "a", None).await;
    }
    let refused = bed.mutex(&keeper, "a").try_lock().await;
    assert!(
        matches!(refused, Err(Error::Busy { time_left: None, .. })),
        "{refused:?}"
    );
    bed.everywhere("a", majority).await;
    let refused = bed.mutex(&keeper, "a").wait(ms(100)).lock().await;
    assert!(matches!(refused, Err(Error::TimedOut { .. })), "{refused:?}");
    bed.everywhere("a", majority).await;
    for node in 0..majority {
        bed.remove(node, "a").await;
    }
    let guard = soon("a free lock", bed.mutex(&keeper, "a").lock()).await.unwrap();
    bed.everywhere("a", bed.servers.len()).await;
    guard.unlock().await.unwrap();
}

/// From redisson/redisson#1175.
#[test(multi_thread, stores = QUORUMS)]
async fn busy_members_do_not_matter_while_a_majority_is_free(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    let nodes = bed.servers.len();
    for first in 0..nodes {
        let name = format!("busy-{first}");
        for step in 0..nodes / 2 {
            bed.occupy((first + step) % nodes, &name, Some(60_000)).await;
        }
        let mutex = bed.mutex(&keeper, &name).lease(Lease::fixed(ms(5_000))).wait(ms(5_000));
        let guard = soon("a majority", mutex.lock()).await.unwrap();
        assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
        bed.everywhere(&name, nodes / 2).await;
    }
}

#[test(multi_thread, stores = QUORUMS)]
async fn a_majority_that_is_busy_refuses_and_reports_when_it_may_be_free(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    let lives = [60_000, 20_000, 40_000, 5_000, 5_000];
    let occupied = bed.servers.len() / 2 + 2;
    for (node, ttl) in lives.into_iter().enumerate().take(occupied.min(bed.servers.len())) {
        bed.occupy(node, "a", Some(ttl)).await;
    }
    // The last nodes get twice the time that the majority took. Without their replies, the estimate is longer.
    for proxy in &bed.proxies {
        proxy.on(acquires("a")).delay_replies(ms(200));
    }
    // Three busy nodes need two expiries for a majority. So do five nodes of which one is free.
    let expected = if bed.servers.len() == 3 { 40_000 } else { 20_000 };
    let Err(Error::Busy {
        time_left: Some(left), ..
    }) = bed.mutex(&keeper, "a").try_lock().await
    else {
        panic!("it is held");
    };
    assert!(left <= ms(expected) && left > ms(expected - 5_000), "{left:?}");
}

/// Held, all down, majority down. From leandromoreira/redlock-rb#108.
#[test(multi_thread, stores = QUORUMS)]
async fn too_few_nodes_are_an_outage_and_not_a_holder(bed: Bed) {
    let builder = Keeper::builder().unreachable_after(ms(600));
    let keeper = bed.behind_proxy_with(builder, "response-limit=300ms").await;
    let majority = bed.servers.len() / 2 + 1;
    let holder = bed.behind_proxy().await;
    let held = bed.mutex(&holder, "held").lock().await.unwrap();
    let busy = bed.mutex(&keeper, "held").wait(ms(200)).lock().await.unwrap_err();
    assert!(busy.is_contention() && !busy.is_unreachable(), "{busy:?}");

    // `extend` retries until its lease expires, so the release is tested with a second hold.
    let lease = Lease::fixed(ms(6_000));
    let guard = bed.mutex(&keeper, "mine").lease(lease).lock().await.unwrap();
    let other = bed.mutex(&keeper, "other").lease(lease).lock().await.unwrap();
    bed.servers[..majority]
        .iter()
        .for_each(lockkeeper_testkit::RedisServer::kill);
    let both = async { tokio::join!(guard.extend(ms(40_000)), other.unlock()) };
    let (extended, freed) = soon("both answers", both).await;
    // The last attempt may go on until the hold is lost.
    match extended.unwrap_err() {
        Error::Lost(reason) => assert_eq!(reason, LossReason::DeadlinePassed),
        error => assert_unreachable(&error),
    }
    let error = freed.unwrap_err();
    assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error:?}");
    assert_eq!(error.effect(), Effect::Possible);
    for name in ["held", "free"] {
        let error = soon("an answer", bed.mutex(&keeper, name).try_lock())
            .await
            .unwrap_err();
        assert_unreachable(&error);
        let Error::NoQuorum { needed, nodes, .. } = &error else {
            panic!("{error:?}")
        };
        assert_eq!((*needed, nodes.len()), (majority, bed.servers.len()));
        let down = nodes
            .iter()
            .filter(|node| matches!(node.1, NodeOutcome::Unreachable(_)));
        assert_eq!(down.count(), majority, "{nodes:?}");
        let error = soon("the end", bed.mutex(&keeper, name).wait(ms(900)).lock())
            .await
            .unwrap_err();
        assert_unreachable(&error);
    }
    assert_unreachable(&soon("the end", bed.mutex(&keeper, "free").lock()).await.unwrap_err());
    bed.servers[majority..]
        .iter()
        .for_each(lockkeeper_testkit::RedisServer::kill);
    assert_unreachable(
        &soon("an answer", bed.mutex(&keeper, "free").try_lock())
            .await
            .unwrap_err(),
    );
    drop(held);
}

/// A guard knows its own deadline, and the release of an expired hold is not retried.
/// From go-redsync/redsync#72 and mike-marcacci/node-redlock#313.
#[test(multi_thread, stores = QUORUMS)]
async fn a_release_of_an_expired_hold_reports_it_at_once(bed: Bed) {
    let (first, second) = (bed.behind_proxy().await, bed.behind_proxy().await);
    let mutex = bed.mutex(&first, "a").lease(Lease::fixed(ms(300)));
    for taken in [false, true] {
        let guard = mutex.lock().await.unwrap();
        assert_eq!(soon("the loss", guard.lost()).await, LossReason::DeadlinePassed);
        assert!(matches!(guard.state(), HoldState::Lost(_)));
        let next = if taken {
            Some(soon("the next", bed.mutex(&second, "a").lock()).await.unwrap())
        } else {
            bed.everywhere("a", 0).await;
            None
        };
        assert_eq!(guard.unlock().await, Err(Error::Lost(LossReason::DeadlinePassed)));
        if let Some(next) = next {
            assert_eq!(next.unlock().await, Ok(Unlocked::Freed));
        }
    }
    // The keys vanish before the deadline. The nodes' replies are final.
    let guard = bed.mutex(&first, "a").lock().await.unwrap();
    bed.everywhere("a", bed.servers.len()).await;
    for node in 0..bed.servers.len() {
        bed.remove(node, "a").await;
    }
    bed.proxies.iter().for_each(lockkeeper_testkit::Proxy::clear_log);
    assert_eq!(guard.unlock().await, Err(Error::Lost(LossReason::GoneOnServer)));
    let asked = |proxy: &lockkeeper_testkit::Proxy| {
        proxy
            .log()
            .iter()
            .filter(|request| crate::fixture::scripts::is_release(request))
            .count()
    };
    assert!(bed.proxies.iter().all(|proxy| asked(proxy) <= 2));
}

#[test(multi_thread, stores = QUORUMS)]
async fn a_forced_unlock_frees_all_nodes_and_the_holder_learns_of_it(bed: Bed) {
    let (first, second) = (bed.behind_proxy().await, bed.behind_proxy().await);
    let lease = Lease::renewed(ms(1_500));
    let guard = bed.mutex(&first, "a").lease(lease).lock().await.unwrap();
    bed.everywhere("a", bed.servers.len()).await;
    assert_eq!(second.force_unlock("a").await, Ok(true));
    assert_eq!(soon("the loss", guard.lost()).await, LossReason::GoneOnServer);
    bed.everywhere("a", 0).await;
    assert_eq!(second.force_unlock("a").await, Ok(false));
}

#[test(multi_thread, stores = QUORUMS)]
async fn inspection_reports_what_a_majority_has_and_what_each_node_has(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    bed.occupy(0, "a", Some(60_000)).await;
    let guard = soon("a majority", bed.mutex(&keeper, "a").lock()).await.unwrap();
    bed.everywhere("a", bed.servers.len()).await;
    let found = keeper.inspect("a").await.unwrap();
    assert_eq!(found.kind, Some(ObjectKind::Mutex));
    assert_eq!(found.layout, Some(bed.layout));
    assert_eq!(found.holders.len(), 1);
    assert_eq!(found.holders[0].owner, guard.owner());
    assert_eq!(found.token, Some(guard.token()));
    assert_eq!(found.nodes.len(), bed.servers.len());
    let others = |holders: &[lockkeeper::Holder]| holders.iter().any(|holder| holder.owner != guard.owner());
    let strange: Vec<_> = found
        .nodes
        .iter()
        .enumerate()
        .filter(|(_, node)| others(node.1.as_deref().unwrap_or_default()))
        .map(|(position, _)| position)
        .collect();
    assert_eq!(strange, [0]);

    // A lock stored only on a minority has no holder.
    guard.unlock().await.unwrap();
    bed.everywhere("a", 1).await;
    let found = keeper.inspect("a").await.unwrap();
    assert!(!found.is_held(), "{found:?}");
    assert!(
        found
            .nodes
            .iter()
            .any(|node| node.1.as_ref().is_some_and(|holders| !holders.is_empty()))
    );

    bed.servers[1].kill();
    let found = soon("an inspection", keeper.inspect("a")).await.unwrap();
    assert_eq!(found.nodes[1].1, None);
}

#[test(multi_thread, stores = QUORUMS)]
async fn closing_the_keeper_frees_all_nodes(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    let guard = bed.mutex(&keeper, "a").lock().await.unwrap();
    let report = soon("closing", keeper.close()).await;
    assert_eq!((report.freed.len(), report.unconfirmed.len()), (1, 0), "{report:?}");
    bed.everywhere("a", 0).await;
    drop(guard);
}

#[test(multi_thread, stores = QUORUMS)]
async fn a_wait_of_zero_is_one_full_attempt(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    let _slow: Vec<_> = bed
        .proxies
        .iter()
        .map(|proxy| proxy.on(acquires("a")).delay_requests(ms(5)))
        .collect();
    let mutex = bed.mutex(&keeper, "a").wait(ms(0));
    soon("one attempt", mutex.lock()).await.unwrap().unlock().await.unwrap();
}

#[test(multi_thread, stores = QUORUMS)]
async fn another_kind_of_key_on_a_majority_is_reported(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    let majority = bed.servers.len() / 2 + 1;
    for server in &bed.servers[..majority] {
        let _: i64 = server.query(cmd("RPUSH").arg("a").arg("x")).await;
    }
    let error = bed.mutex(&keeper, "a").try_lock().await.unwrap_err();
    assert!(matches!(error, Error::WrongKind { .. }), "{error:?}");
    bed.everywhere("a", majority).await;
    assert!(matches!(keeper.force_unlock("a").await, Err(Error::WrongKind { .. })));
    // A single wrong key is outvoted and left unchanged.
    for server in &bed.servers[1..majority] {
        let _: i64 = server.query(cmd("DEL").arg("a")).await;
    }
    let guard = soon("a majority", bed.mutex(&keeper, "a").lock()).await.unwrap();
    guard.unlock().await.unwrap();
    bed.everywhere("a", 1).await;
}

#[test(wire, multi_thread)]
async fn a_failed_write_is_reported_by_each_node() {
    let bed = Bed::quorum(3, lockkeeper::Layout::Redisson);
    let keeper = bed.behind_proxy().await;
    let held = keeper.mutex("held").lock().await.unwrap();
    for server in &bed.servers[..2] {
        let _: () = server.query(cmd("CONFIG").arg("SET").arg("maxmemory").arg(1)).await;
    }
    let error = keeper.mutex("a").try_lock().await.unwrap_err();
    assert!(
        !error.is_unreachable() && !error.is_contention() && !error.is_retryable(),
        "{error:?}"
    );
    let Error::NoQuorum { nodes, .. } = &error else {
        panic!("{error:?}")
    };
    let full = |said: &NodeOutcome| matches!(said, NodeOutcome::Refused(lockkeeper::Refusal::OutOfMemory, _));
    assert_eq!(nodes.iter().filter(|node| full(&node.1)).count(), 2, "{nodes:?}");
    bed.everywhere("a", 0).await;
    // Existing holds can still be extended and released.
    held.extend(ms(40_000)).await.unwrap();
    assert_eq!(held.unlock().await, Ok(Unlocked::Freed));
}

#[test(wire, multi_thread)]
async fn an_unlock_counts_what_earlier_requests_freed() {
    let bed = Bed::quorum(3, lockkeeper::Layout::Redisson);
    let keeper = bed.behind_proxy_within(ms(400)).await;
    // Only two nodes store the lock. One releases it, but its reply is lost.
    bed.occupy(2, "a", Some(60_000)).await;
    let guard = keeper.mutex("a").lock().await.unwrap();
    bed.proxies[0].on(releases("a")).swallow_reply_then_reset();
    let outcome = soon("the end of the release", guard.unlock()).await;
    // The client cannot know whether this call freed the lock on that node.
    assert!(matches!(outcome, Ok(Unlocked::Freed | Unlocked::Ended)), "{outcome:?}");
    bed.everywhere("a", 1).await;
}
