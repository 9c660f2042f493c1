//! A cooldown ends with its lease, or by the clients' clocks once an election has restarted that lease.

use std::time::UNIX_EPOCH;

use super::*;
use crate::fixture::{HOUR, Started, succeeding};

const SKEW_ALLOWANCE: Duration = Duration::from_secs(2);

/// The wall clock, in the whole milliseconds that a cooldown stores.
fn unix_time() -> Duration {
    // untimed: the tests only order this time against others.
    let now = UNIX_EPOCH.elapsed().unwrap();
    Duration::from_millis(now.as_millis().try_into().unwrap())
}

/// Stores a cooldown of an hour under "a", as a runner would whose wall clock is `behind`. Returns its stored end.
async fn store_cooldown(server: &Ensemble, behind: Duration) -> Duration {
    let ([runner], before) = (keepers(&server.url()).await, unix_time());
    let run = runner.job_lock("a").at_least(HOUR).run(|_| succeeding(async {})).await;
    assert_eq!(run, Ok(Some(())));
    runner.close().await;
    let stored = etcdctl(server, "get --prefix --print-value-only a/");
    let fields: Vec<_> = stored.split_whitespace().collect();
    let end = Duration::from_millis(fields[1].parse().unwrap());
    assert!((before..=unix_time()).contains(&(end - HOUR)), "{stored}");

    let value = format!("{} {} {}", fields[0], (end - behind).as_millis(), fields[2]);
    let arguments = ["put", "--ignore-lease", &stored_keys(server, "a/")[0], &value];
    assert!(server.etcdctl().args(arguments).output().unwrap().status.success());
    end - behind
}

#[test(stores)]
async fn an_election_does_not_start_a_cooldown_again() {
    let server = Ensemble::start(Store::Etcd, 1).await;
    let end = store_cooldown(&server, HOUR / 2).await + SKEW_ALLOWANCE;
    server.restart(0).await;

    let ([other], before) = (keepers(&server.url()).await, unix_time());
    let left = other.inspect("a").await.unwrap().cooldown.unwrap();
    let possible = end - unix_time() - Duration::from_millis(1)..=end - before;
    assert!(possible.contains(&left), "{left:?} is not in {possible:?}");
}

#[test(stores)]
async fn a_clock_ends_a_cooldown_only_after_an_election() {
    let server = Ensemble::start(Store::Etcd, 1).await;
    store_cooldown(&server, HOUR + SKEW_ALLOWANCE).await;
    for has_ended in [false, true] {
        let [other] = keepers(&server.url()).await;
        let run = other.job_lock("a").try_start().await.unwrap();
        assert_eq!(run.is_started(), has_ended);
        other.close().await;
        if !has_ended {
            server.restart(0).await;
        }
    }
    assert_eq!(etcdctl(&server, "lease list").trim(), "found 0 leases");
}
