//! Tests what the keeper stores in etcd, and how many requests that takes.

use std::assert_matches;
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use futures_util::future::join_all;
use lockkeeper::{MultiLock, Refusal};

use super::*;
use crate::fixture::{HOUR, LONG_TIMEOUT};

pub(super) async fn scanned(keeper: &Keeper, pattern: &str) -> BTreeSet<String> {
    let mut scan = keeper.scan(pattern).unwrap();
    let mut names = BTreeSet::new();
    let mut next = async || match scan.next().await {
        Err(error) if error.is_unreachable() => Err(error),
        answer => Ok(answer.unwrap()),
    };
    while let Some(found) = wait_until("a page", LONG_TIMEOUT, &mut next).await {
        names.insert(found.name);
    }
    names
}

#[test(wire)]
async fn try_lock_is_one_transaction() {
    let server = Ensemble::start(Store::Etcd, 1).await;
    let [holder, other] = keepers(&server.url()).await;
    let _sessions = (
        open_session(&holder, Lease::default()).await,
        open_session(&other, Lease::default()).await,
    );

    let transactions = async || metric(&server, &["grpc_server_started_total", "\"Txn\""]).await;
    let before = transactions().await;
    let first = holder.mutex("first").try_lock().await.unwrap();
    assert_matches!(other.mutex("first").try_lock().await, Err(Error::Busy { .. }));
    let second = other.mutex("second").try_lock().await.unwrap();

    assert_eq!(transactions().await - before, 3);
    // Each revision has 64 tokens, so the busy attempt wrote nothing.
    assert_eq!(second.token().get(), first.token().get() + 64);
}

#[test(wire)]
async fn odd_names_are_independent_and_listed() {
    let (server, root, [keeper]) = shared().await;
    let names = [
        "a/b",
        "a/",
        "a",
        "a0",
        "a%2Fb",
        "/",
        ".",
        "..",
        ".a",
        "größe \u{1f512}",
        "a/read",
        &"/".repeat(512),
    ];

    let mut guards = Vec::new();
    for name in names {
        guards.push(keeper.mutex(name).try_lock().await.unwrap());
    }

    assert_eq!(scanned(&keeper, "*").await, names.map(str::to_owned).into());
    assert_eq!(scanned(&keeper, ".*").await.len(), 3);
    assert_eq!(scanned(&keeper, "a/*").await.len(), 3);

    // A slash in a name is escaped in the key. The value ends with the kind and the owner id.
    let stored = etcdctl(server, &format!("get --prefix {root}/a%2Fb/"));
    assert!(stored.ends_with(&format!("-mutex-{}\n", guards[0].owner())), "{stored}");
}

/// The distinct lines of the history under `root` from `first_revision` on. They include every key that was written.
fn history_lines(server: &Ensemble, root: &str, first_revision: u64) -> BTreeSet<String> {
    // A watch never ends, so this key marks where to stop reading.
    etcdctl(server, &format!("put {root}/~end 1"));

    let mut command = server.etcdctl();
    command.args([
        "watch",
        "--prefix",
        &format!("--rev={first_revision}"),
        &format!("{root}/"),
    ]);
    let mut watch = command.stdout(Stdio::piped()).spawn().unwrap();
    let lines = BufReader::new(watch.stdout.take().unwrap()).lines().map(Result::unwrap);
    let history = lines.take_while(|line| !line.ends_with("~end")).collect();

    watch.kill().unwrap();
    watch.wait().unwrap();
    history
}

/// etcd keeps each key in its index until a compaction, and a read of a name walks all that the name has ever had.
#[test(stores, multi_thread)]
async fn the_keys_of_a_name_do_not_grow_with_its_history() {
    const TASKS: usize = 3;
    let (server, root, keepers) = shared::<2>().await;

    // Each revision has 64 tokens.
    let first_revision = open_session(&keepers[0], Lease::default()).await.token().get() / 64;

    let contend = async |keeper: &Keeper| {
        for round in 0..20 {
            // A caller with the long lease waits in another session, and then moves its entry.
            let lease = [Lease::default(), Lease::renewed(HOUR)][round % 2];
            let locks = [
                MultiLock::new().mutex(keeper.mutex("mutex")),
                MultiLock::new().mutex(keeper.fair_mutex("fair")),
                MultiLock::new().read(keeper.rwlock("rwlock")),
                MultiLock::new().write(keeper.rwlock("rwlock")),
                MultiLock::new().permit(keeper.semaphore("permits").permits(2)),
            ];
            for lock in locks {
                lock.lease(lease).lock().await.unwrap().unlock().await.unwrap();
            }
        }
    };
    join_all(keepers.iter().flat_map(|keeper| [keeper; TASKS]).map(contend)).await;

    let keys = history_lines(server, &root, first_revision);

    for name in ["mutex", "fair", "rwlock/read", "rwlock/write", "permits"] {
        let prefix = format!("{root}/{name}/");
        let used: Vec<_> = keys.iter().filter(|key| key.starts_with(&prefix)).collect();
        // A caller has at most two entries: a permit, and its place in the queue.
        assert!((1..=keepers.len() * TASKS * 2).contains(&used.len()), "{used:?}");
    }
}

