//! Futures dropped at every await point leave nothing behind, and the lock is available at once.

use std::pin::pin;
use std::task::Poll;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use lockkeeper::{Keeper, Layout, Lease, Mutex};
use lockkeeper_testkit::proxy::Request;
use lockkeeper_testkit::{Matcher, wait_until};

use crate::fixture::scripts::{is_acquire, is_release, is_renewal};
use crate::fixture::{Bed, LAYOUTS, SOON, ms, soon, spawn};

/// The calls that can be dropped.
#[derive(Clone, Copy, Debug)]
enum Call {
    Lock,
    TryLock,
    Unlock,
    Extend,
    Run,
    /// Behind a caller of the same process.
    WaitBehindNeighbour,
    /// Behind another process, which keeps it.
    WaitBehindStranger,
    /// Behind another process, which releases it meanwhile.
    WaitAsItIsFreed,
}

const CALLS: [Call; 8] = [
    Call::Lock,
    Call::TryLock,
    Call::Unlock,
    Call::Extend,
    Call::Run,
    Call::WaitBehindNeighbour,
    Call::WaitBehindStranger,
    Call::WaitAsItIsFreed,
];

/// Drops a future after it was pending `times` times, or when it is no longer woken.
async fn dropped_after<F: Future>(times: u32, future: F) -> Option<F::Output> {
    let mut pending = 0;
    let mut future = Box::pin(future);
    let polled = std::future::poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => {
            pending += 1;
            if pending >= times {
                Poll::Ready(None)
            } else {
                Poll::Pending
            }
        }
    });
    tokio::time::timeout(ms(60), polled).await.unwrap_or(None)
}

async fn drop_a_call(call: Call, times: u32, mutex: &Mutex, other: &Mutex) {
    match call {
        Call::Lock => drop(dropped_after(times, mutex.lock()).await),
        Call::TryLock => drop(dropped_after(times, mutex.try_lock()).await),
        Call::Unlock => {
            let guard = soon("the lock", mutex.lock()).await.unwrap();
            drop(dropped_after(times, guard.unlock()).await);
        }
        Call::Extend => {
            let guard = soon("the lock", mutex.lock()).await.unwrap();
            drop(dropped_after(times, guard.extend(Duration::from_secs(40))).await);
            assert!(
                guard.remaining() > Duration::from_secs(20),
                "the hold itself is untouched"
            );
        }
        Call::Run => {
            let work = mutex.run(async |_| {
                for _ in 0..3 {
                    tokio::task::yield_now().await;
                }
            });
            drop(dropped_after(times, work).await);
        }
        Call::WaitBehindNeighbour => {
            let guard = soon("the lock", mutex.lock()).await.unwrap();
            assert!(dropped_after(times, mutex.lock()).await.is_none());
            drop(guard);
        }
        Call::WaitBehindStranger => {
            let guard = soon("the lock", other.lock()).await.unwrap();
            assert!(dropped_after(times, mutex.lock()).await.is_none());
            guard.unlock().await.unwrap();
        }
        Call::WaitAsItIsFreed => {
            let guard = soon("the lock", other.lock()).await.unwrap();
            let freeing = async {
                tokio::task::yield_now().await;
                guard.unlock().await.unwrap();
            };
            tokio::join!(async { drop(dropped_after(times, mutex.lock()).await) }, freeing);
        }
    }
}

/// Asserts a quick acquire. With a 30 s lease, that proves a release.
async fn had_quickly(other: &Mutex, what: &dyn std::fmt::Debug) {
    let started = Instant::now();
    let guard = soon("the lock", other.lock())
        .await
        .unwrap_or_else(|error| panic!("{what:?}: {error}"));
    assert!(
        started.elapsed() < Duration::from_secs(5),
        "{what:?}: {:?}",
        started.elapsed()
    );
    guard.unlock().await.unwrap();
}

