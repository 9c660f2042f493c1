//! The fair mutex's queue with dead, frozen and Redisson waiters.
//!
//! A dead waiter leaves only its queue entry, so the tests simulate one by writing that entry.

use std::time::{Duration, Instant};

use lockkeeper::{Error, Keeper, Layout, Lease, Mutex, MutexGuard, Unlocked};
use lockkeeper_testkit::{Matcher, wait_until};
use redis::cmd;
use tokio::task::{JoinHandle, JoinSet};

use crate::fixture::scripts::{is_acquire, is_release};
use crate::fixture::{Bed, SOON, soon, spawn};

/// The shortest grace period allowed.
const GRACE: Duration = Duration::from_secs(2);

/// A busy machine may add this to any wait.
const SLACK: Duration = Duration::from_millis(1_500);

/// Owner ids in Lockkeeper's format and in Redisson's.
const DEAD: &str = "0b1c2d3e-0000-4000-8000-00000000dead:5000000000000000001";
const ALSO_DEAD: &str = "0b1c2d3e-0000-4000-8000-00000001dead:5000000000000000002";
const JAVA: &str = "1b1c2d3e-0000-4000-8000-00000000cafe:47";

const QUEUE: &str = "redisson_lock_queue:{f}";
const ENDS: &str = "redisson_lock_timeout:{f}";

async fn fair_keeper(bed: &Bed) -> Keeper {
    keeper_at(&bed.server().url()).await
}

async fn keeper_at(url: &str) -> Keeper {
    Keeper::builder()
        .fair_grace(GRACE)
        .connect(url)
        .await
        .expect("a running server")
}

async fn now(bed: &Bed) -> i64 {
    let (seconds, microseconds): (i64, i64) = bed.server().query(&cmd("TIME")).await;
    seconds * 1_000 + microseconds / 1_000
}

/// Appends a queue entry that expires after the given time.
async fn enqueue(bed: &Bed, owner: &str, ttl: Duration) {
    let end = now(bed).await + i64::try_from(ttl.as_millis()).unwrap();
    let _: i64 = bed.server().query(cmd("RPUSH").arg(QUEUE).arg(owner)).await;
    let _: i64 = bed.server().query(cmd("ZADD").arg(ENDS).arg(end).arg(owner)).await;
}

/// Removes an entry without publishing a message, as Redisson does on a timeout.
async fn give_up_in_silence(bed: &Bed, owner: &str) {
    let _: i64 = bed.server().query(cmd("LREM").arg(QUEUE).arg(0).arg(owner)).await;
    let _: i64 = bed.server().query(cmd("ZREM").arg(ENDS).arg(owner)).await;
}

/// Subscribes to a waiter's channel and ignores its messages.
async fn idle_subscriber(bed: &Bed, owner: &str) -> redis::aio::PubSub {
    let client = redis::Client::open(bed.server().url()).unwrap();
    let mut listener = client.get_async_pubsub().await.unwrap();
    listener
        .subscribe(format!("redisson_lock__channel:{{f}}:{owner}"))
        .await
        .unwrap();
    listener
}

async fn queued(keeper: &Keeper, count: usize) {
    wait_until(&format!("{count} queued"), SOON, async || {
        let found = keeper.inspect("f").await.unwrap();
        if found.waiting.len() == count {
            Ok(())
        } else {
            Err(found)
        }
    })
    .await;
}

/// Waits until the queue's keys are gone.
async fn no_queue_is_left(bed: &Bed) {
    wait_until("no queue", SOON, async || {
        let keys = bed.server().keys().await;
        let left: Vec<_> = keys.into_iter().filter(|key| key == QUEUE || key == ENDS).collect();
        if left.is_empty() { Ok(()) } else { Err(left) }
    })
    .await;
}

fn locking(keeper: &Keeper) -> JoinHandle<Result<(MutexGuard, Instant), Error>> {
    let mutex = keeper.fair_mutex("f");
    spawn(async move { mutex.lock().await.map(|guard| (guard, Instant::now())) })
}

