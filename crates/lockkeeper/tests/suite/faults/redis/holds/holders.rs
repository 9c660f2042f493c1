//! Tests what is reported about a holder: its process, the age of its hold, and whether it is connected.

use std::time::{Duration, Instant};

use lockkeeper::{Holder, Keeper, Layout, Lease};
use lockkeeper_testkit::{RedisCluster, RedisServer, wait_until};
use redis::cmd;

const SOON: Duration = Duration::from_secs(20);

/// The owner id of a process that no longer exists.
const DEAD: &str = "8f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11:8673445659311243724";
/// The key of its process record, which ends with the last part of the id's UUID.
const DEAD_RECORD: &str = "lockkeeper_process:0c8a5c2d7e11";
/// Its program, host, pid and keeper, as its process record and its connections name them.
const DEAD_NAME: &str = "orders@web-7:4211:lockkeeper-0c8a5c2d7e11";

async fn set(server: &RedisServer, key: &str, value: &str) {
    let _: redis::Value = server.query(cmd("SET").arg(key).arg(value)).await;
}

/// Stores the mutex `name`, held once by `owner`.
async fn plant_hold(server: &RedisServer, name: &str, owner: &str) {
    let _: redis::Value = server.query(cmd("HSET").arg(name).arg(owner).arg("1")).await;
}

/// Stores the mutex "dead", held by [`DEAD`]. The word `named` says that the process had named its connections.
async fn plant_dead_holder(server: &RedisServer) {
    plant_hold(server, "dead", DEAD).await;
    // A time after the server's start.
    let written_at = u32::MAX;
    set(server, DEAD_RECORD, &format!("{DEAD_NAME} named {written_at}")).await;
}

/// The first holder, as a new operator's tool sees it.
async fn first_holder(url: &str, name: &str) -> Holder {
    let operator = Keeper::builder().record_process(false).connect(url).await.unwrap();
    let mut found = operator.inspect(name).await.unwrap();
    operator.look_up_holder_connections([&mut found]).await;
    found.holders.remove(0)
}

/// Waits until the description of the first holder ends with `ending`.
async fn wait_for_description(url: &str, name: &str, ending: &str) {
    wait_until(ending, SOON, async || match first_holder(url, name).await.to_string() {
        text if text.ends_with(ending) => Ok(()),
        text => Err(text),
    })
    .await;
}

/// Waits for the only process record, and returns its key.
async fn wait_for_record(server: &RedisServer) -> String {
    let keys = async || {
        server
            .query::<Vec<String>>(cmd("KEYS").arg("lockkeeper_process:*"))
            .await
    };
    wait_until("the record", SOON, async || keys().await.len() == 1).await;
    keys().await.remove(0)
}

#[test(wire)]
async fn every_kind_of_hold_names_its_process() {
    let server = RedisServer::start();
    // The program's name is "a@b:c", which contains the separators of a process record.
    let url = format!("{}?client-name=a%40b:c", server.url());
    let keeper = Keeper::connect(&url).await.unwrap();
    let record = wait_for_record(&server).await;

    let started = Instant::now();
    keeper.semaphore("permit").try_set_permits(1).await.unwrap();
    // The time of this writer's grant must not be reported as the start of the later read hold.
    drop(keeper.rwlock("read").write().await.unwrap());

    let day = Lease::fixed(Duration::from_hours(24));
    let _guards = (
        keeper.mutex("mutex").lease(day).lock().await.unwrap(),
        keeper.mutex("plain").layout(Layout::Plain).lock().await.unwrap(),
        keeper.fair_mutex("fair").lock().await.unwrap(),
        keeper.redisson_fenced_mutex("fenced").lock().await.unwrap(),
        keeper.rwlock("write").write().await.unwrap(),
        keeper.election("leader").campaign().await.unwrap(),
        keeper.rwlock("read").read().await.unwrap(),
        keeper.semaphore("permit").acquire().await.unwrap(),
    );

    for name in ["mutex", "plain", "fair", "fenced", "write", "leader", "read", "permit"] {
        let found = keeper.inspect(name).await.unwrap();
        let process = found.holders[0].process.clone().expect(name);
        assert_eq!(&*process.program, "a@b:c");
        assert_eq!(process.pid, std::process::id());
        assert_eq!(process.connected, None);

        let candidate = (name == "leader").then(|| format!("{}:{}", process.host, process.pid));
        assert_eq!(found.candidate, candidate);

        // Only exclusive holds store when they began.
        let age = found.holders[0].held_for;
        assert_eq!(age.is_none(), matches!(name, "read" | "permit"), "{name}");
        // untimed: a stall raises this bound as much as the age.
        assert!(age <= Some(started.elapsed()), "{name}: {age:?}");
        wait_for_description(&server.url(), name, ", connected").await;
    }

    // The process record must last longer than the longest lease, which is the day of "mutex".
    wait_until("the record outlives the lease", SOON, async || {
        server.query::<i64>(cmd("TTL").arg(&record)).await > 86_400
    })
    .await;
}

