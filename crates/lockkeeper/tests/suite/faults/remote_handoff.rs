//! A mutex passes from process to process without being free in between: what becomes of it when letters are lost, come late, or
//! reach nobody.

use std::time::{Duration, Instant};

use lockkeeper::{Keeper, Layout, Lease, MutexGuard, Unlocked};
use lockkeeper_testkit::{Matcher, Proxy, ReplicatedGroup, real_time, wait_until};
use redis::cmd;

use super::bed::{Bed, SOON, locking, soon, traffic};
use crate::scripts::acquires;

const NAME: &str = "baton";

/// The lease of those who wait, and how long a process that was handed the lock may keep silent: a third of it, what a holder keeps back,
/// and the time for a renewal.
const LEASE: Duration = Duration::from_secs(6);
const SILENCE: Duration = Duration::from_millis(2_762);

async fn in_line(bed: &Bed, count: usize) {
    wait_until("so many processes in line", SOON, async || {
        let places: usize = bed.ask(cmd("ZCARD").arg(format!("lockkeeper_queue:{{{NAME}}}"))).await;
        if places == count { Ok(()) } else { Err(places) }
    })
    .await;
}

async fn holder(bed: &Bed, keeper: &Keeper) -> MutexGuard {
    soon("the free lock", bed.mutex(keeper, NAME).lock()).await.unwrap()
}

/// Twenty processes, one after the other in the order of coming: each release is the only script of its turn.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_release_is_the_only_script_of_a_turn() {
    const PROCESSES: usize = 20;
    let bed = Bed::new(Layout::Redisson);
    let first = bed.direct().await;
    let guard = holder(&bed, &first).await;
    let mut waiting = Vec::new();
    let mut keepers = Vec::new();
    for count in 1..=PROCESSES {
        let keeper = bed.direct().await;
        waiting.push(locking(&bed.mutex(&keeper, NAME)));
        in_line(&bed, count).await;
        keepers.push(keeper);
    }
    let before = bed.server.calls("evalsha").await;
    let mut token = guard.token();
    guard.unlock().await.unwrap();
    for turn in waiting {
        let (guard, _) = soon("the next in line", turn).await.unwrap().unwrap();
        assert!(guard.token() > token);
        token = guard.token();
        guard.unlock().await.unwrap();
    }
    let scripts = bed.server.calls("evalsha").await - before;
    // A turn that takes longer than a few milliseconds is renewed, and a busy machine has some of those.
    assert!(
        scripts < 2 * PROCESSES as u64 + 2 && scripts > PROCESSES as u64,
        "{scripts} scripts for {PROCESSES} turns"
    );
    bed.nothing_is_left_of(NAME).await;
}

/// What was passed on for a short time has its whole lease a moment later, and keeps it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handed_off_lock_is_soon_held_for_its_whole_lease() {
    let bed = Bed::new(Layout::Redisson);
    let (first, second) = (bed.direct().await, bed.direct().await);
    for (lease, at_once) in [
        (Lease::renewed(Duration::from_secs(30)), false),
        (Lease::fixed(Duration::from_secs(20)), true),
    ] {
        let guard = holder(&bed, &first).await;
        let waiting = locking(&bed.mutex(&second, NAME).lease(lease));
        in_line(&bed, 1).await;
        guard.unlock().await.unwrap();
        let (guard, _) = soon("the lock", waiting).await.unwrap().unwrap();
        let most = lease.duration() * 9 / 10;
        // A fixed lease is all there from the beginning: nobody lengthens it.
        assert!(!at_once || guard.remaining() > most, "{:?}", guard.remaining());
        wait_until("the whole lease", SOON, async || {
            let left = bed.life(NAME).await;
            if guard.remaining() > most && left > i64::try_from(most.as_millis()).unwrap() {
                Ok(())
            } else {
                Err((guard.remaining(), left))
            }
        })
        .await;
        guard.unlock().await.unwrap();
    }
    bed.nothing_is_left_of(NAME).await;
}

