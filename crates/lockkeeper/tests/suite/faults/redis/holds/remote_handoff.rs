//! Remote hand-off of a mutex when hand-off messages are lost, late or have no receiver.

use std::time::{Duration, Instant};

use lockkeeper::{Keeper, Layout, Lease, MutexGuard, Unlocked};
use lockkeeper_testkit::{Matcher, Proxy, ReplicatedGroup, real_time, wait_until};
use redis::cmd;

use crate::fixture::bed::{locking, traffic};
use crate::fixture::scripts::acquires;
use crate::fixture::{Bed, SOON, soon};

const NAME: &str = "baton";

/// The waiters' lease. A lock handed to a silent waiter is reserved for a third of it, plus the margin and the time for
/// one renewal.
const LEASE: Duration = Duration::from_secs(6);
const RESERVATION: Duration = Duration::from_millis(2_762);

async fn queued(bed: &Bed, count: usize) {
    wait_until("the expected queue length", SOON, async || {
        let length: usize = bed.ask(cmd("ZCARD").arg(format!("lockkeeper_queue:{{{NAME}}}"))).await;
        if length == count { Ok(()) } else { Err(length) }
    })
    .await;
}

async fn holder(bed: &Bed, keeper: &Keeper) -> MutexGuard {
    soon("the free lock", bed.mutex(keeper, NAME).lock()).await.unwrap()
}

/// Twenty processes get the lock in arrival order. Each hand-off runs only the release script.
#[test(wire, multi_thread)]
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
        queued(&bed, count).await;
        keepers.push(keeper);
    }
    let before = bed.server().calls("evalsha").await;
    let mut token = guard.token();
    guard.unlock().await.unwrap();
    for turn in waiting {
        let (guard, _) = soon("the next waiter", turn).await.unwrap().unwrap();
        assert!(guard.token() > token);
        token = guard.token();
        guard.unlock().await.unwrap();
    }
    let scripts = bed.server().calls("evalsha").await - before;
    // A hold of more than a few milliseconds is renewed, which happens on a busy machine.
    assert!(
        scripts < 2 * PROCESSES as u64 + 2 && scripts > PROCESSES as u64,
        "{scripts} scripts for {PROCESSES} turns"
    );
    bed.nothing_is_left_of(NAME).await;
}

