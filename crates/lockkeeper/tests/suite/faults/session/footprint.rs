//! Tests how much a keeper stores on the servers, and what remains after the keeper has gone.

use std::assert_matches;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Error, Keeper, Refusal};
use lockkeeper_testkit::{Ensemble, Store, wait_until, with_parameters};
use tokio::sync::OnceCell;
use zookeeper_client::{Acls, Client, CreateMode};

use super::LONG_TIMEOUT;
use crate::fixture::{RelayedNamespace, SessionStore, hourly, runs};

/// A namespace on a ZooKeeper that never deletes a container by itself, and a plain client for looking at it.
async fn lazy_namespace() -> (RelayedNamespace, Client) {
    static SERVER: OnceCell<Ensemble> = OnceCell::const_new();
    let builder = Ensemble::builder(Store::ZooKeeper).option("-Dznode.container.checkIntervalMs", 36_000_000);
    let namespace = RelayedNamespace::of(SERVER.get_or_init(|| builder.start()).await);
    let client = namespace.zookeeper_client().await;
    (namespace, client)
}

async fn tolerant_keeper(url: &str) -> Keeper {
    let builder = Keeper::builder().record_process(false).unreachable_after(LONG_TIMEOUT);
    builder
        .connect(&with_parameters(url, "response-timeout=2s&connect-timeout=30s"))
        .await
        .unwrap()
}

async fn children(client: &Client, parent: &str) -> Vec<String> {
    let mut names = client.list_children(parent).await.unwrap_or_default();
    names.sort();
    names
}

/// The paths of all entries.
async fn entries(namespace: &RelayedNamespace, client: &Client) -> Vec<String> {
    let below = async |name: String| -> Vec<String> {
        let parent = namespace.path(&name);
        let nodes = children(client, &parent).await;
        nodes.iter().map(|node| format!("{parent}/{node}")).collect()
    };
    let names = children(client, &namespace.root).await;
    join_all(names.into_iter().map(below)).await.concat()
}

/// A *group*: fifty names whose entries take about 30,000 bytes. The number only keeps groups apart.
fn long_names(group: usize) -> impl Iterator<Item = String> {
    (0..50).map(move |member| format!("{group:0250}{member:0250}"))
}

#[track_caller]
fn assert_session_full(error: &Error) {
    assert_matches!(
        error,
        Error::Refused {
            refusal: Refusal::SessionFull,
            ..
        }
    );
    assert!(error.to_string().contains("more keepers"), "{error}");
}

/// A keeper limits the paths of a session's nodes to 1,000,000 bytes, because a larger session can crash the servers.
///
/// No reply arrives until all calls have started, so the keeper must also count what it has only sent.
#[test(long, multi_thread)]
async fn a_session_on_zookeeper_stays_far_below_what_the_servers_can_close() {
    let (namespace, client) = lazy_namespace().await;
    let relay = &namespace.relay;
    let keeper = tolerant_keeper(&namespace.relayed_url()).await;
    let lock = async |group| keeper.multi_lock(long_names(group)).lock().await;
    lock(0).await.unwrap().unlock().await.unwrap();

    // These 44 groups together exceed the limit by about a third.
    relay.hold_replies();
    let release_replies = async {
        wait_until("the first replies", LONG_TIMEOUT, async || relay.held_bytes() > 0).await;
        relay.release();
    };
    let (mut results, ()) = tokio::join!(join_all((1..45).map(lock)), release_replies);

    // A call that was slow enough to be sent again may have left room. Further groups fill it.
    for group in 100..140 {
        results.push(lock(group).await);
        if results.last().is_some_and(Result::is_err) {
            break;
        }
    }

    // The session is nearly full. Each path is stored with four bytes for its length.
    let entries = entries(&namespace, &client).await;
    let bytes: usize = entries.iter().map(|path| path.len() + 4).sum();
    assert!((900_000..=1_000_000).contains(&bytes), "{bytes}");

    let (mut guards, errors): (Vec<_>, Vec<_>) = results.into_iter().partition(Result::is_ok);
    for error in errors {
        assert_session_full(&error.unwrap_err());
    }
    let permits = keeper.semaphore("s".repeat(500)).permits(100);
    assert_session_full(&permits.acquire_many(100).await.unwrap_err());

    // A release makes room at once.
    guards.pop().unwrap().unwrap().unlock().await.unwrap();
    let _guard = lock(50).await.unwrap();
    assert_session_full(&lock(51).await.unwrap_err());

    // So do nodes that another client deletes, once the keeper has counted again.
    let three_groups = &entries[..3 * 50];
    join_all(three_groups.iter().map(|path| client.delete(path, None))).await;
    wait_until("room in the session", LONG_TIMEOUT, async || lock(51).await.is_ok()).await;
}