/// A waiter whose connections are gone is passed over in the step itself: it costs nobody anything.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_waiter_costs_nothing() {
    let bed = Bed::new(Layout::Redisson);
    let (first, dead, last) = (bed.direct().await, bed.behind_proxy().await, bed.direct().await);
    let guard = holder(&bed, &first).await;
    let buried = locking(&bed.mutex(&dead, NAME));
    in_line(&bed, 1).await;
    let waiting = locking(&bed.mutex(&last, NAME));
    in_line(&bed, 2).await;
    bed.proxy.refuse_connections();
    bed.proxy.reset_all();
    wait_until("its subscriptions to end", SOON, async || {
        let ears = bed.server.pubsub_channels().await;
        ears.iter()
            .filter(|channel| channel.contains("lockkeeper_queue:{baton}:"))
            .count()
            == 1
    })
    .await;
    let listed = last.inspect(NAME).await.unwrap().waiting;
    assert_eq!(listed.len(), 1, "who has gone is not shown as waiting: {listed:?}");
    let freed = Instant::now();
    guard.unlock().await.unwrap();
    let (guard, got) = soon("the one that lives", waiting).await.unwrap().unwrap();
    assert!(got - freed < SILENCE / 2, "{:?}", got - freed);
    guard.unlock().await.unwrap();
    buried.abort();
}

/// Waiters that are connected and do not react cost a third of their lease each, also one behind the other.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frozen_waiters_cost_a_third_of_their_lease_each() {
    for frozen in 1..=2 {
        let bed = Bed::new(Layout::Redisson);
        let (first, last) = (bed.direct().await, bed.direct().await);
        let guard = holder(&bed, &first).await;
        let mut stuck = Vec::new();
        for count in 1..=frozen {
            let keeper = bed.behind_proxy().await;
            stuck.push((locking(&bed.mutex(&keeper, NAME).lease(Lease::renewed(LEASE))), keeper));
            in_line(&bed, count).await;
        }
        let waiting = locking(&bed.mutex(&last, NAME).lease(Lease::renewed(LEASE)));
        in_line(&bed, frozen + 1).await;
        let ice = bed.proxy.on(Matcher::any()).black_hole();
        let freed = Instant::now();
        guard.unlock().await.unwrap();
        let (guard, got) = soon("the one that reacts", waiting).await.unwrap().unwrap();
        let most = SILENCE * u32::try_from(frozen).unwrap() + Duration::from_secs(1);
        assert!(got - freed < most, "{:?} for {frozen}", got - freed);
        guard.unlock().await.unwrap();
        ice.remove();
        // They never believed to have it then; now they have their turns, in any order.
        let mut turns = tokio::task::JoinSet::new();
        for (stuck, keeper) in stuck {
            turns.spawn(async move {
                let (guard, got_later) = stuck.await.unwrap().unwrap();
                guard.unlock().await.unwrap();
                drop(keeper);
                got_later
            });
        }
        let turns = soon("those that were frozen", turns.join_all()).await;
        assert!(turns.iter().all(|got_later| *got_later > got));
    }
}

/// A lease is chosen by the longest pause that its holder may make. One right after a hand-off is no exception.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pause_right_after_a_handoff_costs_no_lock() {
    let bed = Bed::new(Layout::Redisson);
    let (first, second) = (bed.direct().await, bed.direct().await);
    let guard = holder(&bed, &first).await;
    let waiting = locking(&bed.mutex(&second, NAME));
    in_line(&bed, 1).await;
    guard.unlock().await.unwrap();
    let (guard, _) = soon("the lock", waiting).await.unwrap().unwrap();
    bed.server.freeze();
    real_time::sleep(Duration::from_millis(2_500)).await;
    bed.server.thaw();
    wait_until("the whole lease", SOON, async || {
        if guard.remaining() > Duration::from_secs(25) {
            Ok(())
        } else {
            Err(guard.remaining())
        }
    })
    .await;
    assert_eq!(guard.unlock().await, Ok(Unlocked::Freed));
}