#[test(stores)]
async fn the_sessions_of_a_keeper_use_the_same_key() {
    let (server, root, [keeper]) = shared().await;
    let mut keys = Vec::new();

    for lease in [Lease::default(), Lease::renewed(HOUR)] {
        let guard = keeper.mutex("a").lease(lease).lock().await.unwrap();
        keys.push(stored_keys(server, &format!("{root}/a/")));
        guard.unlock().await.unwrap();
    }

    assert_eq!(keys[0], keys[1]);
}

/// A restore from a backup can bring back a key that its session believes to be free.
#[test(stores)]
async fn a_new_entry_does_not_take_the_place_of_one_that_has_reappeared() {
    let (server, root, [keeper]) = shared().await;
    let guard = keeper.mutex("a").lock().await.unwrap();

    // The test puts the released entry back. Its value starts with the id of its etcd lease.
    let stored = etcdctl(server, &format!("get --prefix {root}/a/"));
    let (key, value) = stored.trim().split_once('\n').unwrap();
    let lease = value.split('-').next().unwrap();
    guard.unlock().await.unwrap();
    etcdctl(server, &format!("put --lease={lease} {key} {value}"));

    // The next caller waits behind that entry, and leaves it unchanged.
    let waiter = enqueue(&keeper, "a").await;
    assert_eq!(etcdctl(server, &format!("get {key}")), stored);
    etcdctl(server, &format!("del {key}"));
    drop(waiter.await.unwrap().unwrap());
}

#[test(stores)]
async fn a_scan_continues_after_its_first_page() {
    let (_, _, [keeper]) = shared().await;
    let mut guards = Vec::new();

    // A page has 1,000 keys, and these are 1,100.
    for group in 0..11 {
        let names = (0..100).map(|member| format!("{group}:{member}"));
        guards.push(keeper.multi_lock(names).max_wait(LONG_TIMEOUT).lock().await.unwrap());
    }
    assert_eq!(scanned(&keeper, "*:0").await.len(), 11);
}

#[test(stores)]
async fn unrelated_data_is_neither_waited_for_nor_removed() {
    let (server, root, [keeper]) = shared().await;
    etcdctl(server, &format!("put {root}/config/1 precious"));

    let mutex = keeper.mutex("config").max_wait(LONG_TIMEOUT);
    for result in [
        mutex.lock().await.map(drop),
        mutex.try_lock().await.map(drop),
        keeper.force_unlock("config").await.map(drop),
    ] {
        assert_matches!(result, Err(Error::WrongKind { .. }));
    }

    assert!(scanned(&keeper, "*").await.is_empty());
    assert_eq!(
        stored_keys(server, &format!("{root}/config/")),
        [format!("{root}/config/1")]
    );
}

/// A term is fixed when its candidate enters the queue, so it would be below the token of the mutex ahead.
/// A service registry's keys have a lease, like those of a lock.
#[test(stores = ["10.0.0.7:80", "1", "DECIMAL", "read/replica", "write/primary"])]
async fn a_forced_unlock_spares_a_key_that_does_not_look_like_a_lock(last: &'static str) {
    let (server, root, [keeper]) = shared().await;
    let granted = etcdctl(server, "lease grant 3600");
    let lease = granted.split(' ').nth(1).unwrap();
    let last = last.replace("DECIMAL", &i64::from_str_radix(lease, 16).unwrap().to_string());
    let key = format!("{root}/web/{last}");

    for value in ["", "up"] {
        etcdctl(server, &format!("put --lease={lease} {key} {value}"));

        assert_matches!(keeper.force_unlock("web").await, Err(Error::WrongKind { .. }));
        assert!(keeper.inspect("web").await.unwrap().is_foreign());
        assert!(scanned(&keeper, "*").await.is_empty());
        assert_eq!(stored_keys(server, &format!("{root}/web/")), [&*key]);
    }

    // It may be an unknown library's lock, so it excludes, and an operator can remove it by its name.
    assert!(keeper.mutex("web").try_lock().await.is_err());
    let owner = &keeper.inspect("web").await.unwrap().holders[0].owner;
    assert!(keeper.force_unlock_holder("web", owner).await.unwrap());
    assert_eq!(stored_keys(server, &format!("{root}/web/")), [""; 0]);
}