/// A hand-off grants a short lease at first. The first renewal extends it to the full lease.
#[test(wire, multi_thread)]
async fn a_handed_off_lock_is_soon_held_for_its_whole_lease() {
    let bed = Bed::new(Layout::Redisson);
    let (first, second) = (bed.direct().await, bed.direct().await);
    for (lease, at_once) in [
        (Lease::renewed(Duration::from_secs(30)), false),
        (Lease::fixed(Duration::from_secs(20)), true),
    ] {
        let guard = holder(&bed, &first).await;
        let waiting = locking(&bed.mutex(&second, NAME).lease(lease));
        queued(&bed, 1).await;
        guard.unlock().await.unwrap();
        let (guard, _) = soon("the lock", waiting).await.unwrap().unwrap();
        let most = lease.duration() * 9 / 10;
        // A fixed lease is never renewed, so it must be complete from the start.
        assert!(!at_once || guard.remaining() > most, "{:?}", guard.remaining());
        wait_until("the whole lease", SOON, async || {
            let left = bed.ttl(NAME).await;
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

/// The release script skips a disconnected waiter, so it causes no delay.
#[test(wire, multi_thread)]
async fn a_dead_waiter_costs_nothing() {
    let bed = Bed::new(Layout::Redisson);
    let (first, dead, last) = (bed.direct().await, bed.behind_proxy().await, bed.direct().await);
    let guard = holder(&bed, &first).await;
    let buried = locking(&bed.mutex(&dead, NAME));
    queued(&bed, 1).await;
    let waiting = locking(&bed.mutex(&last, NAME));
    queued(&bed, 2).await;
    bed.proxy().refuse_connections();
    bed.proxy().reset_all();
    wait_until("its subscriptions to end", SOON, async || {
        let ears = bed.server().pubsub_channels().await;
        ears.iter()
            .filter(|channel| channel.contains("_queue:{baton}:"))
            .count()
            == 1
    })
    .await;
    let listed = last.inspect(NAME).await.unwrap().waiting;
    assert_eq!(listed.len(), 1, "who has gone is not shown as waiting: {listed:?}");
    let freed = Instant::now();
    guard.unlock().await.unwrap();
    let (guard, got) = soon("the one that lives", waiting).await.unwrap().unwrap();
    assert!(got - freed < RESERVATION / 2, "{:?}", got - freed);
    guard.unlock().await.unwrap();
    buried.abort();
}

/// Each connected but unresponsive waiter delays the queue by a third of its lease.
#[test(wire, multi_thread)]
async fn frozen_waiters_cost_a_third_of_their_lease_each() {
    for frozen in 1..=2 {
        let bed = Bed::new(Layout::Redisson);
        let (first, last) = (bed.direct().await, bed.direct().await);
        let guard = holder(&bed, &first).await;
        let mut stuck = Vec::new();
        for count in 1..=frozen {
            let keeper = bed.behind_proxy().await;
            stuck.push((locking(&bed.mutex(&keeper, NAME).lease(Lease::renewed(LEASE))), keeper));
            queued(&bed, count).await;
        }
        let waiting = locking(&bed.mutex(&last, NAME).lease(Lease::renewed(LEASE)));
        queued(&bed, frozen + 1).await;
        let ice = bed.proxy().on(Matcher::any()).black_hole();
        let freed = Instant::now();
        guard.unlock().await.unwrap();
        let (guard, got) = soon("the one that reacts", waiting).await.unwrap().unwrap();
        let most = RESERVATION * u32::try_from(frozen).unwrap() + Duration::from_secs(1);
        assert!(got - freed < most, "{:?} for {frozen}", got - freed);
        guard.unlock().await.unwrap();
        ice.remove();
        // The frozen waiters never received a guard. Now they get the lock, in any order.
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

/// Users choose a lease to survive pauses. That must hold right after a hand-off too.
#[test(wire, multi_thread)]
async fn a_pause_right_after_a_handoff_costs_no_lock() {
    let bed = Bed::new(Layout::Redisson);
    let (first, second) = (bed.direct().await, bed.direct().await);
    let guard = holder(&bed, &first).await;
    let waiting = locking(&bed.mutex(&second, NAME));
    queued(&bed, 1).await;
    guard.unlock().await.unwrap();
    let (guard, _) = soon("the lock", waiting).await.unwrap().unwrap();
    bed.server().freeze();
    real_time::sleep(Duration::from_millis(2_500)).await;
    bed.server().thaw();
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

/// Order matters most when holds are long.
#[test(wire, multi_thread)]
async fn holds_of_more_than_a_second_are_handed_off_in_order() {
    let bed = Bed::new(Layout::Redisson);
    let first = bed.direct().await;
    let mut guard = holder(&bed, &first).await;
    let mut waiting = Vec::new();
    for count in 1..=4 {
        let keeper = bed.direct().await;
        waiting.push((locking(&bed.mutex(&keeper, NAME)), keeper));
        queued(&bed, count).await;
    }
    for (next, _keeper) in waiting {
        real_time::sleep(Duration::from_millis(1_100)).await;
        guard.unlock().await.unwrap();
        (guard, _) = soon("the next waiter", next).await.unwrap().unwrap();
    }
    guard.unlock().await.unwrap();
}

/// The hand-off message is lost with its connection. A retry with the same owner id gets the reserved lock.
#[test(wire, multi_thread)]
async fn a_lost_handoff_message_costs_one_retry() {
    let bed = Bed::new(Layout::Redisson);
    let (first, second) = (
        bed.direct().await,
        bed.behind_proxy_beating(Duration::from_millis(250)).await,
    );
    let guard = holder(&bed, &first).await;
    let waiting = locking(&bed.mutex(&second, NAME));
    queued(&bed, 1).await;
    let swallowed = bed.proxy().on(Matcher::subscribers()).hold_replies();
    let freed = Instant::now();
    guard.unlock().await.unwrap();
    queued(&bed, 0).await;
    assert!(bed.is_locked(NAME).await, "it is kept for the next");
    bed.proxy().clear_log();
    bed.proxy().reset_all();
    swallowed.remove();
    let (guard, got) = soon("the lock that is kept", waiting).await.unwrap().unwrap();
    assert!(got - freed < RESERVATION, "{:?}", got - freed);
    assert!(traffic(bed.proxy(), NAME).acquires > 0);
    guard.unlock().await.unwrap();
    bed.nothing_is_left_of(NAME).await;
}

/// A hand-off message that arrives after another client got the lock is ignored.
#[test(wire, multi_thread)]
async fn a_stale_handoff_message_is_ignored() {
    let bed = Bed::new(Layout::Redisson);
    let rechecking = Keeper::builder().recheck(Duration::from_millis(50));
    let (first, second) = (bed.direct().await, bed.behind_proxy_with(rechecking, "").await);
    let guard = holder(&bed, &first).await;
    let mut waiting = locking(&bed.mutex(&second, NAME));
    queued(&bed, 1).await;
    let slow = bed.proxy().on(Matcher::subscribers()).hold_replies();
    // A re-check right after the release would find the lock that is kept for the waiter.
    let rechecks = bed.proxy().on(acquires(NAME)).hold_requests();
    guard.unlock().await.unwrap();
    // An operator frees the lock, and another client acquires it at once.
    let peer = "0a1b2c3d-0000-4000-8000-000000000000:7";
    let mut taking = redis::pipe();
    taking.atomic().del(NAME).hset(NAME, peer, 1).pexpire(NAME, 60_000);
    let () = taking.query_async(&mut bed.server().connection().await).await.unwrap();
    bed.proxy().clear_log();
    rechecks.release();
    wait_until("two attempts, of which one was answered", SOON, async || {
        traffic(bed.proxy(), NAME).acquires >= 2
    })
    .await;
    slow.release();
    let early = real_time::timeout(Duration::from_millis(300), &mut waiting).await;
    assert!(early.is_err(), "a peer has it: {early:?}");
    assert_eq!(first.force_unlock(NAME).await, Ok(true));
    let (guard, _) = soon("the lock", waiting).await.unwrap().unwrap();
    guard.unlock().await.unwrap();
}

/// A request that arrives after its owner's release must leave no queue entry. Otherwise the lock would be handed to a
/// waiter that is gone.
#[test(wire, multi_thread)]
async fn a_late_request_leaves_no_entry_in_the_queue() {
    let bed = Bed::new(Layout::Redisson);
    // Chain two proxies: the near one resets the connection, the far one delays the request.
    let near = Proxy::start(bed.proxy().address());
    let (first, last) = (bed.direct().await, bed.direct().await);
    let waiter = Keeper::connect(&near.url()).await.unwrap();
    drop(bed.mutex(&waiter, "warm").lock().await.unwrap());
    let guard = holder(&bed, &first).await;
    let slow = bed.proxy().on(acquires(NAME)).nth(2).hold_requests();
    let waiting = locking(&bed.mutex(&waiter, NAME));
    soon("the request that makes the entry", slow.fired()).await;
    guard.unlock().await.unwrap();
    near.reset_all();
    let (guard, _) = soon("the lock, by a repeat", waiting).await.unwrap().unwrap();
    guard.unlock().await.unwrap();
    let guard = holder(&bed, &last).await;
    let entries = bed.server().calls("zadd").await;
    slow.release();
    wait_until("the late request", SOON, async || {
        bed.server().calls("zadd").await > entries
    })
    .await;
    queued(&bed, 0).await;
    guard.unlock().await.unwrap();
}

/// A caller that is cancelled during its hand-off does not block the next waiter.
#[test(wire, multi_thread)]
async fn a_handoff_to_a_departed_caller_reaches_the_next_waiter() {
    let bed = Bed::new(Layout::Redisson);
    let (first, second, third) = (bed.direct().await, bed.behind_proxy().await, bed.direct().await);
    for round in 0..20 {
        let guard = holder(&bed, &first).await;
        let gone = locking(&bed.mutex(&second, NAME));
        queued(&bed, 1).await;
        let waiting = locking(&bed.mutex(&third, NAME));
        queued(&bed, 2).await;
        let release = tokio::spawn(guard.unlock());
        if round % 2 == 0 {
            tokio::task::yield_now().await;
        }
        gone.abort();
        // If the caller already has the lock, this drops its guard.
        drop(gone);
        release.await.unwrap().unwrap();
        let freed = Instant::now();
        let (guard, got) = soon("the one that stayed", waiting).await.unwrap().unwrap();
        assert!(got - freed < RESERVATION / 2, "{:?}", got - freed);
        guard.unlock().await.unwrap();
    }
    bed.nothing_is_left_of(NAME).await;
}

/// A multi mutex waits outside the queue. It gets the lock even if the queue is never empty.
#[test(wire, multi_thread)]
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

/// A planned failover closes no connection. A waiter subscribed at the old master still receives the new master's
/// messages, and its queue entry was replicated. The release skips this waiter, so it must not publish a grant for it.
#[test(wire, multi_thread)]
async fn a_subscriber_of_a_former_master_is_skipped_without_a_message() {
    let group = ReplicatedGroup::builder().replicas(1).sentinels(0).start().await;
    let [old, new] = group.nodes() else {
        unreachable!("a master and a replica")
    };
    let endpoint = Proxy::start(old.address());
    let first = Keeper::connect(&endpoint.url()).await.unwrap();
    let left_behind = Keeper::connect(&old.url()).await.unwrap();
    let queue = format!("lockkeeper_queue:{{{NAME}}}");
    let queued = async |count: usize| {
        wait_until("the expected length of the replicated queue", SOON, async || {
            let length: usize = new.query(cmd("ZCARD").arg(&queue)).await;
            if length == count { Ok(()) } else { Err(length) }
        })
        .await;
    };
    let guard = soon("the free lock", first.mutex(NAME).lock()).await.unwrap();
    let on_old_master = locking(&left_behind.mutex(NAME));
    queued(1).await;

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
    queued(2).await;

    guard.unlock().await.unwrap();
    let (guard, _) = soon("the one that the master reaches", waiting).await.unwrap().unwrap();
    // Give any hand-off message time to arrive.
    real_time::sleep(Duration::from_millis(200)).await;
    assert!(!on_old_master.is_finished(), "two processes have the lock");
    guard.unlock().await.unwrap();
    on_old_master.abort();
}
