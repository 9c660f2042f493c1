//! What is particular to ZooKeeper: its nodes, containers, sessions, ACLs and TLS.

use std::time::Duration;

use lockkeeper::{Credentials, Effect, Error, HoldState, Keeper, MutexGuard, Refusal};
use lockkeeper_testkit::{Authority, Ensemble, Store, free_address, wait_until};
use tokio::sync::OnceCell;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use zookeeper_client::{Acl, Acls, AuthId, Client, CreateMode, Error as DriverError, Permission};

use super::PATIENCE;
use crate::fixture::Site;

/// A site on a server that deletes empty containers at once, and a plain client for looking at it.
async fn eager_site() -> (Site, Client) {
    static SERVER: OnceCell<Ensemble> = OnceCell::const_new();
    let builder = Ensemble::builder(Store::ZooKeeper).option("-Dznode.container.checkIntervalMs", 20);
    let builder = builder.option("-Dzookeeper.enforceQuota", true);
    let mut site = Site::of(SERVER.get_or_init(|| builder.start()).await);
    site.root += "/locks";
    let client = site.zookeeper_client().await;
    (site, client)
}

fn url_with(site: &Site, login: &str) -> String {
    site.url().replace("://", &format!("://{login}"))
}

async fn wait_for_no_nodes(site: &Site, client: &Client) {
    let is_empty = async || client.list_children(&site.root).await.unwrap().is_empty();
    wait_until("the root is empty", PATIENCE, is_empty).await;
}

async fn wait_for_watches(site: &Site, count: usize) {
    let agrees = async || site.ensemble().ask(0, "wchp").await.matches(&site.root).count() == count;
    wait_until("the server has the expected watches", PATIENCE, agrees).await;
}

async fn connect(url: &str) -> Keeper {
    Keeper::builder().record_process(false).connect(url).await.unwrap()
}

fn spawn_waiter(keeper: &Keeper, name: &str) -> JoinHandle<MutexGuard> {
    let mutex = keeper.mutex(name);
    tokio::spawn(async move { timeout(PATIENCE, mutex.lock()).await.unwrap().unwrap() })
}

#[track_caller]
fn assert_forbidden(error: &Error) {
    assert!(
        matches!(
            error,
            Error::Refused {
                refusal: Refusal::Permission,
                ..
            }
        ),
        "{error:?}"
    );
    assert_eq!(error.effect(), Effect::None);
    assert!(!format!("{error} {error:?}").contains("sesame"));
}

#[test(stores)]
async fn tokens_rise_although_a_deleted_container_restarts_its_numbers() {
    let (site, client) = eager_site().await;
    let (keeper, mut last) = (connect(&site.url()).await, None);
    for _ in 0..3 {
        let guard = keeper.mutex("a").try_lock().await.unwrap();
        let children = client.list_children(&site.path("a")).await.unwrap();
        assert!(
            matches!(&children[..], [only] if only.ends_with("-lock-0000000000")),
            "{children:?}"
        );
        assert!(last.replace(guard.token()) < Some(guard.token()));
        guard.unlock().await.unwrap();
        wait_for_no_nodes(&site, &client).await;
    }
}

#[test(stores)]
async fn the_next_number_under_a_new_container_does_not_grant_the_lock() {
    let (site, client) = eager_site().await;
    let (keeper, other) = (connect(&site.url()).await, connect(&site.url()).await);
    keeper.mutex("a").try_lock().await.unwrap().unlock().await.unwrap();
    wait_for_no_nodes(&site, &client).await;
    let _guard = other.mutex("a").try_lock().await.unwrap();
    assert!(matches!(keeper.mutex("a").try_lock().await, Err(Error::Busy { .. })));
}

