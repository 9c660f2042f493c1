//! Which thread waits for the release of a dropped guard, and for how long.
//!
//! The keeper's own thread sends such a release. So that the process does not exit first, the thread that dropped the
//! guard waits when it ends, for the *flush timeout* at most. Dropping the keeper's last clone waits too, but
//! async code defers that wait to the end of its thread.

use std::io::ErrorKind;
use std::thread;
use std::time::{Duration, Instant};

use lockkeeper::{Keeper, Layout, MutexGuard};
use lockkeeper_testkit::lanes::Runtime;

use crate::fixture::worker::{Worker, start};
use crate::fixture::{LONG_TIMEOUT, ProxiedRedis, SOON, ms, spawn, wait_for};

const FLUSH_TIMEOUT: Duration = ms(300);

/// Locks "a" and then freezes the server, so that no release can finish.
async fn hold_on_frozen_server(flush_timeout: Duration) -> (ProxiedRedis, Keeper, MutexGuard) {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let builder = Keeper::builder().flush_timeout(flush_timeout);
    let keeper = builder.connect(&redis.server().url()).await.unwrap();
    let guard = keeper.mutex("a").lock().await.unwrap();
    redis.server().freeze();
    (redis, keeper, guard)
}

/// Drops `value` in a new thread, waits for that thread to end, and returns how long that took.
fn drop_in_thread(value: impl Send + 'static) -> Duration {
    let began = Instant::now();
    thread::spawn(|| drop(value)).join().unwrap();
    began.elapsed()
}

#[test(timed)]
async fn the_end_of_a_thread_waits_for_the_timeout_at_most() {
    let (_redis, _keeper, guard) = hold_on_frozen_server(FLUSH_TIMEOUT).await;
    let waited = drop_in_thread(guard);
    assert!((FLUSH_TIMEOUT..SOON).contains(&waited), "{waited:?}");
}

#[test(timed = [true, false])]
async fn the_last_keeper_waits_for_the_release_of_another_thread(is_in_runtime: bool) {
    let (_redis, keeper, guard) = hold_on_frozen_server(FLUSH_TIMEOUT).await;

    let began = Instant::now();
    drop(guard);

    // Another thread drops the keeper, and must wait for the release that this thread has started.
    let other_thread = thread::spawn(move || {
        if is_in_runtime {
            Runtime::CurrentThread.block_on(Box::pin(async move { drop(keeper) }));
        } else {
            drop(keeper);
        }
    });
    other_thread.join().unwrap();

    assert!((FLUSH_TIMEOUT..SOON).contains(&began.elapsed()));
}

#[derive(Clone, Copy, Debug)]
enum Failure {
    /// The node's connections stay open.
    Frozen,
    Killed,
}

/// One node fails while the lock is held.
#[test(timed = [Failure::Frozen, Failure::Killed])]
async fn the_end_of_a_thread_does_not_wait_for_a_failed_node_of_a_quorum(failure: Failure) {
    let redis = ProxiedRedis::quorum(3, Layout::Redisson);
    let builder = Keeper::builder().flush_timeout(LONG_TIMEOUT);
    let keeper = builder.connect(&redis.url()).await.unwrap();
    let guard = keeper.mutex("a").lock().await.unwrap();
    redis.wait_for_copies("a", 3).await;

    match failure {
        Failure::Frozen => redis.servers[0].freeze(),
        Failure::Killed => redis.servers[0].kill(),
    }
    let waited = drop_in_thread((guard, keeper));

    assert_in_time!(waited < ms(1_000), "{waited:?}");
}

#[test(timed)]
async fn nothing_waits_without_a_release_or_after_closing() {
    // The guard is still alive, so no release is pending.
    let (redis, keeper, guard) = hold_on_frozen_server(LONG_TIMEOUT).await;
    let waited = drop_in_thread(keeper);
    assert_in_time!(waited < SOON, "{waited:?}");
    redis.server().thaw();
    guard.unlock().await.unwrap();

    // Closing has already given up on the release.
    let (_redis, keeper, guard) = hold_on_frozen_server(LONG_TIMEOUT).await;
    assert!(keeper.close_within(ms(1)).await.timed_out);
    let waited = drop_in_thread((guard, keeper));
    assert_in_time!(waited < SOON, "{waited:?}");
}

#[test(timed = [true, false], multi_thread)]
async fn a_thread_that_runs_tasks_does_not_wait(is_task: bool) {
    let (redis, keeper, guard) = hold_on_frozen_server(LONG_TIMEOUT).await;

    let began = Instant::now();
    let dropping = async move { drop((guard, keeper)) };
    if is_task {
        spawn(dropping).await.unwrap();
    } else {
        dropping.await;
    }
    assert_in_time!(began.elapsed() < SOON);

    redis.server().thaw();
    wait_for("the release", async || !redis.is_locked("a").await).await;
}

#[test(timed)]
async fn a_forked_child_does_not_wait_for_the_release_of_its_parent() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let mut worker = Worker(start("forking", &[redis.server().url()]));
    assert_eq!(worker.answer().await, "locked");

    redis.server().freeze();
    assert_eq!(worker.ask("fork").await, "dropped the keeper");

    // The test cannot wait for a process that it has not started, but the child's exit closes the output.
    let end = worker.0.next_line(SOON).await.unwrap_err();
    assert_eq!(end.kind(), ErrorKind::UnexpectedEof, "{end}");
}

/// The work drops its view within the margin, but after this flush timeout.
#[test(timed)]
async fn the_timeout_of_a_resignation_starts_after_the_margin() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let builder = Keeper::builder().flush_timeout(ms(500));
    let keeper = builder.connect(&redis.server().url()).await.unwrap();
    let candidacy = keeper.election("a").margin(ms(4_000)).stand().unwrap();
    wait_for("the term", async || candidacy.is_leader()).await;
    let view = candidacy.hold().unwrap();
    thread::spawn(move || {
        thread::sleep(ms(1_000));
        drop(view);
    });

    drop_in_thread(candidacy);
    assert_eq!(keeper.election("a").leader().await.unwrap(), None);
}

#[test(timed)]
async fn the_end_of_a_thread_waits_for_the_release_of_a_lost_hold() {
    let redis = ProxiedRedis::new(Layout::Redisson);
    let builder = Keeper::builder().flush_timeout(LONG_TIMEOUT);
    let keeper = builder.connect(&redis.server().url()).await.unwrap();
    let guard = keeper.mutex("a").max_hold(ms(500)).lock().await.unwrap();
    let _view_of_running_work = guard.view();
    guard.lost().await;

    drop_in_thread(guard);
    assert!(!redis.is_locked("a").await);
}
