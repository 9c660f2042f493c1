//! Tests local hand-off, in which an unlock passes the hold to the next caller of the same process without a request.
//!
//! The *hand-off budget* limits for how long, and to how many callers, one hold is passed on. Each of those callers
//! needs a fencing token, so the grant reserves a *block* of tokens.

use std::assert_matches;
use std::cell::Cell;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{
    Error, HoldState, Keeper, KeeperBuilder, Layout, Lease, LossReason, Mutex, MutexGuard, Polling, Unlocked,
};
use tokio::time::{sleep, timeout};

use super::trusted;
use crate::fixture::{
    Client, LAYOUTS, ROUND_TRIP, SimulatedRedis, SteeredClock, acquires, ms, releases, secs, soon, timed,
};

type Locking<'a> = Pin<Box<dyn Future<Output = Result<MutexGuard, Error>> + 'a>>;

/// Enqueues a caller by polling its future once.
fn enqueue(mutex: &Mutex) -> Locking<'_> {
    let mut locking: Locking<'_> = Box::pin(mutex.lock());
    let polled = locking.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    assert_matches!(polled, Poll::Pending, "the lock is held");
    locking
}

/// A keeper with a stopped clock, whose hold has reserved a block of tokens for waiting callers.
struct StoppedClockMutex {
    redis: SimulatedRedis,
    keeper: Client,
    clock: SteeredClock,
    mutex: Mutex,
}

impl StoppedClockMutex {
    fn new(layout: Layout, builder: KeeperBuilder, lease: Lease) -> Self {
        let redis = SimulatedRedis::new(layout);
        let clock = SteeredClock::running();
        clock.stop();
        let keeper = redis.client_from(builder.clock(clock.clone()));
        let mutex = keeper.mutex("turns").lease(lease);
        Self {
            redis,
            keeper,
            clock,
            mutex,
        }
    }

    /// Returns a guard with `waiting` callers queued behind it.
    ///
    /// The very first hold is released, because it had no waiters and reserved no block.
    async fn begin(&self, waiting: usize) -> (MutexGuard, Vec<Locking<'_>>) {
        let direct = soon("the first lock", self.mutex.lock()).await.unwrap();
        let mut queue: Vec<Locking<'_>> = (0..=waiting).map(|_| enqueue(&self.mutex)).collect();
        assert_eq!(direct.unlock().await.unwrap(), Unlocked::Freed);
        let first = soon("the first of the queue", queue.remove(0)).await.unwrap();
        (first, queue)
    }

    /// The block of tokens that the server has recorded for the hold.
    fn block(&self) -> TokenBlock {
        let server = self.redis.server();

        // The record has the first token and the size of the block, separated by a space.
        let record = match self.redis.layout {
            Layout::Plain => server.text("lockkeeper_token:{turns}"),
            _ => server
                .fields("turns")
                .remove(&(server.holder("turns").unwrap() + ":token")),
        };

        let numbers: Vec<u64> = record.unwrap().split(' ').map(|text| text.parse().unwrap()).collect();
        TokenBlock {
            first: numbers[0],
            size: numbers[1],
        }
    }
}

struct TokenBlock {
    first: u64,
    size: u64,
}

fn long_lease() -> Lease {
    Lease::renewed(secs(60))
}

#[test(paused, model = LAYOUTS)]
async fn the_budget_ends_by_time(layout: Layout) {
    let builder = Keeper::builder().handoff_budget(ms(20));
    let fixture = StoppedClockMutex::new(layout, builder, long_lease());
    let (first, mut queue) = fixture.begin(2).await;
    let owner = first.owner().to_owned();
    let token = first.token().get();

    fixture.clock.put_forward(ms(5));
    assert_eq!(first.unlock().await.unwrap(), Unlocked::HandedOff);
    let second = soon("the second", queue.remove(0)).await.unwrap();
    assert_eq!(second.owner(), owner, "the same hold");
    assert_eq!(second.token().get(), token + 1);

    fixture.clock.put_forward(ms(16));
    assert_eq!(second.unlock().await.unwrap(), Unlocked::Freed, "the time is over");
    let third = soon("the third", queue.remove(0)).await.unwrap();
    assert_ne!(third.owner(), owner);
    assert!(third.token().get() > token + 1);
}

