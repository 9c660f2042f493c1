//! A cooldown ends with its lease, or by the clients' clocks once an election has restarted that lease.

use std::time::{Instant, UNIX_EPOCH};

use super::*;

const HOUR: Duration = Duration::from_secs(3_600);
const SKEW_ALLOWANCE: Duration = Duration::from_secs(2);

#[test(stores)]
async fn an_election_does_not_start_a_cooldown_again() {
    let server = Ensemble::start(Store::Etcd, 1).await;
    let ([runner], before) = (keepers(&server.url()).await, Instant::now());
    runner.job_lock("a").at_least(HOUR).run(async |_| ()).await.unwrap();
    let after = Instant::now();
    runner.close().await;
    tokio::time::sleep(2 * SKEW_ALLOWANCE).await;
    server.restart(0).await;

    let [other] = keepers(&server.url()).await;
    let at_most = HOUR + SKEW_ALLOWANCE + Duration::from_millis(1) - after.elapsed();
    let left = other.inspect("a").await.unwrap().cooldown.unwrap();
    assert!(left <= at_most, "{left:?} of {at_most:?}");
    assert!(left >= HOUR - before.elapsed(), "{left:?}");
}

#[test(stores)]
async fn a_clock_ends_a_cooldown_only_after_an_election() {
    let server = Ensemble::start(Store::Etcd, 1).await;
    let [runner] = keepers(&server.url()).await;
    runner.job_lock("a").at_least(HOUR).run(async |_| ()).await.unwrap();
    runner.close().await;
    // The runner's clock was more than an hour behind.
    let (key, stored) = (
        stored_keys(&server, "a/"),
        etcdctl(&server, "get --prefix --print-value-only a/"),
    );
    let end = UNIX_EPOCH.elapsed().unwrap() - SKEW_ALLOWANCE;
    let term = stored.split_whitespace().last().unwrap();
    let value = format!("{} {} {term}", HOUR.as_millis(), end.as_millis());
    let put = server
        .etcdctl()
        .args(["put", "--ignore-lease", &key[0], &value])
        .output();
    assert!(put.unwrap().status.success());

    for has_ended in [false, true] {
        let [other] = keepers(&server.url()).await;
        let run = other.job_lock("a").try_start().await.unwrap();
        assert_eq!(run.is_some(), has_ended);
        other.close().await;
        if !has_ended {
            server.restart(0).await;
        }
    }
    assert_eq!(etcdctl(&server, "lease list").trim(), "found 0 leases");
}
