//! Slow or dead nodes and late or lost replies have no effect while they are a minority.

use lockkeeper::{Error, HoldState, Lease, LossReason, NodeOutcome, Unlocked};
use lockkeeper_testkit::{Proxy, RedisServer, Rule, wait_until};
use redis::cmd;

use super::QUORUMS;
use crate::fixture::scripts::{acquires, releases, renewals, write_backs};
use crate::fixture::{Bed, SOON, assert_unreachable, ms, soon, spawn};

fn minority(bed: &Bed) -> usize {
    bed.servers.len() / 2
}

fn majority(bed: &Bed) -> usize {
    bed.servers.len() / 2 + 1
}

/// The calls finish while the proxies still hold the minority's traffic. From leandromoreira/redlock-rb#134.
#[test(multi_thread, stores = QUORUMS)]
async fn a_silent_minority_costs_nothing(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    let held: Vec<Rule> = bed.proxies[..minority(&bed)]
        .iter()
        .map(|proxy| proxy.on(lockkeeper_testkit::Matcher::scripts()).hold_replies())
        .collect();
    for turn in 0..20 {
        let guard = soon("a grant", bed.mutex(&keeper, "a").lock()).await.unwrap();
        soon("an extension", guard.extend(ms(40_000))).await.unwrap();
        assert_eq!(
            soon("a release", guard.unlock()).await,
            Ok(Unlocked::Freed),
            "turn {turn}"
        );
    }
    assert!(held.iter().all(|rule| rule.times_fired() > 0));
    held.iter().for_each(Rule::release);
    bed.everywhere("a", 0).await;
}

/// From leandromoreira/redlock-rb#134.
#[test(multi_thread, stores = QUORUMS)]
async fn a_dead_minority_costs_nothing(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    bed.servers[..minority(&bed)].iter().for_each(RedisServer::kill);
    for turn in 0..100 {
        let guard = soon("a grant", bed.mutex(&keeper, "a").lock()).await.unwrap();
        if turn % 10 == 0 {
            soon("an extension", guard.extend(ms(40_000))).await.unwrap();
        }
        assert_eq!(
            soon("a release", guard.unlock()).await,
            Ok(Unlocked::Freed),
            "turn {turn}"
        );
    }
    bed.everywhere("a", 0).await;
}

#[test(multi_thread, stores = QUORUMS)]
async fn a_late_grant_belongs_to_the_hold(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    let late = bed.proxies[0].on(acquires("a")).hold_requests();
    let lease = Lease::renewed(ms(1_500));
    let guard = soon("a majority", bed.mutex(&keeper, "a").lease(lease).lock())
        .await
        .unwrap();
    bed.everywhere("a", bed.servers.len() - 1).await;
    late.release();
    bed.everywhere("a", bed.servers.len()).await;
    let found = keeper.inspect("a").await.unwrap();
    for node in &found.nodes {
        assert_eq!(node.1.as_ref().unwrap()[0].owner, guard.owner());
    }
    // It is renewed with the others, and freed with them.
    let renewed = bed.proxies[0].on(renewals("a")).nth(2).delay_replies(ms(1));
    renewed.fired().await;
    assert_eq!(guard.state(), HoldState::Held);
    guard.unlock().await.unwrap();
    bed.everywhere("a", 0).await;
}

#[test(multi_thread, stores = QUORUMS)]
async fn a_grant_that_comes_after_the_release_is_revoked(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    let command = if bed.layout == lockkeeper::Layout::Plain {
        "set"
    } else {
        "hset"
    };
    let late = bed.proxies[0].on(acquires("a")).hold_requests();
    let guard = soon("a majority", bed.mutex(&keeper, "a").lock()).await.unwrap();
    guard.unlock().await.unwrap();
    let grants = bed.servers[0].calls(command).await;
    late.release();
    wait_until("the late grant", SOON, async || {
        bed.servers[0].calls(command).await > grants
    })
    .await;
    bed.everywhere("a", 0).await;
}

/// From redisson/redisson#2714 and leandromoreira/redlock-rb#76.
#[test(multi_thread, stores = QUORUMS)]
async fn lost_answers_are_no_second_hold(bed: Bed) {
    let keepers = [bed.behind_proxy().await, bed.behind_proxy().await];
    for proxy in &bed.proxies[..majority(&bed)] {
        proxy.on(acquires("a")).swallow_reply_then_reset();
    }
    let guard = soon("a grant", bed.mutex(&keepers[0], "a").lock()).await.unwrap();
    bed.everywhere("a", bed.servers.len()).await;
    let found = keepers[1].inspect("a").await.unwrap();
    for node in &found.nodes {
        let holders = node.1.as_ref().unwrap();
        assert_eq!((holders.len(), holders[0].holds), (1, 1), "{}", node.0);
        assert_eq!(holders[0].owner, guard.owner());
    }
    guard.unlock().await.unwrap();
    soon("the next", bed.mutex(&keepers[1], "a").lock())
        .await
        .unwrap()
        .unlock()
        .await
        .unwrap();
    bed.everywhere("a", 0).await;
}

