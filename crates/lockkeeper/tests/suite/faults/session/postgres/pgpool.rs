//! Pgpool-II reports both an outage and a failed login as an internal error, with the SQLSTATE `XX000`.

use std::assert_matches;
use std::future::pending;

use lockkeeper::{Error, Refusal};
use lockkeeper_testkit::{Pgpool, PostgresServer, wait_until, with_parameters};
use tokio::sync::SetOnce;

use super::{LONG_TIMEOUT, assert_refused, lock, mutex, quiet, try_connect};
use crate::fixture::{hourly, runs};

/// The start of Pgpool-II's message while the server is down.
const NO_BACKEND: &str = "failed to create a backend";

fn url_of(pooler: &Pgpool) -> String {
    PostgresServer::url_of(&[pooler.address()])
}

/// Restarts a dead server once the pooler has rejected several connections, or the caller has given up.
async fn restart_after_rejections(server: &PostgresServer, pooler: &Pgpool, has_given_up: impl Fn() -> bool) {
    wait_until("rejected connections", LONG_TIMEOUT, async || {
        has_given_up() || pooler.log().matches(NO_BACKEND).count() >= 5
    })
    .await;
    server.restart().await;
}

#[test(stores, multi_thread)]
async fn a_dead_server_is_reported_as_unreachable_with_the_poolers_text() {
    let server = PostgresServer::start().await;
    let pooler = Pgpool::without_failover(&server, &[]).await;

    server.kill();
    let error = try_connect(&url_of(&pooler)).await.unwrap_err();

    assert!(error.is_unreachable(), "{error:?}");
    assert!(error.to_string().contains(NO_BACKEND), "{error}");
}

#[test(stores, multi_thread)]
async fn a_hold_a_caller_and_a_candidate_survive_a_restart() {
    let server = PostgresServer::start().await;
    let pooler = Pgpool::without_failover(&server, &[]).await;
    let keeper = quiet(&url_of(&pooler)).await;
    let guard = lock(&keeper, "held").await;
    let free = mutex(&keeper, "free");

    server.kill();
    let caller = tokio::spawn(async move { free.lock().await });
    let candidate = tokio::spawn(keeper.election("leader").lead(|_| pending::<Result<(), Error>>()));
    restart_after_rejections(&server, &pooler, || caller.is_finished()).await;

    drop(caller.await.unwrap().unwrap());
    guard.unlock().await.unwrap();
    assert!(!candidate.is_finished(), "{:?}", candidate.await);
}

#[test(stores, multi_thread)]
async fn a_job_that_finishes_during_a_restart_does_not_run_again() {
    let server = PostgresServer::start().await;
    let pooler = Pgpool::without_failover(&server, &[]).await;
    let keeper = quiet(&url_of(&pooler)).await;
    let job = hourly(&keeper, "report");

    let result = SetOnce::new();
    let run = async {
        let work = async |_| {
            server.kill();
            Ok::<_, Error>(())
        };
        result.set(job.run(work).await).unwrap();
    };
    tokio::join!(run, restart_after_rejections(&server, &pooler, || result.initialized()));

    assert_matches!(result.get(), Some(Ok(Some(()))), "{result:?}");
    assert!(!runs(&job).await.unwrap());
}

#[test(stores, multi_thread)]
async fn a_wrong_password_user_or_database_is_refused() {
    let rules = "host all postgres,trusted 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 scram-sha-256";
    let server = PostgresServer::builder().access_rules(rules).start().await;
    server
        .sql("CREATE USER app PASSWORD 'secret'; CREATE USER rotated PASSWORD 'new'")
        .await;
    let pooler = Pgpool::without_failover(&server, &[("app", "secret"), ("rotated", "old")]).await;

    for (parameters, refusal, text) in [
        ("user=app&password=wrong", Refusal::Permission, "check the user"),
        ("user=rotated&password=old", Refusal::Permission, "check the user"),
        ("user=unknown&password=secret", Refusal::Permission, "check the user"),
        ("user=trusted", Refusal::Permission, "\"trusted\" does not exist"),
        ("dbname=shop", Refusal::Other, "\"shop\" does not exist"),
    ] {
        let result = try_connect(&with_parameters(&url_of(&pooler), parameters)).await;
        assert_refused(result, refusal, text);
    }
}
