//! Tests an acquire that gets no reply while other requests of the same keeper do. The acquire is waiting in a backlog,
//! so the keeper must not report an outage.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::simulation::Flavour::{self, Etcd, Postgres, ZooKeeper};
use lockkeeper::simulation::Matcher;
use lockkeeper::{Error, Unlocked};
use tokio::time::{Instant, sleep_until};

use super::{SimulatedSessionStore, commits};
use crate::fixture::{ms, secs, timed};

/// Locks a mutex whose requests are held back for 40 s. The keeper uses another lock at each of the seconds `progress`.
///
/// Returns the outcome, and when the wait ended. A request has 2 s, and a server is unreachable after 10 s.
async fn lock_behind_backlog(
    flavour: Flavour,
    wait: Option<Duration>,
    progress: &[u64],
) -> (Result<Unlocked, Error>, Duration) {
    let store = SimulatedSessionStore::on(flavour);
    let process = store.process_for(secs(600)).await;
    let began = Instant::now();

    let mut mutex = process.mutex("last");
    if let Some(wait) = wait {
        mutex = mutex.max_wait(wait);
    }

    let held_back = process.link.on(commits("last")).hold_requests();
    let others = async {
        for second in progress {
            sleep_until(began + secs(*second)).await;
            process.mutex("other").lock().await.unwrap().unlock().await.unwrap();
        }
        sleep_until(began + secs(40)).await;
        held_back.release();
    };

    let (outcome, ()) = tokio::join!(timed(async { mutex.lock().await?.unlock().await }), others);
    outcome
}

#[test(paused, model = [Etcd, ZooKeeper, Postgres])]
async fn a_wait_without_a_timeout_outlasts_a_backlog(flavour: Flavour) {
    let (ended, took) = lock_behind_backlog(flavour, None, &[1, 9, 17, 25, 33]).await;
    assert_eq!(ended.unwrap(), Unlocked::Freed);
    assert_eq!(took.as_secs(), 40);
}

#[test(paused, model = [Etcd, ZooKeeper, Postgres])]
async fn an_outage_counts_from_the_last_reply(flavour: Flavour) {
    // The call gives up ten seconds after the last of the other replies.
    for (progress, expected) in [(&[][..], 10), (&[1], 11), (&[3], 13), (&[1, 5], 15)] {
        let (ended, took) = lock_behind_backlog(flavour, None, progress).await;
        assert!(ended.as_ref().is_err_and(Error::is_unreachable), "{ended:?}");
        assert_eq!(took.as_secs(), expected, "{progress:?}");
    }
}

#[test(paused, model = [Etcd, ZooKeeper, Postgres])]
async fn an_early_backlog_hides_no_later_silence(flavour: Flavour) {
    // The only other reply comes after one second, so the wait ends in a silence of several response timeouts.
    for wait in [secs(6), secs(9)] {
        let (ended, took) = lock_behind_backlog(flavour, Some(wait), &[1]).await;
        assert!(ended.as_ref().is_err_and(Error::is_unreachable), "{ended:?}");
        assert_eq!(took, wait);
    }
}

#[test(paused, model = [Etcd, ZooKeeper, Postgres])]
async fn a_backlog_ends_an_earlier_silence(flavour: Flavour) {
    // The last other reply comes one second before the wait ends. All numbers are seconds.
    for (wait, progress) in [(6, &[5][..]), (6, &[1, 3, 5]), (4, &[3]), (9, &[8])] {
        let wait = secs(wait);
        let (ended, took) = lock_behind_backlog(flavour, Some(wait), progress).await;
        assert_matches!(ended, Err(Error::TimedOut { .. }), "{progress:?}");
        assert_eq!(took, wait);
    }
}

/// The try adds an entry and removes it again, which together takes longer than one request may.
#[test(paused)]
async fn a_busy_attempt_that_outlasts_a_response_timeout_is_reported_as_busy() {
    let store = SimulatedSessionStore::on(ZooKeeper);
    let holder = store.process_for(secs(600)).await;
    let process = store.process_for(secs(600)).await;
    let _held = holder.mutex("a").lock().await.unwrap();
    process.mutex("first").lock().await.unwrap().unlock().await.unwrap();

    process.link.on(Matcher::requests()).delay_replies(ms(1_500));
    let (ended, took) = timed(process.mutex("a").try_lock()).await;

    assert_matches!(ended, Err(Error::Busy { .. }));
    assert_eq!(took.as_secs(), 3, "two slow replies");
}
