//! Real servers: started, inspected, killed, frozen, restarted.

use std::time::Duration;

use lockkeeper_testkit::real_time::{self, timeout};
use lockkeeper_testkit::server::ServerKind;
use lockkeeper_testkit::{Process, RedisServer, ServerVersion, wait_until};
use redis::{Client, cmd};

const SOON: Duration = Duration::from_secs(10);

async fn set(server: &RedisServer, key: &str, value: &str) {
    server.query::<()>(cmd("SET").arg(key).arg(value)).await;
}

#[test(wire)]
async fn a_server_answers_over_its_port_and_its_socket_and_allows_debug() {
    let server = RedisServer::start();
    set(&server, "a", "1").await;
    assert_eq!(server.keys().await, ["a"]);

    let client = Client::open(server.unix_url()).unwrap();
    let mut connection = client.get_multiplexed_async_connection().await.unwrap();
    let value: String = cmd("GET").arg("a").query_async(&mut connection).await.unwrap();
    assert_eq!(value, "1");

    server.query::<()>(cmd("DEBUG").arg("SET-ACTIVE-EXPIRE").arg(1)).await;
}

#[test(wire)]
async fn the_address_selects_the_database() {
    let server = RedisServer::start();
    let mut other = server.connection_for_db(3).await;

    let () = cmd("SET")
        .arg("only-there")
        .arg(1)
        .query_async(&mut other)
        .await
        .unwrap();

    assert!(server.keys().await.is_empty());
    assert!(server.url_for_db(3).ends_with("/3"));
}

#[test(wire)]
async fn the_counters_report_commands_and_clients() {
    let server = RedisServer::start();
    let before = server.total_commands().await;

    for _ in 0..3 {
        set(&server, "a", "1").await;
    }

    assert_eq!(server.calls("set").await, 3);
    assert_eq!(server.command_stats().await["set"].failed, 0);
    assert!(server.total_commands().await >= before + 3);

    let mut named = server.connection().await;
    let () = cmd("CLIENT")
        .arg("SETNAME")
        .arg("someone")
        .query_async(&mut named)
        .await
        .unwrap();

    let clients = server.client_list().await;
    assert_eq!(clients.iter().filter(|client| client.name() == "someone").count(), 1);
    assert!(
        clients
            .iter()
            .any(|client| client.command() == "client|list" || client.command() == "client")
    );
}

#[test(wire)]
async fn channels_are_listed_while_they_have_subscribers() {
    let server = RedisServer::start();
    let client = Client::open(server.url()).unwrap();
    let mut listener = client.get_async_pubsub().await.unwrap();
    listener.subscribe("news").await.unwrap();

    assert_eq!(server.pubsub_channels().await, ["news"]);
    let clients = server.client_list().await;
    let subscriptions: u64 = clients.iter().map(|client| client.subscriptions()).sum();
    assert_eq!(subscriptions, 1);

    drop(listener);
    wait_until("no channel", SOON, async || server.pubsub_channels().await.is_empty()).await;
}

#[test(wire)]
async fn a_killed_server_is_gone_and_comes_back_on_its_port_empty() {
    let server = RedisServer::start();
    set(&server, "a", "1").await;
    let address = server.address();
    let pid = server.pid();

    server.kill();
    assert!(!server.is_running());
    assert!(std::net::TcpStream::connect(address).is_err());

    server.restart_empty();
    assert_eq!(server.address(), address);
    assert_ne!(server.pid(), pid);
    assert!(server.keys().await.is_empty());
}

#[test(wire)]
async fn an_append_only_server_keeps_its_data_over_a_crash_and_reports_what_it_wrote() {
    let server = RedisServer::builder().append_only().start();
    set(&server, "a", "1").await;

    // The first restart follows a crash, and the second a clean stop.
    server.restart();
    set(&server, "b", "2").await;
    server.stop();
    server.restart();

    assert_eq!(server.keys().await, ["a", "b"]);
    let written = server.append_only_commands().unwrap();
    assert!(
        written.contains(&vec!["SET".to_owned(), "b".to_owned(), "2".to_owned()]),
        "{written:?}"
    );

    server.restart_empty();
    assert!(server.keys().await.is_empty());
}

#[test(wire)]
async fn a_frozen_server_answers_nothing_until_it_is_thawed() {
    let server = RedisServer::start();
    let mut connection = server.connection().await;

    server.freeze();
    let ping = cmd("PING");
    let answer = ping.query_async::<String>(&mut connection);
    let mut answer = std::pin::pin!(answer);
    // untimed: no reply comes, however long this waits
    assert!(timeout(Duration::from_millis(50), answer.as_mut()).await.is_err());

    server.thaw();
    assert_eq!(timeout(SOON, answer).await.unwrap().unwrap(), "PONG");

    // A frozen server can be stopped too.
    server.freeze();
    server.stop();
    assert!(!server.is_running());
}