#[test(stores)]
async fn odd_names_are_separate_locks() {
    let (site, _) = eager_site().await;
    let (keeper, other) = (connect(&site.url()).await, connect(&site.url()).await);
    let mut names = [
        "a",
        "a/locks",
        "a%2Flocks",
        "/",
        ".",
        "..",
        "%clock",
        "\0\n",
        "ä \u{1f512}\u{e000}",
    ];
    let mut guards = Vec::new();
    for name in names {
        guards.push(keeper.mutex(name).try_lock().await.unwrap());
        assert!(matches!(other.mutex(name).try_lock().await, Err(Error::Busy { .. })));
    }
    let (mut scan, mut found) = (other.scan("*").unwrap(), Vec::new());
    while let Some(inspection) = scan.next().await.unwrap() {
        found.push(inspection.name);
    }
    found.sort();
    names.sort_unstable();
    assert_eq!(found, names);
}

#[test(stores)]
async fn waiters_and_observers_leave_no_watch_and_no_node() {
    let (site, client) = eager_site().await;
    let (keeper, other) = (connect(&site.url()).await, connect(&site.url()).await);
    let guard = keeper.mutex("a").lock().await.unwrap();
    let third = connect(&site.url()).await;
    let (cancelled, granted) = (spawn_waiter(&third, "a"), spawn_waiter(&other, "a"));
    wait_for_watches(&site, 3).await;
    cancelled.abort();
    wait_for_watches(&site, 2).await;
    guard.unlock().await.unwrap();
    granted.await.unwrap().unlock().await.unwrap();
    wait_for_watches(&site, 0).await;

    let mut observation = other.election("b").observe();
    let observer = tokio::spawn(async move { (observation.changed().await, observation.changed().await) });
    wait_for_watches(&site, 1).await;
    observer.abort();
    wait_for_watches(&site, 0).await;
    wait_for_no_nodes(&site, &client).await;
}

#[test(stores)]
async fn a_node_of_another_program_keeps_its_data_and_children() {
    let (site, client) = eager_site().await;
    let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
    client.mkdir(&site.path("a/settings"), &options).await.unwrap();
    client.set_data(&site.path("a"), b"data", None).await.unwrap();
    let keeper = connect(&site.url()).await;
    keeper.mutex("a").try_lock().await.unwrap().unlock().await.unwrap();
    let (data, stat) = client.get_data(&site.path("a")).await.unwrap();
    assert_eq!((&data[..], stat.version, stat.num_children), (&b"data"[..], 1, 1));
}

#[test(stores)]
async fn nodes_past_the_last_sequence_number_are_ordered_by_creation() {
    let (site, client) = eager_site().await;
    let children = [
        "z-lock-2147483646",
        "y-lock-2147483647",
        "x-lock--2147483648",
        "w-lock-2147483647",
    ];
    let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
    for child in children {
        client.mkdir(&site.path(&format!("a/{child}")), &options).await.unwrap();
    }
    let found = connect(&site.url()).await.inspect("a").await.unwrap();
    assert_eq!(
        found.waiting.iter().map(|waiter| &*waiter.owner).collect::<Vec<_>>(),
        children[1..]
    );
}

#[test(stores)]
async fn a_cooldown_outlives_its_keeper_and_then_ends() {
    let (site, _) = eager_site().await;
    let (keeper, other) = (connect(&site.url()).await, connect(&site.url()).await);
    for (name, seconds) in [("long", 3_600), ("short", 1)] {
        let job = keeper.job_lock(name).at_least(Duration::from_secs(seconds));
        job.try_start().await.unwrap().unwrap().unlock().await.unwrap();
    }
    keeper.close().await;
    drop(keeper);
    assert!(
        other
            .job_lock("short")
            .wait(PATIENCE)
            .try_start()
            .await
            .unwrap()
            .is_some()
    );
    assert!(other.job_lock("long").try_start().await.unwrap().is_none());
    let left = other.inspect("long").await.unwrap().cooldown.unwrap();
    assert!((3_500..3_600).contains(&left.as_secs()), "{left:?}");
}

