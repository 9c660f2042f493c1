//! Runs the code of the guide's chapter on switching: each old lock and its replacement exclude each other.

use std::time::Duration;

use lockkeeper::{Error, Keeper, Layout};
use lockkeeper_testkit::{Need, PostgresServer, RedisServer, needs};
use redis::aio::MultiplexedConnection;
use rslock::LockManager;
use tokio::net::TcpStream;
use tokio_postgres::{Client, Config, NoTls};

type Failure = Box<dyn std::error::Error + Send + Sync>;

async fn with_rslock(locks: &LockManager, work: impl Future) -> Result<(), Failure> {
    let lock = locks.lock("order:1", Duration::from_secs(30)).await?;
    work.await;
    locks.unlock(&lock).await;
    Ok(())
}

async fn connect(url: &str) -> Result<Keeper, Failure> {
    Ok(Keeper::builder().layout(Layout::Plain).connect(url).await?)
}

async fn with_lockkeeper(keeper: &Keeper, work: impl Future) -> Result<(), Failure> {
    keeper.mutex("order:1").run(|_| work).await?;
    Ok(())
}

async fn set_nx(redis: &mut MultiplexedConnection, value: &str) -> Result<bool, Failure> {
    let arguments = ["order:1", value, "NX", "PX", "30000"];
    Ok(redis::cmd("SET").arg(&arguments).query_async(redis).await?)
}

async fn with_both(keeper: &Keeper, client: &mut Client, work: impl Future) -> Result<(), Failure> {
    let guard = keeper.mutex("order:1").lock().await?;
    let transaction = client.transaction().await?;
    transaction.execute("SELECT pg_advisory_xact_lock(42)", &[]).await?;
    guard.run(|_| work).await?;
    transaction.commit().await?;
    Ok(())
}

async fn assert_busy(keeper: &Keeper) {
    let attempt = keeper.mutex("order:1").try_lock().await;
    assert!(matches!(attempt, Err(Error::Busy { .. })), "two holders: {attempt:?}");
}

#[test]
fn this_file_has_the_code_of_the_chapter() {
    let chapter = include_str!("../../../crates/lockkeeper/src/guide/switching.md");
    let functions = Vec::from_iter(chapter.split("\nasync fn ").skip(1));
    assert_eq!(functions.len(), 5);
    for function in functions {
        let (code, _) = function.split_once("\n}\n").unwrap();
        assert!(include_str!("switching.rs").contains(code), "{code}");
    }
}

#[tokio::test]
async fn from_rslock() {
    let servers = [(); 4].map(|()| RedisServer::start());
    let (single, quorum) = servers.split_at(1);
    let hosts = Vec::from_iter(quorum.iter().map(|server| server.address().to_string())).join(",");
    for (servers, url) in [
        (single, single[0].url()),
        (quorum, format!("quorum://{hosts}?durable=true")),
    ] {
        let locks = LockManager::new(servers.iter().map(RedisServer::url).collect());
        let (keeper, unprepared) = (connect(&url).await.unwrap(), Keeper::connect(&url).await.unwrap());
        let as_old_holder = async {
            assert_busy(&keeper).await;
            let error = unprepared.mutex("order:1").try_lock().await.unwrap_err();
            assert!(error.to_string().contains("Layout::Plain"), "{error}");
        };
        with_rslock(&locks, as_old_holder).await.unwrap();
        let as_new_holder = async { assert!(with_rslock(&locks, async {}).await.is_err(), "two holders") };
        with_lockkeeper(&keeper, as_new_holder).await.unwrap();
        with_rslock(&locks, async {}).await.unwrap();
    }
}

/// The value is random bytes, so only some of these locks contain whitespace.
#[tokio::test]
async fn an_operator_can_free_a_lock_of_rslock() {
    let server = RedisServer::start();
    let (locks, keeper) = (
        LockManager::new(vec![server.url()]),
        connect(&server.url()).await.unwrap(),
    );
    for _ in 0..20 {
        let _lock = locks.lock("order:1", Duration::from_secs(3_600)).await.unwrap();
        _ = keeper.force_unlock("order:1").await.unwrap();
    }
}

#[tokio::test]
async fn from_set_nx() {
    let server = RedisServer::start();
    let (mut redis, keeper) = (server.connection().await, connect(&server.url()).await.unwrap());
    for value in ["1", "", "web-7 4211", "8f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11"] {
        assert!(set_nx(&mut redis, value).await.unwrap());
        assert_busy(&keeper).await;
        server.query::<()>(redis::cmd("PEXPIRE").arg("order:1").arg(50)).await;
        let as_new_holder = async { assert!(!set_nx(&mut redis, value).await.unwrap(), "two holders") };
        with_lockkeeper(&keeper, as_new_holder).await.unwrap();
    }
}

#[tokio::test]
async fn from_advisory_locks() {
    needs!(Need::Postgres);
    let server = PostgresServer::start().await;
    let stream = TcpStream::connect(server.address()).await.unwrap();
    let (mut client, driver) = Config::new().user("postgres").connect_raw(stream, NoTls).await.unwrap();
    tokio::spawn(driver);
    let url = server.url() + "?connect-limit=20s";
    // One process of each release.
    let first = server.client().await;
    let (second, third) = (
        Keeper::connect(&url).await.unwrap(),
        Keeper::connect(&url).await.unwrap(),
    );

    let try_advisory = async || first.sql("SELECT pg_try_advisory_lock(42)").await == ["t"];
    assert!(try_advisory().await);
    let release_when_awaited = async {
        let waiters = "SELECT count(*) FROM pg_locks WHERE objid = 42 AND NOT granted";
        server.wait_for_rows(waiters, &["1"]).await;
        first.sql("SELECT pg_advisory_unlock(42)").await;
    };
    let work = async {
        assert!(!try_advisory().await, "two holders");
        assert_busy(&third).await;
    };
    let (done, ()) = tokio::join!(with_both(&second, &mut client, work), release_when_awaited);
    done.unwrap();
    assert!(try_advisory().await);
    with_lockkeeper(&third, assert_busy(&second)).await.unwrap();
}