/// A dead head delays the queue by one grace period, regardless of its entry's expiry.
/// From redisson/redisson#1104 and redisson/redisson#3730.
#[test(wire, multi_thread)]
async fn a_dead_head_costs_one_grace() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = fair_keeper(&bed).await;
    let guard = keeper.fair_mutex("f").lock().await.unwrap();
    enqueue(&bed, DEAD, Duration::from_secs(3_600)).await;
    let behind = locking(&keeper);
    queued(&keeper, 2).await;
    let freed = Instant::now();
    guard.unlock().await.unwrap();
    let (guard, since) = soon("the one behind", behind).await.unwrap().unwrap();
    assert!(since - freed < GRACE + SLACK, "{:?}", since - freed);
    guard.unlock().await.unwrap();
    no_queue_is_left(&bed).await;
}

/// The head's process is frozen: it stays subscribed but never reacts.
#[test(wire, multi_thread)]
async fn an_unresponsive_head_costs_one_grace() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = fair_keeper(&bed).await;
    let _idle = idle_subscriber(&bed, DEAD).await;
    let guard = keeper.fair_mutex("f").lock().await.unwrap();
    enqueue(&bed, DEAD, Duration::from_secs(3_600)).await;
    let behind = locking(&keeper);
    queued(&keeper, 2).await;
    let freed = Instant::now();
    guard.unlock().await.unwrap();
    let (guard, since) = soon("the one behind", behind).await.unwrap().unwrap();
    assert!(since - freed < GRACE + SLACK, "{:?}", since - freed);
    guard.unlock().await.unwrap();
    no_queue_is_left(&bed).await;
}

#[test(wire, multi_thread)]
async fn each_dead_waiter_costs_one_grace() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = fair_keeper(&bed).await;
    let guard = keeper.fair_mutex("f").lock().await.unwrap();
    enqueue(&bed, DEAD, Duration::from_secs(3_600)).await;
    enqueue(&bed, ALSO_DEAD, Duration::from_secs(3_600)).await;
    let behind = locking(&keeper);
    queued(&keeper, 3).await;
    let freed = Instant::now();
    guard.unlock().await.unwrap();
    let (_guard, since) = soon("the one behind", behind).await.unwrap().unwrap();
    assert!(since - freed < GRACE * 2 + SLACK, "{:?}", since - freed);
}

/// The holder and all waiters died. A new caller gets the lock within a lease plus a grace period.
/// From redisson/redisson#3730.
#[test(wire, multi_thread)]
async fn a_queue_of_only_dead_waiters_is_no_obstacle() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = fair_keeper(&bed).await;
    let lease = Duration::from_millis(800);
    let dead = fair_keeper(&bed).await;
    let guard = dead.fair_mutex("f").lease(Lease::fixed(lease)).lock().await.unwrap();
    enqueue(&bed, DEAD, Duration::from_secs(300)).await;
    let _dead = std::mem::ManuallyDrop::new(guard);
    let begun = Instant::now();
    let (_guard, since) = soon("the new one", locking(&keeper)).await.unwrap().unwrap();
    assert!(since - begun < lease + GRACE + SLACK, "{:?}", since - begun);
}

/// A Redisson head times out silently while the lock is free. Redisson's own waiters would keep sleeping.
#[test(wire, multi_thread)]
async fn a_peer_that_gives_up_in_silence_strands_nobody() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = fair_keeper(&bed).await;
    let _java = idle_subscriber(&bed, JAVA).await;
    let guard = keeper.fair_mutex("f").lock().await.unwrap();
    enqueue(&bed, JAVA, Duration::from_secs(330)).await;
    let behind = locking(&keeper);
    queued(&keeper, 2).await;
    guard.unlock().await.unwrap();
    let left = Instant::now();
    give_up_in_silence(&bed, JAVA).await;
    let (_guard, since) = soon("the one behind", behind).await.unwrap().unwrap();
    assert!(since - left < Duration::from_secs(1) + SLACK, "{:?}", since - left);
}

