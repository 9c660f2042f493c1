//! The multi mutex on a quorum. Each node gets all names in one step, and the majority decides.

use lockkeeper::{Error, HoldState, Keeper, Lease, LossReason, Unlocked};
use lockkeeper_testkit::{Matcher, wait_until};
use redis::cmd;

use crate::conformance::multi::overlap;
use crate::fixture::bed::reserve_tokens;
use crate::fixture::scripts::{is_several, is_write_back};
use crate::fixture::{Bed, SOON, ms, soon};

fn steps(name: &str) -> Matcher {
    Matcher::scripts().containing(name).when(is_several)
}

async fn bed_with_keeper() -> (Bed, Keeper) {
    let bed = Bed::quorum(3, lockkeeper::Layout::Redisson);
    let keeper = bed.behind_proxy().await;
    (bed, keeper)
}

/// How many of these names have a record on each node.
async fn records(bed: &Bed, names: &[&str]) -> Vec<usize> {
    let mut counts = Vec::new();
    for server in &bed.servers {
        counts.push(server.query::<usize>(cmd("EXISTS").arg(names)).await);
    }
    counts
}

async fn have(bed: &Bed, names: &[&str], wanted: usize) {
    wait_until("records of all names", SOON, async || {
        let counts = records(bed, names).await;
        if counts.iter().all(|count| *count == wanted) {
            Ok(())
        } else {
            Err(counts)
        }
    })
    .await;
}

#[test(stores, multi_thread)]
async fn all_names_are_one_step_a_node() {
    let (bed, keeper) = bed_with_keeper().await;
    // The first call loads the script on every node.
    let first = keeper.multi_mutex(["c", "d"]).lock().await.unwrap();
    have(&bed, &["c", "d"], 2).await;
    first.unlock().await.unwrap();
    have(&bed, &["c", "d"], 0).await;
    bed.proxies.iter().for_each(lockkeeper_testkit::Proxy::clear_log);
    let guard = keeper.multi_mutex(["b", "a", "c"]).lock().await.unwrap();
    have(&bed, &["a", "b", "c"], 3).await;
    for proxy in &bed.proxies {
        let log = proxy.log();
        let taking = log.iter().filter(|request| is_several(request));
        assert_eq!(taking.count(), 1);
    }
    assert_eq!(guard.names().collect::<Vec<_>>(), ["a", "b", "c"]);
    let other = bed.behind_proxy().await;
    let refused = other.multi_mutex(["c", "z"]).try_lock().await.unwrap_err();
    assert!(matches!(refused, Error::Busy { .. }), "{refused:?}");
    let refused = other.mutex("a").try_lock().await.unwrap_err();
    assert!(matches!(refused, Error::Busy { .. }), "{refused:?}");
    have(&bed, &["z"], 0).await;
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
    have(&bed, &["a", "b", "c"], 0).await;
}

#[test(stores, multi_thread)]
async fn the_token_of_each_name_rises_whichever_majority_grants() {
    let (bed, keeper) = bed_with_keeper().await;
    let mut last = [0, 0];
    for round in 0..9_usize {
        // One name's token is far ahead on one node, and a different node is away each round.
        if round % 3 == 1 {
            let () = bed.servers[round % 3]
                .query(&reserve_tokens("b", last[1] + 1_000_000_000))
                .await;
        }
        let away = bed.proxies[(round / 3) % 3].on(steps("a")).hold_requests();
        let guard = soon("a grant", keeper.multi_mutex(["a", "b"]).lock()).await.unwrap();
        let tokens = ["a", "b"].map(|name| guard.token(name).unwrap().get());
        for (token, last) in tokens.iter().zip(last) {
            assert!(*token > last, "round {round}: {tokens:?} after {last}");
        }
        last = tokens;
        away.release();
        away.remove();
        guard.unlock().await.unwrap();
        have(&bed, &["a", "b"], 0).await;
    }
    let guard = keeper.mutex("b").lock().await.unwrap();
    assert!(
        guard.token().get() > last[1],
        "one row of tokens, however the name is locked"
    );
}