#[test(paused, model = LAYOUTS)]
async fn the_budget_ends_by_count(layout: Layout) {
    const GUARDS_PER_HOLD: usize = 4_000;

    let builder = Keeper::builder().handoff_budget(secs(1));
    let fixture = StoppedClockMutex::new(layout, builder, long_lease());
    let (mut guard, queue) = fixture.begin(2 * GUARDS_PER_HOLD).await;
    let before = fixture.keeper.round_trips();
    let mut owners = vec![(guard.owner().to_owned(), guard.token())];
    let mut unlocked = Vec::new();

    for next in queue {
        unlocked.push(guard.unlock().await.unwrap());
        guard = soon("the next", next).await.unwrap();
        owners.push((guard.owner().to_owned(), guard.token()));
    }

    // The last guard begins the third hold.
    let mut ends_of_a_hold = vec![Unlocked::HandedOff; GUARDS_PER_HOLD - 1];
    ends_of_a_hold.push(Unlocked::Freed);
    assert_eq!(unlocked, ends_of_a_hold.repeat(2));
    assert!(owners.is_sorted_by_key(|(_, token)| *token));
    let runs: Vec<usize> = owners.chunk_by(|one, next| one.0 == next.0).map(<[_]>::len).collect();
    assert_eq!(runs, [GUARDS_PER_HOLD, GUARDS_PER_HOLD, 1]);
    assert_eq!(
        fixture.keeper.round_trips() - before,
        4,
        "a release and an acquire between each two runs"
    );
}

#[test(paused, model = LAYOUTS)]
async fn the_budget_sizes_the_block_of_tokens_and_later_grants_are_above_it(layout: Layout) {
    // A block has one token for each microsecond of the budget's time, which is 1.5 ms by default.
    // It has no more than 4,000, and at least one.
    let budgets = [
        (Keeper::builder(), 1500),
        (Keeper::builder().handoff_budget(ms(1)), 1000),
        (Keeper::builder().handoff_budget(secs(1)), 4000),
        (Keeper::builder().handoff_budget(ms(0)), 1),
    ];
    for (builder, expected) in budgets {
        let fixture = StoppedClockMutex::new(layout, builder, long_lease());

        let direct = fixture.mutex.lock().await.unwrap();
        assert_eq!(fixture.block().size, 1, "nobody waits");
        direct.unlock().await.unwrap();

        let (first, mut queue) = fixture.begin(1).await;
        let block = fixture.block();
        let start = block.first;
        let last = start + block.size - 1;
        assert_eq!(block.size, expected);
        assert_eq!(first.token().get(), start);

        let unlocked = first.unlock().await.unwrap();
        assert_eq!(unlocked == Unlocked::HandedOff, expected > 1);
        let second = soon("the second", queue.remove(0)).await.unwrap();
        if expected > 1 {
            assert_eq!(second.token().get(), start + 1);
        } else {
            assert!(second.token().get() > last, "the next grant is above the block");
        }
        second.unlock().await.unwrap();

        // Unused tokens of a block are discarded with the hold.
        let after = fixture.mutex.lock().await.unwrap();
        assert!(after.token().get() > last);
        drop(after);
    }
}

#[test(paused, model = LAYOUTS)]
async fn each_local_guard_has_its_whole_fixed_lease(layout: Layout) {
    let lease = secs(5);
    let trusted = trusted(lease);
    let builder = Keeper::builder().handoff_budget(ms(50));
    let fixture = StoppedClockMutex::new(layout, builder, Lease::fixed(lease));
    let (first, queue) = fixture.begin(3).await;
    let started = first.remaining();
    assert_eq!(started, trusted + ms(50), "the lease and the time of the turns");
    let mut guard = first;

    for (index, next) in (1..).zip(queue) {
        fixture.clock.put_forward(ms(15));
        assert_eq!(guard.unlock().await.unwrap(), Unlocked::HandedOff);
        guard = soon("the next", next).await.unwrap();
        let remaining = guard.remaining();
        assert!(remaining >= trusted, "{index}: {remaining:?} of {trusted:?}");
        assert_eq!(remaining, started - ms(15) * index, "a hand-off moves no deadline");
    }

    // The TTL includes the budget, and a millisecond for the clock drift during it.
    assert_eq!(
        fixture.redis.server().ttl("turns"),
        Some(lease + ms(50) + ms(1) - ROUND_TRIP / 2)
    );
}