/// On a grant, Redisson subtracts five minutes from every entry's expiry. Our entries must survive that.
#[test(wire, multi_thread)]
async fn an_entry_behind_a_peer_survives_the_peers_grant() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = fair_keeper(&bed).await;
    let _guard = keeper.fair_mutex("f").lock().await.unwrap();
    // This Redisson entry expires soon, since Redisson does not extend it while waiting.
    enqueue(&bed, JAVA, Duration::from_secs(40)).await;
    let _behind = locking(&keeper);
    queued(&keeper, 2).await;
    wait_until("a moment far enough", SOON, async || {
        let found = keeper.inspect("f").await.unwrap();
        let left = found.waiting[1].time_left.unwrap();
        if left > Duration::from_secs(300) + GRACE {
            Ok(())
        } else {
            Err(found)
        }
    })
    .await;
}

/// A waiter times out while the server is slow, and its first request to leave is lost. From redisson/redisson#7223.
#[test(wire, multi_thread)]
async fn giving_up_in_a_slow_moment_leaves_no_ghost() {
    let bed = Bed::new(Layout::Redisson);
    let (near, far) = (fair_keeper(&bed).await, keeper_at(&bed.proxy().url()).await);
    far.fair_mutex("g").lock().await.unwrap().unlock().await.unwrap();
    let guard = near.fair_mutex("f").lock().await.unwrap();
    let releases = Matcher::scripts().containing("{f}").when(is_release);
    let lost = bed.proxy().on(releases).times(1).delay_replies(Duration::from_secs(3));
    let wait = Duration::from_millis(500);
    assert!(far.fair_mutex("f").wait(wait).lock().await.is_err());
    lost.fired().await;
    guard.unlock().await.unwrap();
    let (guard, _) = soon("the next", locking(&near)).await.unwrap().unwrap();
    guard.unlock().await.unwrap();
    no_queue_is_left(&bed).await;
}

/// The caller gives up before its enqueue request is answered. Its entry must be removed. From redisson/redisson#7223.
#[test(wire, multi_thread)]
async fn an_entry_whose_reply_was_lost_is_removed() {
    let bed = Bed::new(Layout::Redisson);
    let (near, far) = (fair_keeper(&bed).await, keeper_at(&bed.proxy().url()).await);
    far.fair_mutex("g").lock().await.unwrap().unlock().await.unwrap();
    let _guard = near.fair_mutex("f").lock().await.unwrap();
    let acquires = Matcher::scripts().containing("{f}").when(is_acquire);
    let held_back = bed.proxy().on(acquires).times(1).hold_replies();
    let caller = locking(&far);
    held_back.fired().await;
    queued(&near, 1).await;
    caller.abort();
    queued(&near, 0).await;
    held_back.release();
    no_queue_is_left(&bed).await;
}

/// No state of the queue causes busy polling.
#[test(wire, multi_thread)]
async fn nobody_polls_fast_in_any_state() {
    let bed = Bed::new(Layout::Redisson);
    let (near, far) = (fair_keeper(&bed).await, keeper_at(&bed.proxy().url()).await);
    let _java = idle_subscriber(&bed, JAVA).await;
    let guard = near.fair_mutex("f").lock().await.unwrap();
    enqueue(&bed, JAVA, Duration::from_secs(330)).await;
    let turn = async |mutex: Mutex| mutex.lock().await?.unlock().await;
    let behind: Vec<_> = (0..3).map(|_| spawn(turn(far.fair_mutex("f")))).collect();
    queued(&near, 4).await;
    let asked = || {
        let log = bed.proxy().log();
        log.iter().filter(|request| is_acquire(request)).count()
    };
    let before = asked();
    let span = Duration::from_secs(2);
    tokio::time::sleep(span).await;
    // Behind a Redisson waiter, one of the three polls once a second.
    let held = asked() - before;
    assert!(held <= 3 * 4, "{held} attempts in {span:?} while it was held");
    guard.unlock().await.unwrap();
    let before = asked();
    let served = Instant::now();
    for caller in behind {
        soon("a turn", caller).await.unwrap().unwrap();
    }
    let free = asked() - before;
    // Expiring the frozen head takes a few requests, and each grant a few more.
    assert!(
        free <= 40,
        "{free} attempts in {:?} until all were served",
        served.elapsed()
    );
}

