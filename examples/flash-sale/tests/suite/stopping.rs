//! Graceful shutdown and startup errors, with real processes.

use crate::fixture::{SOON, buy, program, start_process};
use lockkeeper::Keeper;
use lockkeeper_testkit::{RedisServer, wait_until};

#[test(timed)]
async fn shutdown_completes_a_running_sale_and_releases_its_lock() {
    let redis = RedisServer::start();
    let keeper = Keeper::connect(&redis.url()).await.expect("a keeper");
    let url = redis.url();
    let (mut process, at) = start_process(&["--locks", &url, "--think", "700ms"]).await;

    let buying = tokio::spawn(async move { buy(at, "mutex").await });
    wait_until("the buyer holds the lock", SOON, async || {
        keeper.inspect("lock:ticket:mutex").await.expect("an answer").is_held()
    })
    .await;

    process.terminate();
    let answer = buying.await.expect("no panic");
    assert_eq!(answer.status, 200, "{answer:?}");

    assert!(process.wait(SOON).await.expect("it ends").success());
    assert!(!keeper.inspect("lock:ticket:mutex").await.expect("an answer").is_held());
    tokio::net::TcpStream::connect(at)
        .await
        .expect_err("nobody listens any more");
}

#[test(stores)]
async fn waiters_get_503_after_the_grace_period() {
    let redis = RedisServer::start();
    let keeper = Keeper::connect(&redis.url()).await.expect("a keeper");
    let url = redis.url();
    let (mut process, at) = start_process(&["--locks", &url, "--grace", "200ms"]).await;

    let held = keeper.fair_mutex("lock:ticket:fair").lock().await.expect("the lock");
    let waiting = tokio::spawn(async move { buy(at, "fair").await });
    wait_until("a buyer is queued", SOON, async || {
        let found = keeper.inspect("lock:ticket:fair").await.expect("an answer");
        found.waiting.len() == 1
    })
    .await;

    process.terminate();
    waiting.await.expect("no panic").assert_problem(503, "stopping");
    assert!(process.wait(SOON).await.expect("it ends").success());

    let found = keeper.inspect("lock:ticket:fair").await.expect("an answer");
    assert!(found.waiting.is_empty(), "{found:?}");
    held.unlock().await.expect("freed");
}

#[test(stores)]
async fn a_second_signal_ends_the_grace() {
    let redis = RedisServer::start();
    let keeper = Keeper::connect(&redis.url()).await.expect("a keeper");
    let url = redis.url();
    let (mut process, at) = start_process(&["--locks", &url, "--grace", "1h"]).await;

    let _held = keeper.fair_mutex("lock:ticket:fair").lock().await.expect("the lock");
    let waiting = tokio::spawn(async move { buy(at, "fair").await });
    wait_until("a buyer is queued", SOON, async || {
        let found = keeper.inspect("lock:ticket:fair").await.expect("an answer");
        found.waiting.len() == 1
    })
    .await;

    // The first signal closes the listener. The waiting buyer would now keep the process alive for an hour.
    process.terminate();
    wait_until("nobody is let in any more", SOON, async || {
        tokio::net::TcpStream::connect(at).await.is_err()
    })
    .await;

    process.terminate();
    assert!(!process.wait(SOON).await.expect("it ends").success());
    waiting.abort();
}

#[test(stores)]
fn invalid_settings_fail_at_startup() {
    let database = format!("postgres://shop@{}/shop", lockkeeper_testkit::free_address());

    // No server listens at either address. `reason` is a part of the error message.
    for (option, value, reason) in [
        // untimed: the lease is rejected
        ("--lease", "1ms", "lease"),
        ("--database", database.as_str(), "refused"),
        ("--locks", "redis://127.0.0.1:1", "refused"),
    ] {
        let output = program()
            .args(["--listen", "127.0.0.1:0", "--metrics-listen", "127.0.0.1:0"])
            .args([option, value])
            .output()
            .expect("it runs");

        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{option}");
        assert!(stderr.contains(reason), "{option}, {stderr}");
    }
}

#[test(stores)]
fn the_service_says_that_it_has_no_lock_server() {
    // untimed: the lease is rejected, which ends the service
    let output = program().args(["--lease", "1ms"]).output().expect("it runs");

    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("exclude no other process"), "{stderr}");
}

#[test(stores)]
async fn the_error_for_a_busy_port_names_the_option() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("an address").to_string();

    let output = program().args(["--listen", &address]).output().expect("it runs");

    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{stderr}");
    assert!(stderr.contains("--listen"), "{stderr}");
    assert!(stderr.contains(&address), "{stderr}");
}
