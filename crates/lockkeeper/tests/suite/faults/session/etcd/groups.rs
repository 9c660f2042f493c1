//! Concurrent calls for different names that share a transaction.
//!
//! Such calls form a *group*, and timing decides which ones do. So a test repeats a round of calls in `wait_until`. The
//! assertions must hold in every round, and the closure's result says whether the round had the group that is needed.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::join_all;
use lockkeeper::{MutexGuard, Unlocked};
use lockkeeper_testkit::Relay;

use super::access::{assert_denied, with_user};
use super::*;
use crate::fixture::{LONG_TIMEOUT, RelayedNamespace, ms};

/// How many requests a keeper has in flight. Further calls wait for a reply to one of them.
const SENDERS: u64 = 8;

/// How many calls each round makes. They fit into one group.
const CALLERS: usize = 40;

/// The caller whose name is busy or broken.
const ODD: usize = CALLERS / 2;

/// Names that were never used, of which the one at [`ODD`] starts with `odd`.
fn new_names() -> Vec<String> {
    static ROUND: AtomicUsize = AtomicUsize::new(0);
    let round = ROUND.fetch_add(1, Ordering::Relaxed);
    let name = |caller| format!("{}{round}:{caller}", if caller == ODD { "odd" } else { "row" });
    (0..CALLERS).map(name).collect()
}

async fn try_lock_all(keeper: &Keeper, names: &[String]) -> Vec<Result<MutexGuard, Error>> {
    join_all(names.iter().map(async |name| keeper.mutex(name).try_lock().await)).await
}

async fn unlock_all(guards: Vec<MutexGuard>) {
    for result in join_all(guards.into_iter().map(MutexGuard::unlock)).await {
        result.unwrap();
    }
}

fn unwrap_all(results: Vec<Result<MutexGuard, Error>>) -> Vec<MutexGuard> {
    results.into_iter().map(Result::unwrap).collect()
}

/// How many transactions granted these holds. A token stands for a revision.
fn transactions_of(guards: &[MutexGuard]) -> u64 {
    guards.iter().map(MutexGuard::token).collect::<BTreeSet<_>>().len() as u64
}

/// How many transactions the server has answered with a gRPC status that contains `code`.
async fn transactions_with(server: &Ensemble, code: &str) -> u64 {
    metric(server, &["grpc_server_handled_total", "\"Txn\"", code]).await
}

async fn all_transactions(server: &Ensemble) -> u64 {
    transactions_with(server, "").await
}

/// Delays the first replies to `calls`. A server that replies as fast as the callers start would get only small groups.
async fn with_late_replies<T>(relay: &Relay, calls: impl Future<Output = T>) -> T {
    relay.hold_replies();
    let release = async {
        tokio::time::sleep(ms(100)).await;
        relay.release();
    };
    tokio::join!(calls, release).0
}

#[test(timed)]
async fn locks_and_unlocks_share_transactions_and_a_busy_name_costs_no_resend() {
    let namespace = RelayedNamespace::on(Store::Etcd).await;
    let keeper = namespace.relayed(LASTING).await;
    let other = namespace.keeper().await;
    open_session(&keeper, Lease::default()).await.unlock().await.unwrap();

    wait_until("a group around the busy name", LONG_TIMEOUT, async || {
        let names = new_names();
        let _held = other.mutex(&names[ODD]).lock().await.unwrap();

        let before = keeper.round_trips();
        let mut results = with_late_replies(&namespace.relay, try_lock_all(&keeper, &names)).await;
        let lock_requests = keeper.round_trips() - before;

        let busy = results.remove(ODD);
        assert_matches!(busy, Err(Error::Busy { .. }));
        let guards = unwrap_all(results);
        // No request was sent twice. The busy attempt may have been a request of its own.
        assert!(lock_requests <= transactions_of(&guards) + 1);

        // With the busy result removed, these two guards are its neighbours.
        let was_busy_name_in_a_group = guards[ODD - 1].token() == guards[ODD].token();
        with_late_replies(&namespace.relay, unlock_all(guards)).await;

        let requests_without_groups = CALLERS as u64 * 2;
        was_busy_name_in_a_group && keeper.round_trips() - before <= requests_without_groups / 3
    })
    .await;

    namespace.wait_for_cleanup("row").await;
}

/// Older servers check no permissions inside a nested transaction.
#[test(timed)]
async fn a_forbidden_name_is_refused_and_costs_the_others_one_resend() {
    let server = with_user(&["row", "lockkeeper_"]).await;
    etcdctl(&server, "auth enable");
    let relay = server.relay(0);
    let [keeper] = keepers(&format!("etcd://shop:hunter2@{}", relay.address())).await;
    open_session(&keeper, Lease::default()).await.unlock().await.unwrap();

    wait_until("a group with the forbidden name", LONG_TIMEOUT, async || {
        let before = keeper.round_trips();
        let denied = transactions_with(&server, "Denied").await;

        let mut results = with_late_replies(&relay, try_lock_all(&keeper, &new_names())).await;
        // At worst, a refused group is followed by one request for each caller.
        assert!(keeper.round_trips() - before <= CALLERS as u64 + 1);
        assert_denied(&results.remove(ODD).unwrap_err(), "readwrite");
        unlock_all(unwrap_all(results)).await;

        // The server denies the group, and then the forbidden name alone.
        transactions_with(&server, "Denied").await - denied == 2
    })
    .await;
}