/// Starts callers that each take one turn.
fn turns(keeper: &Keeper, count: usize) -> JoinSet<Result<Unlocked, Error>> {
    let turn = async |mutex: Mutex| mutex.lock().await?.unlock().await;
    (0..count).map(|_| turn(keeper.fair_mutex("f"))).collect()
}

async fn all_served(callers: JoinSet<Result<Unlocked, Error>>) {
    for result in soon("all turns", callers.join_all()).await {
        result.unwrap();
    }
}

#[test(wire, multi_thread)]
async fn a_dead_process_costs_one_grace_however_many_waiters_it_had() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = fair_keeper(&bed).await;
    let guard = keeper.fair_mutex("f").lock().await.unwrap();
    let mut live = Vec::new();
    for number in 1..=30 {
        let dead = format!("{}{number:02}:10000", &DEAD[..DEAD.len() - 2]);
        enqueue(&bed, &dead, Duration::from_secs(3_600)).await;
        live.push(turns(&keeper, 1));
        queued(&keeper, 2 * number).await;
    }
    guard.unlock().await.unwrap();
    all_served(live.pop().unwrap()).await;
    no_queue_is_left(&bed).await;
}

/// Only one waiter polls, and the others get no message.
#[test(wire, multi_thread)]
async fn all_waiters_are_served_after_the_server_lost_the_queue() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = fair_keeper(&bed).await;
    let _guard = keeper.fair_mutex("f").lock().await.unwrap();
    let callers = turns(&keeper, 50);
    queued(&keeper, 50).await;
    let () = bed.server().query(&cmd("FLUSHALL")).await;
    all_served(callers).await;
}

#[test(wire, multi_thread)]
async fn every_waiter_reports_an_error_that_the_polling_one_gets() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = fair_keeper(&bed).await;
    let _guard = keeper.fair_mutex("f").lock().await.unwrap();
    let callers = turns(&keeper, 400);
    queued(&keeper, 400).await;
    let () = bed.server().query(cmd("SET").arg("f").arg("data")).await;
    for result in soon("all errors", callers.join_all()).await {
        assert!(matches!(result, Err(Error::WrongKind { .. })), "{result:?}");
    }
}

/// A new Redisson waiter sleeps until the last waiter's timeout, or without a timer if that has passed.
#[test(wire, multi_thread)]
async fn polls_keep_the_last_timeout_in_the_future() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = fair_keeper(&bed).await;
    let _guard = keeper.fair_mutex("f").lock().await.unwrap();
    let _callers = turns(&keeper, 2);
    queued(&keeper, 2).await;
    enqueue(&bed, DEAD, Duration::ZERO).await;
    wait_until("an extended timeout", SOON, async || {
        let timeout: i64 = bed.server().query(cmd("ZSCORE").arg(ENDS).arg(DEAD)).await;
        (timeout > now(&bed).await).then_some(()).ok_or(timeout)
    })
    .await;
}

/// Redisson waits for the whole timeout of a dead head, even if the lock is released early.
#[test(wire, multi_thread)]
async fn a_long_lease_does_not_extend_a_dead_waiter() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = fair_keeper(&bed).await;
    let guard = keeper.fair_mutex("f").lock().await.unwrap();
    let mutex = keeper.fair_mutex("f").lease(Lease::fixed(Duration::from_secs(3_600)));
    let next = spawn(async move { mutex.lock().await });
    queued(&keeper, 1).await;
    enqueue(&bed, DEAD, Duration::ZERO).await;
    guard.unlock().await.unwrap();
    let _guard = soon("the next turn", next).await.unwrap().unwrap();
    let timeout: i64 = bed.server().query(cmd("ZSCORE").arg(ENDS).arg(DEAD)).await;
    let left = timeout - now(&bed).await;
    assert!(left <= 5_000, "{left} ms");
}