#[test(multi_thread, stores = QUORUMS)]
async fn a_cancelled_attempt_is_revoked_everywhere(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    for rounds in [acquires("a"), write_backs("a")] {
        let held: Vec<Rule> = bed
            .proxies
            .iter()
            .map(|proxy| proxy.on(rounds.clone()).hold_replies())
            .collect();
        let mutex = bed.mutex(&keeper, "a");
        let attempt = spawn(async move { mutex.lock().await });
        // The held nodes may be any, because a node that grants late gets no token write-back.
        wait_until("answers that are held back", SOON, async || {
            let fired = held.iter().filter(|rule| rule.times_fired() > 0).count();
            if fired >= minority(&bed) { Ok(()) } else { Err(fired) }
        })
        .await;
        attempt.abort();
        assert!(attempt.await.unwrap_err().is_cancelled());
        held.iter().for_each(Rule::release);
        bed.everywhere("a", 0).await;
    }
    let guard = soon("a free lock", bed.mutex(&keeper, "a").try_lock()).await.unwrap();
    guard.unlock().await.unwrap();
}

#[test(multi_thread, stores = QUORUMS)]
async fn tokens_that_cannot_be_written_back_are_not_given_out(bed: Bed) {
    let keeper = bed.behind_proxy_within(ms(300)).await;
    let held: Vec<Rule> = bed
        .proxies
        .iter()
        .map(|proxy| proxy.on(write_backs("a")).hold_replies())
        .collect();
    let error = soon("the end", bed.mutex(&keeper, "a").try_lock()).await.unwrap_err();
    assert_unreachable(&error);
    held.iter().for_each(Rule::release);
    bed.everywhere("a", 0).await;
    let guard = soon("a grant", bed.mutex(&keeper, "a").lock()).await.unwrap();
    guard.unlock().await.unwrap();
}

#[test(multi_thread, stores = QUORUMS)]
async fn a_hold_is_renewed_while_a_majority_answers_and_no_longer(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    let guard = bed
        .mutex(&keeper, "a")
        .lease(Lease::renewed(ms(1_500)))
        .lock()
        .await
        .unwrap();
    bed.servers[..minority(&bed)].iter().for_each(RedisServer::kill);
    let last = bed.servers.len() - 1;
    let renewed = bed.proxies[last].on(renewals("a")).nth(4).delay_replies(ms(1));
    renewed.fired().await;
    assert_ne!(guard.remaining(), ms(0));
    assert!(!matches!(guard.state(), HoldState::Lost(_)), "{:?}", guard.state());
    bed.servers[minority(&bed)].kill();
    assert!(matches!(
        soon("the loss", guard.lost()).await,
        LossReason::RenewalFailed(_)
    ));
    // The deadline passed before the minority's keys expired.
    assert_eq!(bed.count("a").await, minority(&bed));
}

#[test(multi_thread, stores = QUORUMS)]
async fn a_node_that_lost_the_record_is_given_it_again(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    let guard = bed
        .mutex(&keeper, "a")
        .lease(Lease::renewed(ms(1_500)))
        .lock()
        .await
        .unwrap();
    bed.everywhere("a", bed.servers.len()).await;
    for node in 0..bed.servers.len() {
        bed.remove(node, "a").await;
        bed.everywhere("a", bed.servers.len()).await;
        assert!(bed.ttl_on(node, "a").await <= 1_500);
    }
    let found = keeper.inspect("a").await.unwrap();
    assert_eq!(found.holders.len(), 1);
    assert_eq!(found.holders[0].owner, guard.owner());
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    bed.everywhere("a", 0).await;
}

#[test(multi_thread, stores = QUORUMS)]
async fn a_hold_is_gone_only_when_a_majority_reports_it(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    let guard = bed
        .mutex(&keeper, "a")
        .lease(Lease::fixed(ms(20_000)))
        .lock()
        .await
        .unwrap();
    bed.everywhere("a", bed.servers.len()).await;
    for node in 0..minority(&bed) {
        bed.remove(node, "a").await;
    }
    soon("an extension", guard.extend(ms(20_000))).await.unwrap();
    assert_eq!(guard.state(), HoldState::Held);
    bed.everywhere("a", bed.servers.len()).await;
    for node in 0..majority(&bed) {
        bed.remove(node, "a").await;
    }
    let error = soon("an extension", guard.extend(ms(20_000))).await.unwrap_err();
    assert_eq!(error, Error::Lost(LossReason::GoneOnServer));
    drop(guard);
    // The lock is released on the remaining nodes.
    bed.everywhere("a", 0).await;
}

#[test(multi_thread, stores = QUORUMS)]
async fn no_record_is_given_again_after_the_release(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    let guard = bed.mutex(&keeper, "a").lock().await.unwrap();
    bed.everywhere("a", bed.servers.len()).await;
    bed.remove(0, "a").await;
    let command = if bed.layout == lockkeeper::Layout::Plain {
        "set"
    } else {
        "hset"
    };
    let again = bed.proxies[0].on(acquires("a")).hold_requests();
    guard.extend(ms(40_000)).await.unwrap();
    again.fired().await;
    let grants = bed.servers[0].calls(command).await;
    guard.unlock().await.unwrap();
    again.release();
    wait_until("the late record", SOON, async || {
        bed.servers[0].calls(command).await > grants
    })
    .await;
    bed.everywhere("a", 0).await;
}