#[test(stores)]
async fn a_session_survives_its_connection_and_is_replaced_once_it_expires() {
    let (site, _) = eager_site().await;
    let relays = [site.ensemble().relay(0), site.ensemble().relay(0)];
    relays[1].hold();
    let members = site.ensemble().url_of(&[relays[0].address(), relays[1].address()]);
    let keeper = connect(&format!("{members}{}?session-timeout=4s", site.root)).await;
    let guard = keeper.mutex("a").lock().await.unwrap();
    let other = connect(&site.url()).await;
    let waiter = spawn_waiter(&other, "a");

    relays[1].release();
    relays[0].hold();
    assert!(timeout(Duration::from_millis(4_500), guard.lost()).await.is_err());
    assert!(relays[0].held_bytes() > 0 && !waiter.is_finished());

    relays[1].hold();
    let successor = waiter.await.unwrap();
    assert!(matches!(guard.state(), HoldState::Lost(_)));
    relays[0].release();
    assert!(spawn_waiter(&keeper, "b").await.unwrap().token() > successor.token());
}

#[test(stores)]
async fn a_short_session_timeout_is_raised_to_six_ticks() {
    let (site, _) = eager_site().await;
    let keeper = connect(&(site.url() + "?session-timeout=1s&tick=4s")).await;
    let left = keeper.mutex("a").lock().await.unwrap().remaining();
    assert!((12..24).contains(&left.as_secs()), "{left:?}");

    let error = Keeper::connect(&(site.url() + "?tick=1800s")).await.unwrap_err();
    assert!(error.to_string().contains("maxSessionTimeout"), "{error}");
}

#[test(long)]
async fn the_tick_is_found_and_the_shortest_session_holds_steadily() {
    let ensemble = Ensemble::builder(Store::ZooKeeper)
        .tick(Duration::from_secs(1))
        .start()
        .await;
    let keeper = connect(&(ensemble.url() + "?session-timeout=1s")).await;
    let guard = keeper.mutex("a").lock().await.unwrap();
    for round in 0..100 {
        sleep(Duration::from_millis(100)).await;
        // The latest heartbeat, which is less than a tick old, must not count.
        assert!(round < 10 || guard.remaining() < Duration::from_secs(5));
        assert_eq!(guard.state(), HoldState::Held);
    }
}

#[test(stores)]
async fn each_unusable_member_is_named_with_its_reason() {
    let ((site, _), dead) = (eager_site().await, free_address());
    let silent = site.ensemble().relay(0);
    silent.hold();
    let members = [dead, silent.address(), site.ensemble().address(0)];
    connect(&site.ensemble().url_of(&members)).await;
    let url = site.ensemble().url_of(&members[..2]) + "?connect-limit=300ms";
    let text = Keeper::connect(&url).await.unwrap_err().to_string();
    assert!(text.contains(&format!("{dead}: Connection refused")), "{text}");
    assert!(text.contains(&format!("{}: timed out", silent.address())), "{text}");
}

#[test(stores)]
async fn a_new_root_belongs_to_the_user_who_created_it() {
    let (site, client) = eager_site().await;
    let keeper = connect(&url_with(&site, "shop:sesame@")).await;
    let _guard = keeper.mutex("a").lock().await.unwrap();
    assert_eq!(client.list_children(&site.path("a")).await, Err(DriverError::NoAuth));
    for login in ["", "shop:sesame2@"] {
        assert_forbidden(&Keeper::connect(&url_with(&site, login)).await.unwrap_err());
    }
    let builder = Keeper::builder().credentials(async |_| Ok(Credentials::password("sesame")));
    let other = builder.connect(&url_with(&site, "shop@")).await.unwrap();
    assert!(matches!(other.mutex("a").try_lock().await, Err(Error::Busy { .. })));
}