/// A holder is found by the name of its connection, so it needs `CLIENT SETNAME`, and the operator `CLIENT LIST`.
#[test(stores)]
async fn a_missing_permission_is_not_reported_as_a_missing_connection() {
    let server = RedisServer::builder()
        .user("blind", "on >pw ~* &* +@all -client +client|setname")
        .user("unnamed", "on >pw ~* &* +@all -client +client|list")
        .start();
    let url = |user| server.url().replace("://", &format!("://{user}:pw@"));

    // A holder that may not name its connections is not reported as disconnected.
    let keeper = Keeper::connect(&url("unnamed")).await.unwrap();
    wait_for_record(&server).await;
    let _guard = keeper.mutex("alive").lock().await.unwrap();
    assert_eq!(
        first_holder(&server.url(), "alive").await.process.unwrap().connected,
        None
    );

    // A dead holder is reported as disconnected, but only to an operator who has both permissions.
    plant_dead_holder(&server).await;
    wait_for_description(&server.url(), "dead", "orders on web-7 (pid 4211), not connected").await;
    for user in ["blind", "unnamed"] {
        assert_eq!(first_holder(&url(user), "dead").await.process.unwrap().connected, None);
    }
}

#[test(wire)]
async fn foreign_holders_and_hostile_records_are_harmless() {
    let server = RedisServer::start();
    plant_dead_holder(&server).await;

    // A Redisson client holds a lock. Neither the record under the same UUID nor an old token record describes it.
    let (uuid, _) = DEAD.split_once(':').unwrap();
    plant_hold(&server, "java", &format!("{uuid}:42")).await;
    set(
        &server,
        "lockkeeper_token:{java}",
        "1700000000000000 1 1700000000000000",
    )
    .await;

    let java = first_holder(&server.url(), "java").await;
    assert_eq!(java.process, None);
    assert_eq!(java.held_for, None);

    // Control characters in a record are replaced.
    set(&server, DEAD_RECORD, &format!("\u{1b}[2J\n\u{202e}{DEAD_NAME}")).await;
    wait_for_description(&server.url(), "dead", "_[2J__orders on web-7 (pid 4211)").await;

    // A record that is far too long is ignored.
    set(&server, DEAD_RECORD, &("x".repeat(100_000) + DEAD_NAME)).await;
    assert_eq!(first_holder(&server.url(), "dead").await.process, None);
}

#[test(stores)]
async fn absence_from_a_quorum_needs_a_reply_from_every_node() {
    let servers = [(); 3].map(|()| RedisServer::start());
    let hosts = servers.each_ref().map(|server| server.address().to_string());
    let url = format!("quorum://{}", hosts.join(","));
    let _keeper = Keeper::connect(&url).await.unwrap();
    for server in &servers {
        wait_for_record(server).await;
        plant_dead_holder(server).await;
    }

    wait_for_description(&url, "dead", ", not connected").await;
    servers[0].kill();
    assert_eq!(first_holder(&url, "dead").await.process.unwrap().connected, None);
}

#[test(stores)]
async fn holders_are_named_on_every_shard_of_a_cluster() {
    let cluster = RedisCluster::start(2, false).await;
    let keeper = Keeper::connect(&cluster.url()).await.unwrap();
    // The names are on different masters, so one of them is not on the master of the process record.
    for name in ["a", "b"] {
        let _guard = keeper.mutex(name).lock().await.unwrap();
        wait_until("the record is read", SOON, async || {
            keeper.inspect(name).await.unwrap().holders[0].process.is_some()
        })
        .await;
        wait_for_description(&cluster.url(), name, ", connected").await;
    }
}