/// From go-redsync/redsync#72.
#[test(multi_thread, stores = QUORUMS)]
async fn an_answer_that_took_longer_than_the_lease_is_worth_nothing(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    let guard = bed
        .mutex(&keeper, "a")
        .lease(Lease::fixed(ms(700)))
        .lock()
        .await
        .unwrap();
    let held: Vec<Rule> = bed.proxies[..majority(&bed)]
        .iter()
        .map(|proxy| proxy.on(renewals("a")).hold_replies())
        .collect();
    let extension = guard.extend(ms(700));
    let loss = guard.lost();
    let (extended, reason) = soon("both", async { tokio::join!(extension, loss) }).await;
    assert_eq!(reason, LossReason::DeadlinePassed);
    assert!(extended.is_err(), "{extended:?}");
    held.iter().for_each(Rule::release);
    assert!(matches!(guard.state(), HoldState::Lost(_)));
}

/// The majority refuses, and the node that granted is temporarily unreachable for the release.
#[test(multi_thread, stores = QUORUMS)]
async fn a_failed_attempt_is_undone_on_a_node_that_was_away(bed: Bed) {
    let keeper = bed.behind_proxy().await;
    for node in 1..=majority(&bed) {
        bed.occupy(node, "a", None).await;
    }
    let occupied = bed.count("a").await;
    let away = bed.proxies[0].on(releases("a")).hold_requests();
    assert!(bed.mutex(&keeper, "a").try_lock().await.unwrap_err().is_contention());
    away.fired().await;
    // The majority may have refused before this node got the request.
    wait_until("the grant", SOON, async || bed.ttl_on(0, "a").await > 0).await;
    away.release();
    bed.everywhere("a", occupied).await;
}

/// Some nodes refuse while others are unreachable.
#[test(wire, multi_thread)]
async fn each_node_reports_its_own_outcome() {
    let bed = Bed::quorum(5, lockkeeper::Layout::Redisson);
    // One node never answers, and the others may take long on a busy machine.
    let keeper = bed.behind_proxy_within(ms(2_000)).await;
    let _: () = bed.servers[0]
        .query(cmd("CONFIG").arg("SET").arg("maxmemory").arg(1))
        .await;
    bed.servers[1].kill();
    bed.proxies[2].on(acquires("a")).hold();
    let _: i64 = bed.servers[3].query(cmd("RPUSH").arg("a").arg("x")).await;
    let error = soon("the end", keeper.mutex("a").try_lock()).await.unwrap_err();
    let Error::NoQuorum { needed: 3, nodes, .. } = &error else {
        panic!("{error:?}")
    };
    assert!(
        matches!(nodes[0].1, NodeOutcome::Refused(lockkeeper::Refusal::OutOfMemory, _)),
        "{nodes:?}"
    );
    assert!(matches!(nodes[1].1, NodeOutcome::Unreachable(_)), "{nodes:?}");
    assert!(
        matches!(nodes[2].1, NodeOutcome::Unreachable(_) | NodeOutcome::Pending),
        "{nodes:?}"
    );
    assert!(matches!(nodes[3].1, NodeOutcome::WrongKind(_)), "{nodes:?}");
    // The others may have decided before this one answered.
    assert!(
        matches!(nodes[4].1, NodeOutcome::Done | NodeOutcome::Pending),
        "{nodes:?}"
    );
    for (node, proxy) in nodes.iter().zip(&bed.proxies) {
        assert_eq!(node.0, proxy.address().to_string());
        assert!(error.to_string().contains(&node.0));
    }
}

/// Waiting goes on while any majority of the subscriptions works.
#[test(wire, multi_thread)]
async fn the_remaining_nodes_wake_a_waiter() {
    let bed = Bed::quorum(3, lockkeeper::Layout::Redisson);
    let (first, second) = (bed.behind_proxy().await, bed.behind_proxy().await);
    for unreachable in 0..3 {
        let guard = first.mutex("a").lock().await.unwrap();
        let mutex = second.mutex("a");
        let waiting = spawn(async move { mutex.lock().await });
        wait_until("subscriptions", SOON, async || {
            let mut listening = 0;
            for server in &bed.servers {
                listening += server.pubsub_channels().await.len();
            }
            listening == 3
        })
        .await;
        let rule = bed.proxies[unreachable]
            .on(lockkeeper_testkit::Matcher::subscribers())
            .hold_replies();
        guard.unlock().await.unwrap();
        soon("the waiter", waiting)
            .await
            .unwrap()
            .unwrap()
            .unlock()
            .await
            .unwrap();
        rule.release();
        bed.proxies.iter().for_each(Proxy::clear);
    }
}