#[test(stores)]
async fn new_nodes_get_the_acl_of_the_root() {
    let (site, client) = eager_site().await;
    for login in ["shop:sesame", "office:sesame"] {
        client.auth("digest", login.as_bytes()).await.unwrap();
    }
    let acl = [
        Acl::new(Permission::ALL, AuthId::authed()),
        Acl::new(Permission::READ, AuthId::anyone()),
    ];
    client
        .mkdir(&site.root, &CreateMode::Persistent.with_acls(Acls::new(&acl)))
        .await
        .unwrap();
    let (shop, office) = (
        connect(&url_with(&site, "shop:sesame@")).await,
        connect(&url_with(&site, "office:sesame@")).await,
    );
    let job = shop.job_lock("a").at_least(Duration::from_secs(3_600));
    job.try_start().await.unwrap().unwrap().unlock().await.unwrap();

    let reader = Keeper::connect(&site.url()).await.unwrap();
    assert!(reader.inspect("a").await.unwrap().cooldown.is_some());
    assert_eq!(reader.scan("a").unwrap().next().await.unwrap().unwrap().name, "a");
    assert_forbidden(&reader.force_unlock("a").await.unwrap_err());
    assert_forbidden(&reader.mutex("b").try_lock().await.unwrap_err());
    assert!(office.force_unlock("a").await.unwrap());
}

#[test(stores)]
async fn an_operator_inspects_and_unlocks_beyond_the_quota() {
    let (site, client) = eager_site().await;
    let keeper = connect(&site.url()).await;
    let _guard = keeper.mutex("a").lock().await.unwrap();
    let job = keeper.job_lock("b").at_least(Duration::from_secs(3_600));
    job.try_start().await.unwrap().unwrap().unlock().await.unwrap();
    // These are the nodes that `setquota -N 1` creates.
    let (quota, options) = (
        format!("/zookeeper/quota{}", site.root),
        CreateMode::Persistent.with_acls(Acls::anyone_all()),
    );
    client.mkdir(&quota, &options).await.unwrap();
    for (node, text) in [
        ("limits", "count=-1,bytes=-1=;byteHardLimit=-1;countHardLimit=1"),
        ("stats", "count=0,bytes=0"),
    ] {
        let path = format!("{quota}/zookeeper_{node}");
        client.create(&path, text.as_bytes(), &options).await.unwrap();
    }

    let operator = Keeper::connect(&site.url()).await.unwrap();
    let error = operator.mutex("c").try_lock().await.unwrap_err();
    assert!(error.to_string().contains("quota"), "{error}");
    for name in ["a", "b"] {
        let found = operator.scan(name).unwrap().next().await.unwrap().unwrap();
        assert_eq!(operator.force_unlock(&found.name).await, Ok(true), "{name}");
    }
}

#[test(stores)]
async fn tls_checks_both_certificates() {
    let (authority, stranger) = (Authority::new(), Authority::new());
    let (server, client) = (authority.issue(&["127.0.0.1"]), authority.issue(&["client"]));
    let ensemble = Ensemble::builder(Store::ZooKeeper)
        .tls(&server, &authority)
        .client_certificates()
        .start()
        .await;
    let url = |ca: &Authority| format!("{}?connect-limit=20s&tls-ca={}", ensemble.url(), ca.file().display());
    let identity = format!(
        "&tls-cert={}&tls-key={}",
        client.certificate().display(),
        client.key().display()
    );
    let good = url(&authority) + &identity;
    let keeper = connect(&good).await;
    keeper.mutex("a").lock().await.unwrap().unlock().await.unwrap();

    for (url, expected) in [
        (url(&stranger) + &identity, "unknown issuer"),
        (good.replace("127.0.0.1", "localhost"), "wrong name"),
        (url(&authority), "client certificate"),
    ] {
        let error = Keeper::connect(&url).await.unwrap_err();
        assert!(
            matches!(error, Error::Tls { fault, .. } if fault == expected),
            "{error:?}"
        );
    }
    let plain = eager_site().await.0.ensemble().address(0).to_string();
    for (url, advice) in [
        (ensemble.url(), "tls-ca"),
        (good.clone() + "&tls-server-name=a", "tls-server-name"),
        (ensemble.url().replace("zookeepers", "zookeeper"), "TLS"),
        (good.replace(&ensemble.address(0).to_string(), &plain), "TLS"),
    ] {
        let error = Keeper::connect(&url).await.unwrap_err();
        assert!(error.to_string().contains(advice), "{error}");
    }
}