/// Long turns are where the order matters most.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn holds_of_more_than_a_second_are_handed_off_in_order() {
    let bed = Bed::new(Layout::Redisson);
    let first = bed.direct().await;
    let mut guard = holder(&bed, &first).await;
    let mut waiting = Vec::new();
    for count in 1..=4 {
        let keeper = bed.direct().await;
        waiting.push((locking(&bed.mutex(&keeper, NAME)), keeper));
        in_line(&bed, count).await;
    }
    for (next, _keeper) in waiting {
        real_time::sleep(Duration::from_millis(1_100)).await;
        guard.unlock().await.unwrap();
        (guard, _) = soon("the next in line", next).await.unwrap().unwrap();
    }
    guard.unlock().await.unwrap();
}

/// The letter is lost with its connection: the same owner asks again, and has the lock that was kept for it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_handoff_message_costs_one_retry() {
    let bed = Bed::new(Layout::Redisson);
    let (first, second) = (
        bed.direct().await,
        bed.behind_proxy_beating(Duration::from_millis(250)).await,
    );
    let guard = holder(&bed, &first).await;
    let waiting = locking(&bed.mutex(&second, NAME));
    in_line(&bed, 1).await;
    let swallowed = bed.proxy.on(Matcher::subscribers()).hold_replies();
    let freed = Instant::now();
    guard.unlock().await.unwrap();
    in_line(&bed, 0).await;
    assert!(bed.is_locked(NAME).await, "it is kept for the next");
    bed.proxy.clear_log();
    bed.proxy.reset_all();
    swallowed.remove();
    let (guard, got) = soon("the lock that is kept", waiting).await.unwrap().unwrap();
    assert!(got - freed < SILENCE, "{:?}", got - freed);
    assert!(traffic(&bed.proxy, NAME).acquires > 0);
    guard.unlock().await.unwrap();
    bed.nothing_is_left_of(NAME).await;
}

/// A letter that comes when the lock has long gone to somebody else says nothing.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stale_handoff_message_is_ignored() {
    let bed = Bed::new(Layout::Redisson);
    let looking = Keeper::builder().recheck(Duration::from_millis(50));
    let (first, second) = (bed.direct().await, bed.behind_proxy_with(looking).await);
    let guard = holder(&bed, &first).await;
    let mut waiting = locking(&bed.mutex(&second, NAME));
    in_line(&bed, 1).await;
    let slow = bed.proxy.on(Matcher::subscribers()).hold_replies();
    guard.unlock().await.unwrap();
    // An operator frees it, and a peer has it at once.
    let mut taking = redis::pipe();
    taking.atomic().del(NAME).hset(NAME, "0a1b:7", 1).pexpire(NAME, 60_000);
    let () = taking.query_async(&mut bed.server.connection().await).await.unwrap();
    bed.proxy.clear_log();
    wait_until("two looks, of which one was answered", SOON, async || {
        traffic(&bed.proxy, NAME).acquires >= 2
    })
    .await;
    slow.release();
    let early = real_time::timeout(Duration::from_millis(300), &mut waiting).await;
    assert!(early.is_err(), "a peer has it: {early:?}");
    assert_eq!(bed.mutex(&first, NAME).force_unlock().await, Ok(true));
    let (guard, _) = soon("the lock", waiting).await.unwrap().unwrap();
    guard.unlock().await.unwrap();
}

/// A copy of a request that arrives after its owner's release leaves no entry in the queue: the lock would be handed to nobody.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_request_leaves_no_entry_in_the_queue() {
    let bed = Bed::new(Layout::Redisson);
    // Two parts of the way: the near one breaks, the far one is slow.
    let near = Proxy::start(bed.proxy.address());
    let (first, last) = (bed.direct().await, bed.direct().await);
    let waiter = Keeper::connect(&near.url()).await.unwrap();
    drop(bed.mutex(&waiter, "warm").lock().await.unwrap());
    let guard = holder(&bed, &first).await;
    let slow = bed.proxy.on(acquires(NAME)).nth(2).hold_requests();
    let waiting = locking(&bed.mutex(&waiter, NAME));
    soon("the request that makes the entry", slow.fired()).await;
    guard.unlock().await.unwrap();
    near.reset_all();
    let (guard, _) = soon("the lock, by a repeat", waiting).await.unwrap().unwrap();
    guard.unlock().await.unwrap();
    let guard = holder(&bed, &last).await;
    let entries = bed.server.calls("zadd").await;
    slow.release();
    wait_until("the late copy", SOON, async || bed.server.calls("zadd").await > entries).await;
    in_line(&bed, 0).await;
    guard.unlock().await.unwrap();
}