#[test(long, multi_thread)]
async fn a_keeper_deletes_the_containers_that_it_has_emptied_and_no_other_parent() {
    let (namespace, client) = lazy_namespace().await;

    // Other libraries have created two of the names' parent nodes.
    for (name, mode) in [("curator", CreateMode::Container), ("kazoo", CreateMode::Persistent)] {
        let path = namespace.path(name);
        let options = mode.with_acls(Acls::anyone_all());
        let root = CreateMode::Persistent.with_acls(Acls::anyone_all());
        client.mkdir(&namespace.root, &root).await.unwrap();
        client.create(&path, &[], &options).await.unwrap();
    }

    let keeper = tolerant_keeper(&namespace.url()).await;
    let other = tolerant_keeper(&namespace.url()).await;
    let use_once = async |name: String| keeper.mutex(name).lock().await.unwrap().unlock().await.unwrap();
    let names = (0..300).map(|number| format!("row{number}"));
    let names = names.chain(["curator", "kazoo", "held"].map(String::from));
    join_all(names.map(use_once)).await;

    let guard = other.mutex("held").lock().await.unwrap();
    let semaphore = keeper.semaphore("permits").permits(1);
    semaphore.acquire().await.unwrap().unlock().await.unwrap();
    semaphore.remove().await.unwrap();
    keeper.latch("latch").try_set_count(1).await.unwrap();
    keeper.latch("latch").count_down().await.unwrap();

    // Only the parents of the other libraries and of the held lock remain.
    wait_until("the clean-up", LONG_TIMEOUT, async || {
        let names = children(&client, &namespace.root).await;
        if names == ["curator", "held", "kazoo"] {
            Ok(())
        } else {
            Err(names)
        }
    })
    .await;

    // The last user deletes a container, even if it closes right after its release.
    drop(guard);
    other.close().await;
    assert_eq!(children(&client, &namespace.root).await, ["curator", "kazoo"]);
}

#[test(multi_thread, long = SessionStore::ALL)]
async fn names_that_were_locked_once_leave_nothing(store: SessionStore) {
    let (namespace, client) = match store {
        SessionStore::Consensus(Store::ZooKeeper) => {
            let (namespace, client) = lazy_namespace().await;
            (namespace, Some(client))
        }
        _ => (RelayedNamespace::on(store).await, None),
    };

    let keeper = tolerant_keeper(&namespace.url()).await;

    // The tasks use four kinds of lock. Two kinds are unlocked explicitly, and two by dropping the guard.
    let use_names = async |task: usize| {
        for round in 0..10 {
            let name = format!("{task}:{round}");
            match task % 4 {
                0 => drop(keeper.mutex(name).lock().await.unwrap()),
                1 => _ = keeper.fair_mutex(name).lock().await.unwrap().unlock().await.unwrap(),
                2 => _ = keeper.rwlock(name).read().await.unwrap().unlock().await.unwrap(),
                _ => drop(keeper.multi_lock([format!("{name}b"), name]).lock().await.unwrap()),
            }
        }
    };

    join_all((0..32).map(use_names)).await;
    keeper.close().await;

    let remaining = match client {
        Some(client) => children(&client, &namespace.root).await,
        None if store == SessionStore::Postgres => namespace.postgres_names("").await,
        None => namespace.etcd_keys(&namespace.path("")),
    };
    assert_eq!(remaining, [""; 0]);
}