#[test(long, multi_thread)]
async fn tokens_of_which_one_cannot_be_written_back_are_not_given_out() {
    let (bed, keeper) = bed_with_keeper().await;
    let () = bed.servers[0].query(&reserve_tokens("b", 1 << 52)).await;
    // Stall the third node, so that the majority must include the node whose token is behind.
    let away = bed.proxies[2].on(Matcher::scripts().containing("b")).hold_requests();
    let lost = bed.proxies[1]
        .on(Matcher::scripts()
            .when(is_write_back)
            .when(|request| request.argument(2) == "b"))
        .hold_requests();
    let refused = soon("the end", keeper.multi_mutex(["a", "b"]).try_lock())
        .await
        .unwrap_err();
    assert!(matches!(refused, Error::NoQuorum { .. }), "{refused:?}");
    for rule in [&away, &lost] {
        rule.release();
        rule.remove();
    }
    have(&bed, &["a", "b"], 0).await;
}

#[test(long, multi_thread)]
async fn a_renewal_restores_the_names_that_a_node_lost() {
    let (bed, keeper) = bed_with_keeper().await;
    let several = keeper.multi_mutex(["a", "b"]).lease(Lease::renewed(ms(1_500)));
    let guard = several.lock().await.unwrap();
    have(&bed, &["a", "b"], 2).await;
    for (node, lost) in [(0, "a"), (1, "b"), (2, "a")] {
        bed.remove(node, lost).await;
        have(&bed, &["a", "b"], 2).await;
    }
    assert!(!matches!(guard.state(), HoldState::Lost(_)), "{:?}", guard.state());
    // Losing one name on a majority loses the whole hold.
    for node in 0..2 {
        bed.occupy(node, "b", None).await;
        let _: i64 = bed.servers[node]
            .query(cmd("HDEL").arg("b").arg(guard.owners().next()))
            .await;
    }
    assert_eq!(soon("the loss", guard.lost()).await, LossReason::GoneOnServer);
    drop(guard);
    have(&bed, &["a"], 0).await;
}

#[test(stores, multi_thread)]
async fn a_failed_attempt_is_undone_when_the_node_returns() {
    let (bed, keeper) = bed_with_keeper().await;
    for node in 0..2 {
        bed.occupy(node, "b", None).await;
    }
    let late = bed.proxies[2].on(steps("a")).hold_requests();
    let refused = soon("a refusal", keeper.multi_mutex(["a", "b"]).try_lock()).await;
    assert!(matches!(refused, Err(Error::Busy { .. })), "{refused:?}");
    late.release();
    late.remove();
    wait_until("nothing of it anywhere", SOON, async || {
        let mut counts = records(&bed, &["a"]).await;
        counts.push(bed.servers[2].query(cmd("EXISTS").arg("b")).await);
        if counts.iter().all(|count| *count == 0) {
            Ok(())
        } else {
            Err(counts)
        }
    })
    .await;
}

#[test(stores, multi_thread)]
async fn a_name_of_another_kind_is_reported_by_its_name() {
    let (bed, keeper) = bed_with_keeper().await;
    for server in &bed.servers[..2] {
        let _: i64 = server.query(cmd("RPUSH").arg("b").arg(1)).await;
    }
    let error = keeper.multi_mutex(["a", "b", "c"]).try_lock().await.unwrap_err();
    assert!(
        matches!(&error, Error::WrongKind { name, .. } if name == "b"),
        "{error:?}"
    );
    have(&bed, &["a", "c"], 0).await;
}

/// A waiter must release its minority grants. Callers that each kept some would deadlock.
#[test(long, multi_thread)]
async fn overlapping_sets_all_finish_and_lose_no_update() {
    let bed = Bed::quorum(3, lockkeeper::Layout::Redisson);
    overlap([
        bed.behind_proxy().await,
        bed.behind_proxy().await,
        bed.behind_proxy().await,
    ])
    .await;
    let names = [
        "overlap:0",
        "overlap:1",
        "overlap:2",
        "overlap:3",
        "overlap:4",
        "overlap:5",
    ];
    have(&bed, &names, 0).await;
}