/// A caller that goes away in the very moment in which it is passed the lock keeps nobody out.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_handoff_to_a_departed_caller_reaches_the_next_waiter() {
    let bed = Bed::new(Layout::Redisson);
    let (first, second, third) = (bed.direct().await, bed.behind_proxy().await, bed.direct().await);
    for round in 0..20 {
        let guard = holder(&bed, &first).await;
        let gone = locking(&bed.mutex(&second, NAME));
        in_line(&bed, 1).await;
        let waiting = locking(&bed.mutex(&third, NAME));
        in_line(&bed, 2).await;
        let release = tokio::spawn(guard.unlock());
        if round % 2 == 0 {
            tokio::task::yield_now().await;
        }
        gone.abort();
        // It may have the lock already; then its guard goes here.
        drop(gone);
        release.await.unwrap().unwrap();
        let freed = Instant::now();
        let (guard, got) = soon("the one that stayed", waiting).await.unwrap().unwrap();
        assert!(got - freed < SILENCE / 2, "{:?}", got - freed);
        guard.unlock().await.unwrap();
    }
    bed.nothing_is_left_of(NAME).await;
}

/// Whoever waits for several names stands in no line, and is not kept out by one that never ends.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_endless_queue_starves_no_outside_waiter() {
    let bed = Bed::new(Layout::Redisson);
    let mut turns = tokio::task::JoinSet::new();
    for _ in 0..3 {
        let keeper = bed.direct().await;
        let mutex = bed.mutex(&keeper, NAME);
        turns.spawn(async move {
            let _keeper = keeper;
            loop {
                mutex.lock().await.unwrap().unlock().await.unwrap();
            }
        });
    }
    let guest = bed.direct().await;
    for _ in 0..5 {
        let both = guest.multi_mutex([NAME, "another"]);
        soon("both names", both.lock()).await.unwrap().unlock().await.unwrap();
    }
    turns.shutdown().await;
    drop(guest);
    bed.nothing_is_left_of(NAME).await;
}

/// A planned switch of masters cuts nobody's connection: whoever listens at the old one hears all that the new one says, and stands in the
/// line that was copied. It is passed over, and must not hear that the lock is its own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_subscriber_of_a_former_master_is_skipped_without_a_message() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let [old, new] = group.nodes() else {
        unreachable!("a master and a replica")
    };
    let endpoint = Proxy::start(old.address());
    let first = Keeper::connect(&endpoint.url()).await.unwrap();
    let left_behind = Keeper::connect(&old.url()).await.unwrap();
    let line = format!("lockkeeper_queue:{{{NAME}}}");
    let in_line = async |count: usize| {
        wait_until("so many processes in the copied line", SOON, async || {
            let places: usize = new.query(cmd("ZCARD").arg(&line)).await;
            if places == count { Ok(()) } else { Err(places) }
        })
        .await;
    };
    let guard = soon("the free lock", first.mutex(NAME).lock()).await.unwrap();
    let deaf = locking(&left_behind.mutex(NAME));
    in_line(1).await;

    let () = new.query(cmd("REPLICAOF").arg("NO").arg("ONE")).await;
    let address = new.address();
    let () = old
        .query(cmd("REPLICAOF").arg(address.ip().to_string()).arg(address.port()))
        .await;
    group.replica_is_up(0).await;
    endpoint.set_upstream(address);
    endpoint.reset_all();
    let last = Keeper::connect(&new.url()).await.unwrap();
    let waiting = locking(&last.mutex(NAME));
    in_line(2).await;

    guard.unlock().await.unwrap();
    let (guard, _) = soon("the one that the master reaches", waiting).await.unwrap().unwrap();
    // Whatever was said when the lock was passed on has come by now.
    real_time::sleep(Duration::from_millis(200)).await;
    assert!(!deaf.is_finished(), "two processes have the lock");
    guard.unlock().await.unwrap();
    deaf.abort();
}
