//! What only the real stores show of detached holds: their age, their sessions, and the data of earlier versions.

use std::time::Duration;

use futures_util::future::try_join_all;
use lockkeeper::{DetachedHold, Keeper};
use lockkeeper_testkit::{Ensemble, PostgresServer, StatementRelay, Store, wait_until, with_parameters};

use crate::fixture::{HOUR, LASTING, LONG_TIMEOUT, RelayedNamespace, SessionStore};

async fn connect(url: &str) -> Keeper {
    Keeper::connect(&with_parameters(url, LASTING)).await.unwrap()
}

async fn detach(keeper: &Keeper, name: &str, time: Duration) -> DetachedHold {
    keeper.mutex(name).lock().await.unwrap().detach(time).await.unwrap()
}

/// Each move gives the hold another session, and so another time left.
async fn time_left(keeper: &Keeper) -> Duration {
    keeper.inspect("a").await.unwrap().holders[0].time_left.unwrap()
}

#[test(stores, multi_thread)]
async fn the_age_counts_from_the_grant_on_postgres() {
    let namespace = RelayedNamespace::on(SessionStore::Postgres).await;
    let keeper = connect(&namespace.url_of(&[namespace.postgres().address()])).await;
    let mutex = keeper.mutex("a");
    let guard = mutex.lock().await.unwrap();
    namespace
        .sql("UPDATE lockkeeper.entry SET since = since - interval '1 hour'")
        .await;
    let assert_old = async || {
        let age = keeper.inspect("a").await.unwrap().holders[0].held_for.unwrap();
        assert!((HOUR..2 * HOUR).contains(&age), "{age:?}");
    };

    let hold = guard.detach(HOUR).await.unwrap();
    assert_old().await;
    mutex.extend(&hold, 2 * HOUR).await.unwrap();
    assert_old().await;
    let _guard = mutex.resume(&hold).await.unwrap();
    assert_old().await;
}

#[test(stores, multi_thread)]
async fn a_crowd_of_extensions_shares_its_requests_and_leaves_no_session() {
    let namespace = RelayedNamespace::on(SessionStore::Postgres).await;
    let relay = StatementRelay::start(namespace.postgres().address()).await;
    let url = namespace.url_of(&[relay.address()]);
    let keepers = futures_util::future::join_all([&*url; 5].map(connect)).await;
    let hold = detach(&keepers[0], "a", HOUR).await;
    relay.delay_each_by(Duration::from_millis(20));

    let crowd = keepers.iter().cycle().zip(0..1_000);
    let extend =
        async |(keeper, number): (&Keeper, u32)| keeper.mutex("a").extend(&hold, HOUR * (2 + number % 3)).await;
    try_join_all(crowd.map(extend)).await.unwrap();

    assert!(time_left(&keepers[0]).await > 3 * HOUR);
    assert!(keepers.iter().map(Keeper::round_trips).sum::<u64>() < 500);
    let long_sessions = "SELECT count(*) FROM lockkeeper.session WHERE timeout >= '1 hour'";
    wait_until("one session", LONG_TIMEOUT, async || {
        namespace.sql(long_sessions).await == ["1"]
    })
    .await;
}

/// One session in four is alive, so a keeper that only looks just behind its own would soon see no expired one.
#[test(timed, multi_thread)]
async fn one_keeper_removes_the_sessions_of_many_abandoned_holds() {
    let server = PostgresServer::start().await;
    let keeper = connect(&server.url()).await;
    let short = keeper
        .mutex("busy")
        .lease(lockkeeper::Lease::renewed(Duration::from_secs(12)));
    let _busy = short.lock().await.unwrap();

    server
        .sql(
            "INSERT INTO lockkeeper.session (id, timeout, expires_at)
            SELECT n * (1::int8 << 52), '1 day', now() + CASE WHEN n % 4 = 0 THEN interval '1 day' ELSE '-1 s' END
            FROM generate_series(1, 400) n",
        )
        .await;

    let expired = "SELECT count(*) FROM lockkeeper.session WHERE timeout = '1 day' AND expires_at < now()";
    wait_until("the clean-up", LONG_TIMEOUT, async || {
        server.sql(expired).await == ["0"]
    })
    .await;
}