/// The reply and the first guard each use less than the budget, but together they exceed it.
#[test(paused, model = LAYOUTS)]
async fn a_slow_reply_uses_up_the_budget_of_a_fixed_lease_only(layout: Layout) {
    for (lease, end) in [
        (Lease::fixed(secs(5)), Unlocked::Freed),
        (Lease::renewed(secs(5)), Unlocked::HandedOff),
    ] {
        let redis = SimulatedRedis::new(layout);
        let keeper = redis.client_from(Keeper::builder().handoff_budget(ms(50)));
        keeper.link.on(acquires("turns")).delay_replies(ms(30));
        let mutex = keeper.mutex("turns").lease(lease);
        let holder = mutex.lock().await.unwrap();

        let first = enqueue(&mutex);
        let _second = enqueue(&mutex);
        holder.unlock().await.unwrap();
        let first = soon("the first guard", first).await.unwrap();

        sleep(ms(30)).await;
        assert_eq!(first.unlock().await.unwrap(), end);
    }
}

#[test(paused, model = LAYOUTS)]
async fn a_hold_lost_by_deadline_is_not_handed_off(layout: Layout) {
    let builder = || Keeper::builder().handoff_budget(secs(7200));
    for dropped in [false, true] {
        let fixture = StoppedClockMutex::new(layout, builder(), Lease::renewed(ms(1500)));
        let (first, mut queue) = fixture.begin(1).await;
        let owner = first.owner().to_owned();
        let token = first.token();

        fixture.clock.put_forward(secs(3600));
        if dropped {
            drop(first);
        } else {
            assert_lost!(first.unlock().await, LossReason::DeadlinePassed);
        }

        let second = soon("the second", queue.remove(0)).await.unwrap();
        assert_ne!(second.owner(), owner, "a new hold, asked for anew");
        assert!(second.token() > token);
        assert_eq!(second.state(), HoldState::Held);
        assert_eq!(fixture.redis.server().holder("turns").as_deref(), Some(second.owner()));
    }
}

#[test(paused, model = LAYOUTS)]
async fn a_hold_gone_on_the_server_is_not_handed_off(layout: Layout) {
    let builder = Keeper::builder().handoff_budget(secs(7200));
    let fixture = StoppedClockMutex::new(layout, builder, Lease::renewed(ms(900)));
    let (first, mut queue) = fixture.begin(1).await;
    let owner = first.owner().to_owned();

    fixture.redis.server().remove("turns");
    // Advance to the next renewal.
    fixture.clock.put_forward(ms(301));
    assert_eq!(soon("the loss", first.lost()).await, LossReason::GoneOnServer);
    assert_lost!(first.unlock().await, LossReason::GoneOnServer);

    let second = soon("the second", queue.remove(0)).await.unwrap();
    assert_ne!(second.owner(), owner);
    assert_eq!(fixture.redis.server().holder("turns").as_deref(), Some(second.owner()));
}

#[test(paused, model = LAYOUTS)]
async fn a_doubtful_hold_is_not_handed_off(layout: Layout) {
    let builder = Keeper::builder().handoff_budget(secs(7200));
    let fixture = StoppedClockMutex::new(layout, builder, long_lease());
    let (first, mut queue) = fixture.begin(1).await;
    let owner = first.owner().to_owned();

    // Advance until the renewal is overdue.
    fixture.redis.network.freeze(0);
    fixture.clock.put_forward(secs(35));
    assert_eq!(first.state(), HoldState::Doubtful);

    let unlocking = first.unlock();
    let thawing = async {
        sleep(ms(100)).await;
        fixture.redis.network.thaw(0);
    };
    let (unlocked, ()) = tokio::join!(biased; unlocking, thawing);
    assert_eq!(unlocked.unwrap(), Unlocked::Freed);

    let second = soon("the second", queue.remove(0)).await.unwrap();
    assert_ne!(second.owner(), owner);
}