#[test(stores)]
async fn a_forced_unlock_frees_a_lock_and_spares_the_data_behind_it() {
    let (server, root, [holder, operator]) = shared().await;
    let _stuck = holder.mutex("web").max_wait(LONG_TIMEOUT).lock().await.unwrap();
    let granted = etcdctl(server, "lease grant 3600");
    let lease = granted.split(' ').nth(1).unwrap();
    etcdctl(server, &format!("put --lease={lease} {root}/web/10.0.0.7:80 up"));

    assert!(operator.force_unlock("web").await.unwrap());

    assert_matches!(operator.force_unlock("web").await, Err(Error::WrongKind { .. }));
    assert_eq!(
        stored_keys(server, &format!("{root}/web/")),
        [format!("{root}/web/10.0.0.7:80")]
    );
}

#[test(stores)]
async fn a_candidate_does_not_queue_behind_a_mutex_that_waits_for_a_peer() {
    let (server, root, [keeper]) = shared().await;

    // Another library holds the name, with a key in the format of etcd's own lock.
    let granted = etcdctl(server, "lease grant 3600");
    let lease = granted.split(' ').nth(1).unwrap();
    etcdctl(server, &format!("put --lease={lease} {root}/mixed/{lease} peer"));

    // The mutex waits behind the peer. Once it is queued, a campaign is rejected.
    let mutex = keeper.mutex("mixed");
    let election = keeper.election("mixed");
    let is_rejected = async || matches!(election.try_campaign().await, Err(Error::WrongKind { .. }));
    let rejection = wait_until("another kind", LONG_TIMEOUT, is_rejected);
    tokio::select! {
        guard = mutex.lock() => panic!("two holders: {guard:?}"),
        () = rejection => {}
    }
}

#[test(stores)]
async fn locks_with_a_longer_path_are_neither_waited_for_nor_removed() {
    let (server, root, [outer]) = shared().await;
    let [inner] = keepers(&format!("{}{root}/team", server.url())).await;

    // The inner keeper's locks lie under the outer keeper's name "team". "read" even looks like a folder of readers.
    for name in ["x", "read"] {
        let guard = inner.mutex(name).lock().await.unwrap();
        let team = outer.mutex("team");
        for result in [
            team.try_lock().await.map(drop),
            outer.force_unlock("team").await.map(drop),
        ] {
            assert_matches!(result, Err(Error::WrongKind { .. }));
        }
        assert_eq!(outer.inspect("team").await.unwrap().holders, []);
        guard.unlock().await.unwrap();
    }
}

#[test(stores)]
async fn a_full_server_says_what_to_do_and_still_releases() {
    let server = Ensemble::builder(Store::Etcd)
        .option("quota-backend-bytes", 100_000)
        .start()
        .await;
    let [keeper] = keepers(&server.url()).await;
    let single = keeper.mutex("held").lock().await.unwrap();
    let several = keeper.multi_lock(["held1", "held2"]).lock().await.unwrap();

    // This write exceeds the quota, so the server refuses all further ones but deletions.
    let filled = server
        .etcdctl()
        .args(["put", "big", &"x".repeat(100_000)])
        .output()
        .unwrap();
    assert!(!filled.status.success());

    let error = keeper.mutex("more").lock().await.unwrap_err();
    assert_matches!(
        error,
        Error::Refused {
            refusal: Refusal::OutOfMemory,
            ..
        }
    );
    assert!(error.to_string().contains("alarm disarm"), "{error}");

    single.unlock().await.unwrap();
    several.unlock().await.unwrap();
    assert!(stored_keys(&server, "held").is_empty());

    etcdctl(&server, "alarm disarm");
    drop(keeper.mutex("more").max_wait(LONG_TIMEOUT).lock().await.unwrap());
}

#[test(stores)]
async fn an_operator_inspects_and_unlocks_on_a_full_server() {
    let builder = Ensemble::builder(Store::Etcd).option("quota-backend-bytes", 100_000);
    let server = builder.start().await;
    let [holder] = keepers(&server.url()).await;
    let _one = holder.mutex("one").lock().await.unwrap();
    let _permits = holder.semaphore("two").permits(2).acquire_many(2).await.unwrap();

    // Another library holds "foreign". Then a large write exceeds the quota.
    let granted = etcdctl(&server, "lease grant 3600");
    let lease = granted.split(' ').nth(1).unwrap();
    etcdctl(&server, &format!("put --lease={lease} foreign/{lease} "));
    let filled = server.etcdctl().args(["put", "big", &"x".repeat(100_000)]).output();
    assert!(!filled.unwrap().status.success());

    for records_process in [false, true] {
        let builder = Keeper::builder().record_process(records_process);
        let operator = builder.connect(&server.url()).await.unwrap();
        assert!(scanned(&operator, "*").await.contains("one"));
        assert!(operator.inspect("one").await.unwrap().holders[0].process.is_some());
    }

    let [operator] = keepers(&server.url()).await;
    for name in ["one", "two", "foreign"] {
        assert!(operator.force_unlock(name).await.unwrap(), "{name}");
        assert_eq!(operator.inspect(name).await.unwrap().holders, []);
    }
}