#[test(stores, multi_thread)]
async fn etcd_moves_a_covered_hold_only_after_an_election() {
    let server = Ensemble::builder(Store::Etcd).durable().start().await;
    let keeper = connect(&server.url()).await;
    let hold = detach(&keeper, "a", HOUR).await;
    let lease_after_extension = async || {
        let mutex = keeper.mutex("a").max_wait(LONG_TIMEOUT);
        mutex.extend(&hold, Duration::from_secs(2)).await.unwrap();
        let listed = server
            .etcdctl()
            .args(["get", "--prefix", "", "--keys-only"])
            .output()
            .unwrap();
        let keys = String::from_utf8(listed.stdout).unwrap();
        keys.lines().find(|key| key.contains(":detached+")).unwrap().to_owned()
    };
    let first = lease_after_extension().await;
    assert_eq!(lease_after_extension().await, first);

    server.restart(0).await;

    let second = lease_after_extension().await;
    assert_ne!(second, first);
    assert_eq!(lease_after_extension().await, second);
    assert!(time_left(&keeper).await > HOUR / 2);
}

/// The owner ids of a mutex `a` and of its deed, as an earlier release has stored them.
const EARLIER_OWNER: &str = "8eb4a505-03d9-4126-937b-69d82bd5185a:7592810625536036073";
const EARLIER_DEED: &str = "8eb4a505-03d9-4126-937b-69d82bd5185a:8693149379815068253:detached\
                            +8eb4a505-03d9-4126-937b-69d82bd5185a:7592810625536036073";
const EARLIER_DEED_TEXT: &str = "detached 0  a note";
const EARLIER_HOLD: &str = "lockkeeper1.8eb4a505-03d9-4126-937b-69d82bd5185a.8693149379815068253.1799539294702222.\
                            1799542857704.e8b7be43.8a3a4cf5";

/// Extends, resumes and unlocks the earlier release's hold. `dump` shows the stored owner ids and texts.
async fn assert_earlier_hold_is_shared(keeper: &Keeper, dump: impl AsyncFn() -> String) {
    let hold: DetachedHold = EARLIER_HOLD.parse().unwrap();
    let mutex = keeper.mutex("a");
    for time in [Duration::from_secs(5), 3 * HOUR] {
        mutex.extend(&hold, time).await.unwrap();
        assert!(mutex.try_lock().await.unwrap_err().is_busy());
        assert!(time_left(keeper).await > time.max(HOUR) * 9 / 10);
    }

    // These are what that release reads.
    let stored = dump().await;
    for part in [
        &format!("mutex-{EARLIER_OWNER}"),
        &format!("process-{EARLIER_DEED}"),
        EARLIER_DEED_TEXT,
    ] {
        assert_eq!(stored.matches(part).count(), 1, "{part} in {stored}");
    }

    mutex.resume(&hold).await.unwrap().unlock().await.unwrap();
    drop(mutex.try_lock().await.unwrap());
}

#[test(stores, multi_thread)]
async fn a_hold_of_an_earlier_release_is_shared_on_postgres() {
    let server = PostgresServer::start().await;
    let keeper = connect(&server.url()).await;
    keeper
        .mutex("creates the schema")
        .lock()
        .await
        .unwrap()
        .unlock()
        .await
        .unwrap();
    let rows = format!(
        "INSERT INTO lockkeeper.session (id, timeout, expires_at) VALUES (32325218511563167, '1 h', now() + '1 h');
        INSERT INTO lockkeeper.entry (session, id, position, token, since, tokens, is_shared, owner, name, role, text)
        VALUES (32325218511563167, 1, 1, 1, now(), 1024, false, '{EARLIER_OWNER}', 'a', 'mutex', NULL),
            (32325218511563167, 2, 2, NULL, now(), 1024, false, '{EARLIER_DEED}', 'a:lockkeeper_mark', 'process',
                '{EARLIER_DEED_TEXT}')"
    );
    server.sql(&rows).await;

    let entries = "SELECT concat(role, '-', owner, ' ', text) FROM lockkeeper.entry";
    assert_earlier_hold_is_shared(&keeper, async || server.sql(entries).await.join("\n")).await;
}

#[test(stores, multi_thread)]
async fn a_hold_of_an_earlier_release_is_shared_on_etcd() {
    let server = Ensemble::start(Store::Etcd, 1).await;
    let etcdctl = |arguments: &[&str]| {
        let output = server.etcdctl().args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let root = server.fresh_root();
    let granted = etcdctl(&["lease", "grant", "3600"]);
    let lease = granted.split(' ').nth(1).unwrap();
    let entry = [
        format!("{root}/a/d6c6c0502e2a8101-0"),
        format!("694da2fce6701606-2-mutex-{EARLIER_OWNER}"),
    ];
    let deed = [
        format!("{root}/a:lockkeeper_mark/{lease}-1-process-{EARLIER_DEED}"),
        EARLIER_DEED_TEXT.to_owned(),
    ];
    for [key, value] in [entry, deed] {
        etcdctl(&["put", "--lease", lease, &key, &value]);
    }

    let keeper = connect(&format!("etcd://{}{root}", server.address(0))).await;
    assert_earlier_hold_is_shared(&keeper, async || etcdctl(&["get", "--prefix", &root])).await;
}
