//! Tests `show`, `ls`, `watch`, `unlock` and the console on the stores with sessions, including locks that other
//! libraries hold.

use lockkeeper_testkit::wait_until;
use zookeeper_client::{Acls, CreateMode};

use super::*;
use crate::console::fixture::{Console, TIMEOUT};
use crate::console::unlock::{send_unlock, unlock_request};
use crate::console::watching::{next_change, start_watch};

#[test(multi_thread, wire = SessionStore::ALL)]
async fn a_lock_is_watched_and_unlocked_in_the_console(store: SessionStore) {
    // The URL gets the password "canary", which the console must not show.
    let url = match store {
        SessionStore::Consensus(_) => fresh_url(store).await.replace("://", "://app:canary@"),
        SessionStore::Postgres => fresh_url(store).await.replace('@', ":canary@") + "&password=canary",
    };

    let mut watch = start_watch(&url, &["--json"]);
    let console = Console::at(&url, &[], &[]).await;

    let mut holder = start_holding(&url, "run job").await;
    let (change, lock) = next_change(&mut watch).await;
    assert_eq!(change, "added", "{lock}");
    assert_eq!(lock["holders"][0]["process"]["pid"], holder.pid(), "{lock}");

    assert_contains(&console.get("/metrics").body, "held_locks{pattern=\"*\"} 1");

    let settings = console.request("GET", "/api/session", &[("sec-fetch-site", "same-origin")], None);
    assert_eq!(
        settings.json()["server"],
        url.replace(":canary", "").replace("&password=canary", "")
    );

    let request = unlock_request(&console, "job").await;
    assert_eq!(send_unlock(&console, &console.open(), &request).json()["freed"], true);

    let mut change = next_change(&mut watch).await.0;
    // A poll may read the holder just before the unlock, and check its connection after it has ended.
    if change == "changed" {
        change = next_change(&mut watch).await.0;
    }
    assert_eq!(change, "removed");

    holder.close_input();
    assert_eq!(wait_for_exit_code(holder).await, Some(exit::LOST));
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn the_health_probe_follows_the_server(store: SessionStore) {
    let (url, relay) = relayed_url(store).await;
    let console = Console::at(&url, &[], &[]).await;
    let status = || console.get("/health").status;

    wait_until("the probe succeeds", TIMEOUT, async || status() == 200).await;
    relay.hold();
    wait_until("the probe fails", TIMEOUT, async || status() == 503).await;
    relay.release();
    wait_until("the probe recovers", TIMEOUT, async || status() == 200).await;
}

/// Checks the tools on the name `job`, which has a holder and a waiter of another library.
async fn assert_shown_and_unlocked(url: &str, holder: &str) {
    wait_until("the second client waits", TIMEOUT, async || {
        show(url, "job")["waiters"].is_array()
    })
    .await;

    for (code, line) in [
        (0, "show job"),
        (0, "ls"),
        (exit::NOT_ACQUIRED, "run --wait 0 job -- true"),
    ] {
        let printed = assert_exit(code, url, line);
        assert!(printed.contains(holder), "{printed}");
        assert!(!printed.contains("no expiry"), "{printed}");
    }

    let console = Console::at(url, &[], &[]).await;
    let page = console.open();
    let request = unlock_request(&console, "job").await;

    // The first request frees the holder, and the waiter takes over. The same request must not free that one too.
    assert_eq!(send_unlock(&console, &page, &request).status, 200);
    let repeated = send_unlock(&console, &page, &request);
    assert_eq!(repeated.status, 409, "the next holder looks different");

    assert_contains(&assert_exit(0, url, "unlock --force job"), "freed");
    assert_eq!(show(url, "job")["state"], "free");
}

/// On etcd, the first waiter holds the lock as soon as the holder's key is gone.
#[test(stores, multi_thread)]
async fn unlock_reports_a_waiter_that_has_taken_over() {
    let url = fresh_url(SessionStore::Consensus(Store::Etcd)).await;
    let _stuck = start_holding(&url, "run job").await;
    let _waiter = start(&url, "run job");
    wait_until("a waiter", TIMEOUT, async || show(&url, "job")["waiters"].is_array()).await;

    let report: Value = serde_json::from_str(&assert_exit(0, &url, "unlock --force --json job")).unwrap();

    assert_eq!(report["freed"], true);
    assert_eq!(report["state"], "held");
}

#[test(stores, multi_thread)]
async fn etcdctl_is_shown_with_its_lease() {
    let ensemble = Ensemble::shared(Store::Etcd).await;
    let root = ensemble.fresh_root();

    let lock = || {
        let mut command = ensemble.etcdctl();
        command.args(["lock", &format!("{root}/job")]);
        Process::from_command(command).unwrap()
    };

    // `etcdctl lock` prints its key, which ends with its lease id in hexadecimal.
    let mut holder = lock();
    let lease = holder
        .line_starting_with(&format!("{root}/job/"), TIMEOUT)
        .await
        .unwrap();
    let _waiter = lock();
    assert_shown_and_unlocked(&(ensemble.url() + &root), &format!("(lease {lease:0>16})")).await;
}

#[test(stores)]
async fn a_registration_on_etcd_is_deleted_only_with_foreign() {
    let ensemble = Ensemble::shared(Store::Etcd).await;
    let root = ensemble.fresh_root();
    let url = ensemble.url() + &root;
    let granted = etcdctl(ensemble, "lease grant 3600");
    let lease = granted.split(' ').nth(1).unwrap();
    etcdctl(ensemble, &format!("put --lease={lease} {root}/web/10.0.0.7:80 secret"));
    let stored = || etcdctl(ensemble, &format!("get --prefix {root}/web/"));

    for line in [
        "unlock --force web",
        "unlock --force --all web",
        "unlock --force --holder 10.0.0.7:80 web",
    ] {
        let printed = assert_exit(1, &url, line);
        assert_contains(&printed, "the key \"10.0.0.7:80\" below this name");
        assert_contains(&printed, "add --foreign");
        assert_contains(&stored(), "secret");
    }
    assert!(!assert_exit(0, &url, "show web").contains("secret"));

    assert_contains(&assert_exit(0, &url, "unlock --force --foreign web"), "freed");
    assert_eq!(stored(), "");
}

#[test(stores)]
async fn etcdctl_and_the_cli_share_the_lock_of_the_guides_example() {
    let guide = include_str!("../../../../lockkeeper/src/guide/etcd_and_zookeeper.md");
    let word_after = |start| guide.split_once(start).unwrap().1.split(' ').next().unwrap();
    let ensemble = Ensemble::shared(Store::Etcd).await;
    let root = ensemble.fresh_root();
    let url = ensemble.url() + &root + word_after("LOCKKEEPER_URL=etcd://127.0.0.1");
    let key = root + word_after("etcdctl lock ");

    let mut command = ensemble.etcdctl();
    command.args(["lock", &key]);
    let mut holder = Process::from_command(command).unwrap();
    holder.line_starting_with(&key, TIMEOUT).await.unwrap();

    let name = word_after("lockkeeper run ");
    assert_exit(exit::NOT_ACQUIRED, &url, &format!("run --wait 0 {name} -- true"));
}

#[test(stores, multi_thread)]
async fn the_nodes_of_curator_are_shown_with_session_and_address() {
    let ensemble = Ensemble::shared(Store::ZooKeeper).await;
    let root = ensemble.fresh_root();
    let client = zookeeper_client(ensemble).await;

    // The nodes that Curator creates: a holder and a waiter of the mutex "job", and a permit of the semaphore "pool".
    for (parent, label) in [("job", "lock"), ("job", "lock"), ("pool/leases", "lease")] {
        let parent = format!("{root}/{parent}");
        let options = |mode: CreateMode| mode.with_acls(Acls::anyone_all());
        client.mkdir(&parent, &options(CreateMode::Persistent)).await.unwrap();
        let path = format!("{parent}/_c_8f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11-{label}-");
        client
            .create(&path, b"192.0.2.7", &options(CreateMode::EphemeralSequential))
            .await
            .unwrap();
    }

    let url = ensemble.url() + &root;
    let holder = format!("a client at 192.0.2.7 (session {:#x})", client.session_id().0);
    assert_contains(&assert_exit(0, &url, "unlock --force pool"), &holder);
    assert_eq!(show(&url, "pool")["state"], "free");
    assert_shown_and_unlocked(&url, &holder).await;
}