#[test(timed)]
async fn a_group_beyond_the_limit_of_the_server_fails_no_call() {
    let server = Ensemble::builder(Store::Etcd).option("max-txn-ops", 16).start().await;
    let relay = server.relay(0);
    let [keeper] = keepers(&server.url_of(&[relay.address()])).await;

    wait_until("a refused group", LONG_TIMEOUT, async || {
        let results = with_late_replies(&relay, try_lock_all(&keeper, &new_names())).await;
        unlock_all(unwrap_all(results)).await;
        transactions_with(&server, "InvalidArgument").await > 0
    })
    .await;
}

#[test(timed)]
async fn a_full_server_refuses_a_group_and_still_releases_its_names() {
    let builder = Ensemble::builder(Store::Etcd).option("quota-backend-bytes", 100_000);
    let server = builder.start().await;
    let [keeper] = keepers(&server.url()).await;
    let guards = unwrap_all(try_lock_all(&keeper, &new_names()).await);

    // This write exceeds the quota, so the server refuses all further ones but deletions.
    let filled = server.etcdctl().args(["put", "big", &"x".repeat(100_000)]).output();
    assert!(!filled.unwrap().status.success());

    let exchange = async |(guard, name): (MutexGuard, String)| {
        let mutex = keeper.mutex(name);
        let (unlocked, locked) = tokio::join!(guard.unlock(), mutex.try_lock());
        assert_eq!(unlocked.unwrap(), Unlocked::Freed);
        assert_matches!(locked, Err(Error::Refused { .. }));
    };
    join_all(guards.into_iter().zip(new_names()).map(exchange)).await;

    assert!(stored_keys(&server, "row").is_empty());
}

/// The create revisions of the callers' entries, one for each key. Entries of one transaction share a revision.
///
/// The name at [`ODD`] has another prefix, and is left out.
fn revisions(namespace: &RelayedNamespace) -> Vec<String> {
    let fields = etcdctl(
        namespace.ensemble(),
        &format!("get --prefix -w fields {}", namespace.path("row")),
    );
    let lines = fields.lines().filter(|line| line.contains("CreateRevision"));
    lines.map(str::to_owned).collect()
}

/// Waits until the callers can send no more while the relay holds their replies, and then loses those.
///
/// Returns whether they included the reply to a group.
async fn lose_grants(namespace: &RelayedNamespace) -> bool {
    let transactions = |revisions: &[String]| revisions.iter().collect::<BTreeSet<_>>().len();
    wait_until("the grants", LONG_TIMEOUT, async || {
        let stored = revisions(namespace);
        // Either all entries are stored, or all senders await a reply. One sender may have only the name at `ODD`.
        let are_all_stored = stored.len() == CALLERS - 1;
        are_all_stored || transactions(&stored) as u64 >= SENDERS - 1
    })
    .await;

    let stored = revisions(namespace);
    namespace.lose_replies();
    transactions(&stored) < stored.len()
}

/// Waits until a release has reached the server, and then loses the replies that the relay holds.
async fn lose_releases(namespace: &RelayedNamespace) {
    wait_until("a release", LONG_TIMEOUT, async || {
        revisions(namespace).len() < CALLERS - 1
    })
    .await;
    namespace.lose_replies();
}

#[test(timed, multi_thread)]
async fn each_call_recovers_from_the_lost_reply_of_its_group() {
    let namespace = RelayedNamespace::on(Store::Etcd).await;
    let keeper = namespace.relayed(LASTING).await;
    open_session(&keeper, Lease::default()).await.unlock().await.unwrap();

    wait_until("a lost group", LONG_TIMEOUT, async || {
        // The replies to the locks are lost. Each caller must still get its lock, with one entry.
        let names = new_names();
        let lock = async |name: &String| keeper.mutex(name).max_wait(LONG_TIMEOUT).lock().await;
        namespace.relay.hold_replies();
        let (results, was_grouped) = tokio::join!(join_all(names.iter().map(lock)), lose_grants(&namespace));
        let guards = unwrap_all(results);
        assert_eq!(revisions(&namespace).len(), CALLERS - 1);

        // The replies to the unlocks are lost too.
        namespace.relay.hold_replies();
        tokio::join!(unlock_all(guards), lose_releases(&namespace));
        assert_eq!(revisions(&namespace), [""; 0]);
        was_grouped
    })
    .await;
}

#[test(timed, multi_thread)]
async fn a_late_group_grants_nothing_to_callers_that_have_given_up() {
    let server = Ensemble::start(Store::Etcd, 1).await;
    let relay = server.relay(0);
    let [keeper] = keepers(&server.url_of(&[relay.address()])).await;
    open_session(&keeper, Lease::default()).await.unlock().await.unwrap();

    // The callers give up once the relay holds several of their requests, which it keeps for later.
    let names = new_names();
    let bytes_of_several_requests = SENDERS * 200;
    let are_held = async || relay.held_bytes() as u64 > bytes_of_several_requests;
    relay.hold_requests();
    tokio::select! {
        results = try_lock_all(&keeper, &names) => panic!("{results:?}"),
        () = wait_until("the requests", LONG_TIMEOUT, are_held) => {}
    }
    relay.strand();

    // New callers lock and unlock the same names.
    let lock = async |name: &String| keeper.mutex(name).max_wait(LONG_TIMEOUT).lock().await;
    unlock_all(unwrap_all(join_all(names.iter().map(lock)).await)).await;

    // Now the old requests arrive, and must store nothing.
    let handled = all_transactions(&server).await;
    relay.release();
    let have_arrived = async || all_transactions(&server).await > handled;
    wait_until("the late transactions", LONG_TIMEOUT, have_arrived).await;
    assert_eq!(stored_keys(&server, "row"), [""; 0]);
}