#[test(wire)]
async fn passwords_users_and_limits_are_in_force() {
    let server = RedisServer::builder()
        .password("s3cret/?")
        .user("bob", "on >pw ~lock:* +get +ping")
        .max_memory(64 * 1024 * 1024)
        .config("maxmemory-policy", "noeviction")
        .argument("--maxclients")
        .argument("77")
        .start();
    set(&server, "a", "1").await;

    // `CONFIG GET` replies with the name and the value.
    let limit: Vec<String> = server.query(cmd("CONFIG").arg("GET").arg("maxmemory")).await;
    assert_eq!(limit[1], (64 * 1024 * 1024).to_string());
    let clients: Vec<String> = server.query(cmd("CONFIG").arg("GET").arg("maxclients")).await;
    assert_eq!(clients[1], "77");

    // A client without the password is rejected.
    let nobody = Client::open(format!("redis://{}/", server.address())).unwrap();
    let mut connection = nobody.get_multiplexed_async_connection().await.unwrap();
    let refused = cmd("GET")
        .arg("a")
        .query_async::<String>(&mut connection)
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Some("NOAUTH"));

    // Bob may read only the keys `lock:*`.
    let bob = Client::open(format!("redis://bob:pw@{}/", server.address())).unwrap();
    let mut connection = bob.get_multiplexed_async_connection().await.unwrap();
    let refused = cmd("GET")
        .arg("a")
        .query_async::<String>(&mut connection)
        .await
        .unwrap_err();
    assert_eq!(refused.code(), Some("NOPERM"));
}

#[test(wire)]
fn many_servers_at_once_get_ports_of_their_own() {
    let servers: Vec<RedisServer> = std::thread::scope(|scope| {
        let starts: Vec<_> = (0..6).map(|_| scope.spawn(RedisServer::start)).collect();
        starts.into_iter().map(|start| start.join().unwrap()).collect()
    });
    let ports: std::collections::BTreeSet<u16> = servers.iter().map(|server| server.address().port()).collect();
    assert_eq!(ports.len(), servers.len());
}

#[test(wire)]
fn a_start_that_fails_says_why() {
    let missing = RedisServer::builder()
        .binary("/nonexistent/redis-server")
        .try_start()
        .unwrap_err();
    assert!(missing.to_string().contains("install Redis"), "{missing}");

    let rejected = RedisServer::builder()
        .config("no-such-option", "1")
        .try_start()
        .unwrap_err();
    assert!(rejected.to_string().contains("no-such-option"), "{rejected}");
}

#[test]
fn versions_of_both_programs_are_read() {
    let redis = ServerVersion::parse("Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc bits=64").unwrap();
    assert_eq!(redis.kind, ServerKind::Redis);
    assert_eq!(redis.major, 7);
    assert_eq!(redis.minor, 0);
    assert_eq!(redis.patch, 15);
    assert!(redis.at_least(6, 2));
    assert!(redis.at_least(7, 0));
    assert!(!redis.at_least(7, 2));

    let valkey = ServerVersion::parse("Valkey server v=8.1.0-rc1 sha=00000000:0").unwrap();
    assert_eq!(valkey.kind, ServerKind::Valkey);
    assert_eq!(valkey.major, 8);
    assert_eq!(valkey.minor, 1);

    let old = ServerVersion::parse("Redis server v=6.2.14 x").unwrap();
    assert!(!old.has_debug_option());

    assert_eq!(ServerVersion::parse("memcached 1.6"), None);
}

/// Not a test of its own: the process that the next test kills.
#[test(worker)]
fn worker_with_a_server() {
    let server = RedisServer::start();
    println!("\nserver {} {}", server.pid(), server.folder().display());
    loop {
        std::thread::park();
    }
}

#[test(wire)]
async fn a_killed_test_leaves_no_server_and_no_folder() {
    let mut worker = Process::from_command(lockkeeper_testkit::lanes::worker("server::worker_with_a_server")).unwrap();
    let line = worker.line_starting_with("server ", SOON).await.unwrap();
    let (pid, folder) = line.split_once(' ').unwrap();
    let pid = format!("/proc/{pid}");
    let folder = std::path::PathBuf::from(folder);
    assert!(std::path::Path::new(&pid).exists());
    assert!(folder.exists());

    worker.kill().unwrap();
    wait_until("the orphan's end", SOON, async || {
        let state = std::fs::read_to_string(format!("{pid}/stat")).ok();
        // The state `Z` is a process that has exited, and that its new parent has not reaped yet.
        let ended = state.as_ref().is_none_or(|stat| stat.contains(") Z "));
        if ended && !folder.exists() {
            Ok(())
        } else {
            Err((state, folder.exists()))
        }
    })
    .await;
}

#[test(wire, paused)]
async fn inspection_works_while_the_clock_is_paused() {
    let server = RedisServer::start();
    set(&server, "a", "1").await;
    assert_eq!(server.keys().await, ["a"]);
    // untimed: only shows that the sleep ends
    real_time::sleep(Duration::from_millis(1)).await;
}

#[cfg(target_os = "linux")]
#[test(wire)]
async fn a_shifted_clock_shortens_and_lengthens_ttls() {
    lockkeeper_testkit::needs!(lockkeeper_testkit::Need::CCompiler);
    let server = RedisServer::builder().own_clock().start();
    let time_secs = async || server.query::<(u64, u64)>(&cmd("TIME")).await.0;
    let ttl_ms = async || server.query::<i64>(cmd("PTTL").arg("a")).await;

    let before = time_secs().await;
    let _: () = server.query(cmd("SET").arg("a").arg(1).arg("PX").arg(60_000)).await;

    // With the clock an hour behind, the key lives an hour longer. The range allows 100 seconds for a slow test.
    server.set_clock(-3_600_000);
    assert!((before - 3_601..before - 3_500).contains(&time_secs().await));
    assert!(ttl_ms().await > 3_600_000);

    // With the clock past its expiry, the key is gone, for which `PTTL` returns -2.
    server.set_clock(61_000);
    assert!(time_secs().await >= before + 60);
    assert_eq!(ttl_ms().await, -2);

    // Without an offset, the restarted server has the real time.
    server.set_clock(0);
    server.restart_empty();
    assert!((before..before + 60).contains(&time_secs().await));
}