/// A namespace in which another program has stored "foreign", except on PostgreSQL. Only ZooKeeper has a client.
async fn namespace_with_foreign_data(store: SessionStore) -> (RelayedNamespace, Option<Client>) {
    match store {
        SessionStore::Postgres => (RelayedNamespace::on(store).await, None),
        SessionStore::Consensus(Store::Etcd) => {
            let namespace = RelayedNamespace::on(store).await;
            let key = namespace.path("foreign/key");
            let put = namespace.ensemble().etcdctl().args(["put", &key, "value"]).output();
            assert!(put.unwrap().status.success());
            (namespace, None)
        }
        SessionStore::Consensus(Store::ZooKeeper) => {
            let (namespace, client) = lazy_namespace().await;
            let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
            client.mkdir(&namespace.path("foreign"), &options).await.unwrap();
            (namespace, Some(client))
        }
    }
}

/// The names under which anything is stored. On etcd a name appears once for each of its keys.
async fn stored_names(store: SessionStore, namespace: &RelayedNamespace, zookeeper: Option<&Client>) -> Vec<String> {
    if let Some(client) = zookeeper {
        return children(client, &namespace.root).await;
    }
    if store == SessionStore::Postgres {
        return namespace.postgres_names("").await;
    }

    let prefix = namespace.path("");
    let name_of = |key: &String| Some(key.strip_prefix(&prefix)?.split_once('/')?.0.to_owned());
    namespace.etcd_keys(&prefix).iter().filter_map(name_of).collect()
}

/// Stores the mark of the job "recent" and three semaphores. Only the semaphore "expired" ends during a test.
async fn store_records(keeper: &Keeper) {
    keeper.semaphore("declared").try_set_permits(1).await.unwrap();
    for (semaphore, seconds) in [("lasting", 3_600), ("expired", 2)] {
        let length = Duration::from_secs(seconds);
        keeper
            .semaphore(semaphore)
            .try_set_permits_for(1, length)
            .await
            .unwrap();
    }
    assert!(runs(&hourly(keeper, "recent")).await.unwrap());
}

/// The stores do not expire records, so keepers *sweep*: they delete expired ones now and then, and as they close.
#[test(multi_thread, long = SessionStore::ALL)]
async fn a_later_keeper_sweeps_what_has_ended_and_nothing_else(store: SessionStore) {
    let (namespace, client) = namespace_with_foreign_data(store).await;

    let connect = async |records_process: bool| {
        let url = with_parameters(&namespace.url(), "connect-timeout=30s");
        Keeper::builder()
            .record_process(records_process)
            .connect(&url)
            .await
            .unwrap()
    };

    // On ZooKeeper, the record of this process leaves an empty container.
    let earlier = connect(true).await;
    let holder = connect(false).await;
    let guard = holder.mutex("held").lock().await.unwrap();
    store_records(&earlier).await;
    earlier.close().await;

    wait_until("the sweep", LONG_TIMEOUT, async || {
        // A keeper sweeps only if it has stored a record itself. So each of these writes a latch before it closes.
        let later = connect(false).await;
        later.latch("latch").remove().await.unwrap();
        later.latch("latch").try_set_count(1).await.unwrap();
        later.close().await;

        // Everything stays but the expired semaphore and the empty container.
        let mut names = stored_names(store, &namespace, client.as_ref()).await;
        names.dedup();
        let mut expected = vec![
            "declared",
            "foreign",
            "held",
            "lasting",
            "latch",
            "recent:lockkeeper_mark",
            // The record of the job's tries.
            "recent:lockkeeper_mark:lockkeeper_mark:lockkeeper_mark",
        ];
        // No other program writes to the tables.
        expected.retain(|name| *name != "foreign" || store != SessionStore::Postgres);
        if names == expected { Ok(()) } else { Err(names) }
    })
    .await;

    assert!(holder.inspect("recent").await.unwrap().mark.is_some());
    guard.unlock().await.unwrap();
}