async fn drop_everywhere(mutex: &Mutex, other: &Mutex) {
    for call in CALLS {
        for times in 1..=8 {
            drop_a_call(call, times, mutex, other).await;
            had_quickly(other, &(call, times)).await;
            // The same keeper can acquire again too.
            had_quickly(mutex, &(call, times)).await;
        }
    }
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_call_dropped_at_any_point_leaves_nothing(layout: Layout) {
    let bed = Bed::new(layout);
    let keeper = bed.far_keeper(ms(1000)).await;
    let other = bed.direct().await;
    drop_everywhere(&bed.mutex(&keeper, "dropped"), &bed.mutex(&other, "dropped")).await;
    bed.nothing_left().await;
}

#[test(wire)]
async fn a_call_dropped_at_any_point_leaves_nothing_embedded() {
    let keeper = Keeper::embedded();
    let other = keeper.embedded_peer().unwrap();
    for layout in [Layout::Redisson, Layout::Plain] {
        drop_everywhere(
            &keeper.mutex("dropped").layout(layout),
            &other.mutex("dropped").layout(layout),
        )
        .await;
        assert!(!keeper.inspect("dropped").await.unwrap().is_held());
    }
}

type Belongs = fn(&Request) -> bool;

/// The calls that send a request, each with a predicate that recognises it.
const SENDING: [(Call, Belongs); 5] = [
    (Call::Lock, is_acquire),
    (Call::TryLock, is_acquire),
    (Call::Run, is_acquire),
    (Call::Unlock, is_release),
    (Call::Extend, is_renewal),
];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Held {
    Request,
    Reply,
}

/// Drops each call while the proxy holds its first request or the reply.
async fn drop_while_held(bed: &Bed, held: Held) {
    let limit = ms(700);
    let other = bed.mutex(&bed.direct().await, "held");
    for (call, belongs) in SENDING {
        let keeper = bed.far_keeper(limit).await;
        let mutex = bed.mutex(&keeper, "held");
        // Load the scripts, so that the rule matches the intended request.
        had_quickly(&mutex, &call).await;
        let guard = match call {
            Call::Unlock | Call::Extend => Some(mutex.lock().await.unwrap()),
            _ => None,
        };
        let faults = bed.proxy().on(Matcher::scripts().when(belongs)).nth(1);
        let rule = match held {
            Held::Request => faults.hold_requests(),
            Held::Reply => faults.hold_replies(),
        };
        let work = async {
            match call {
                Call::TryLock => drop(mutex.try_lock().await),
                Call::Run => drop(mutex.run(async |_| ()).await),
                Call::Unlock => drop(guard.unwrap().unlock().await),
                Call::Extend => {
                    let guard = guard.unwrap();
                    let _ = guard.extend(Duration::from_secs(40)).await;
                }
                _ => drop(mutex.lock().await),
            }
        };
        {
            let mut work = pin!(work);
            tokio::select! {
                () = &mut work => panic!("{call:?} ended without its answer"),
                () = rule.fired() => {}
            }
        }
        // The call is dropped, but its request is still in flight.
        had_quickly(&other, &(call, held)).await;
        rule.release();
        had_quickly(&other, &(call, held)).await;
        had_quickly(&mutex, &(call, held)).await;
        // The delayed request may still have run. The clean-up must undo it.
        tokio::time::sleep(limit).await;
        bed.nothing_left().await;
        assert_eq!(keeper.close().await.unconfirmed, Vec::<String>::new());
    }
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_call_dropped_before_its_held_reply_leaves_nothing(layout: Layout) {
    drop_while_held(&Bed::new(layout), Held::Reply).await;
}

#[test(multi_thread, wire = LAYOUTS)]
async fn a_call_dropped_before_its_held_request_leaves_nothing(layout: Layout) {
    drop_while_held(&Bed::new(layout), Held::Request).await;
}

/// The waiter is dropped while the proxy holds its acquire request or the reply.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_waiter_dropped_as_it_is_granted_leaves_nothing(layout: Layout) {
    let bed = Bed::new(layout);
    let other = bed.mutex(&bed.direct().await, "granted");
    for held in [Held::Request, Held::Reply] {
        let keeper = bed.far_keeper(ms(700)).await;
        // A fixed lease makes the waiter send a request even after a remote hand-off.
        let lease = Lease::fixed(Duration::from_secs(30));
        let mutex = bed.mutex(&keeper, "granted").lease(lease);
        had_quickly(&mutex, &held).await;
        let guard = soon("the lock", other.lock()).await.unwrap();
        let waiter = mutex.clone();
        let waiting = spawn(async move { waiter.lock().await });
        wait_until("a subscriber", SOON, async || {
            !bed.server().pubsub_channels().await.is_empty()
        })
        .await;
        let faults = bed.proxy().on(Matcher::command("EVALSHA").when(is_acquire)).nth(1);
        let rule = match held {
            Held::Request => faults.hold_requests(),
            Held::Reply => faults.hold_replies(),
        };
        guard.unlock().await.unwrap();
        rule.fired().await;
        waiting.abort();
        assert!(waiting.await.unwrap_err().is_cancelled());
        // The grant is released although the keeper's connection is stuck.
        had_quickly(&other, &held).await;
        rule.release();
        had_quickly(&mutex, &held).await;
        bed.nothing_left().await;
        assert_eq!(keeper.close().await.unconfirmed, Vec::<String>::new());
    }
}

/// Callers of two keepers contend for a few names and are cancelled at random points.
#[test(multi_thread, wire = LAYOUTS)]
async fn many_calls_dropped_at_random_leave_nothing(layout: Layout) {
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let bed = Bed::new(layout);
    let keepers = [bed.far_keeper(ms(1000)).await, bed.direct().await];
    let mut tasks = tokio::task::JoinSet::new();
    for task in 0_u64..8 {
        let mut random = fastrand::Rng::with_seed(seed ^ task);
        let keeper = &keepers[usize::from(task % 2 == 0)];
        let lease = Lease::renewed(Duration::from_secs(30));
        let mutexes: Vec<Mutex> = (0..3)
            .map(|number| bed.mutex(keeper, &format!("storm:{number}")).lease(lease))
            .collect();
        tasks.spawn(async move {
            let mut granted = 0;
            for _ in 0..60 {
                let mutex = random.choice(&mutexes).unwrap();
                let times = random.u32(1..12);
                if let Some(guard) = dropped_after(times, mutex.lock()).await {
                    granted += 1;
                    drop(dropped_after(random.u32(1..4), guard.unwrap().unlock()).await);
                }
            }
            granted
        });
    }
    let mut granted = 0;
    while let Some(task) = soon("the storm", tasks.join_next()).await {
        granted += task.unwrap();
    }
    assert!(granted > 20, "{granted} grants prove little");
    bed.nothing_left().await;
    for keeper in &keepers {
        for number in 0..3 {
            had_quickly(&bed.mutex(keeper, &format!("storm:{number}")), &number).await;
        }
    }
    wait_until("an empty server", SOON, async || bed.lock_keys().await.is_empty()).await;
}

/// Outside tokio, a request is sent by the keeper's thread, which may still wait for a connection when the call ends.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_call_dropped_outside_tokio_is_not_sent_later(layout: Layout) {
    let bed = Bed::new(layout);
    let handshake = bed.proxy().on(Matcher::command("HELLO")).hold_requests();
    let keeper = Keeper::connect_lazy(&format!("{}?connect-limit=30s", bed.url())).unwrap();
    // Enough names for a batch.
    let mutexes: Vec<_> = (0..20).map(|n| bed.mutex(&keeper, &format!("dropped:{n}"))).collect();
    let cancelling = move || mutexes.iter().all(|mutex| mutex.lock().now_or_never().is_none());
    assert!(std::thread::spawn(cancelling).join().unwrap());
    handshake.release();
    handshake.remove();
    let later = bed.mutex(&keeper, "later");
    let later = std::thread::spawn(move || drop(later.blocking_lock().unwrap()));
    wait_until("a later call", SOON, async || later.is_finished()).await;
    later.join().unwrap();
    bed.nothing_left().await;
}