/// Twelve tasks of one process keep handing the lock to each other. Another process locks it eight times meanwhile, and
/// must get it each time that their hand-off budget ends.
#[test(paused, model = LAYOUTS)]
async fn another_process_gets_in_under_a_hot_queue(layout: Layout) {
    const HOLD: Duration = ms(1);

    for budget in [ms(20), ms(200)] {
        let redis = SimulatedRedis::new(layout);
        let hot = redis.client_from(Keeper::builder().handoff_budget(budget));
        let hot = hot.mutex("hot");
        let other = redis.client().mutex("hot");
        let is_over = Cell::new(false);
        let handoffs = Cell::new(0);

        let keep_locking = async |_| {
            while !is_over.get() {
                let guard = hot.lock().await.unwrap();
                sleep(HOLD).await;
                if matches!(guard.unlock().await, Ok(Unlocked::HandedOff)) {
                    handoffs.set(handoffs.get() + 1);
                }
            }
        };

        let other_process = async {
            let mut waits = Vec::new();
            for _ in 0..8 {
                sleep(ms(10)).await;
                let (guard, waited) = timed(other.lock()).await;
                waits.push(waited);
                guard.unwrap().unlock().await.unwrap();
            }
            is_over.set(true);
            waits
        };

        let (_, waits) = tokio::join!(biased; join_all((0..12).map(keep_locking)), other_process);

        assert!(handoffs.get() > 50, "the queue was not hot: {handoffs:?}");
        // The other process waits for one run of hand-offs at most, and then for a release and an acquire.
        // In the plain layout, the lock may also be left free for a while, because of that process's own polls.
        let yielded = if layout == Layout::Plain {
            (budget / 8).max(ms(5))
        } else {
            ms(0)
        };
        let most = budget + ROUND_TRIP * 2 + yielded;
        assert!(waits.iter().all(|wait| *wait <= most), "{waits:?}");
    }
}

#[test(paused, model = LAYOUTS)]
async fn a_try_after_a_drop_waits_for_the_slow_release(layout: Layout) {
    let redis = SimulatedRedis::new(layout);
    let client = redis.client();
    let mutex = client.mutex("tried");
    client.link.on(releases("tried")).delay_requests(ms(40));
    drop(mutex.try_lock().await.unwrap());

    for _ in 0..10 {
        let (guard, took) = timed(mutex.try_lock()).await;
        drop(guard.unwrap());
        assert_eq!(took, ms(40) + ROUND_TRIP * 2);
    }
}

/// Callers queue behind a first caller whose request is in flight. That caller finds the lock busy, and then waits or
/// gives up.
#[test(paused, model = LAYOUTS)]
async fn a_queue_behind_a_busy_first_attempt_is_not_forgotten(layout: Layout) {
    for first_waits in [true, false] {
        let redis = SimulatedRedis::new(layout);
        let client = redis.client();
        let mutex = client.mutex("queue");
        let guard = redis.client().mutex("queue").lock().await.unwrap();

        let held = client.link.on(acquires("queue")).nth(1).hold_replies();
        let single_attempt = mutex.clone().polling(Polling::every(ms(10)).attempts(1));
        let first = enqueue(if first_waits { &mutex } else { &single_attempt });
        held.fired().await;
        let mut queue: Vec<Locking<'_>> = (0..2).map(|_| enqueue(&mutex)).collect();

        // The queue's background task, the dispatcher, sees that request and waits for its result.
        sleep(ms(50)).await;
        held.release();

        if first_waits {
            queue.insert(0, first);
        } else {
            let ended = soon("the only attempt", first).await;
            assert_matches!(ended, Err(Error::AttemptsExhausted { attempts: 1, .. }));
        }

        assert!(timeout(ms(20), &mut queue[0]).await.is_err());
        assert_ne!(redis.server().channels(), [""; 0], "the dispatcher has subscribed");

        guard.unlock().await.unwrap();
        for turn in queue {
            let (guard, waited) = timed(turn).await;
            assert!(waited <= ROUND_TRIP, "{waited:?} is more than one acquire");
            guard.unwrap().unlock().await.unwrap();
        }
        redis.assert_nothing_left().await;
    }
}

#[test(paused, model = LAYOUTS)]
async fn a_waiter_with_another_lease_gets_a_hold_of_its_own(layout: Layout) {
    let fixture = StoppedClockMutex::new(layout, Keeper::builder(), Lease::renewed(secs(30)));
    let short = fixture.mutex.clone().lease(Lease::fixed(secs(5)));
    let (first, _) = fixture.begin(0).await;

    let waiting = enqueue(&short);
    assert_eq!(first.unlock().await.unwrap(), Unlocked::Freed);
    let next = soon("the next guard", waiting).await.unwrap();
    assert!(next.remaining() < secs(5), "{:?}", next.remaining());
}
