//! The remote hand-off of a mutex, and its yields to outside waiters.
//!
//! A release usually grants the lock to the head of the server's queue. Sometimes it *yields* instead: it leaves the
//! lock free for a moment, so that clients outside the queue get a turn, and tells the head to retry after that time.
//! The expected times, all in milliseconds, follow from these rules of `recipes/turns/yielding.rs`:
//!
//! - The first release under contention does not yield. It writes the *yield record*, and counts as the last yield.
//! - A yield lasts 1/64 of the time since the last one, or 1/8 while an outside waiter is known to poll.
//! - If an outside waiter has only subscribed, it lasts 1/4 of the head's wait, between those two and at least 5 ms.
//! - A yield of less than 5 ms is skipped, and none is longer than 100 ms.
//! - The queue yields once in a *round*: only if its head has arrived after the last yield.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use crate::backend::tests::clocked_engine::{ClockedEngine, Side};
use crate::base::name::Name;
use crate::base::owner::{Owner, OwnerSource};
use crate::engine::{
    Acquire, Acquired, Audience, Busy, EntryRequest, FAIR_MUTEX, IfBusy, MUTEX, Notice, PLAIN_MUTEX, Release, Released,
    Subscription, Target,
};

const LEASE: u64 = 30_000;

/// The grace of a queue entry. A lock that is handed off has this TTL until its new holder reacts.
const HANDOFF_TTL: u64 = 2_000;

/// The shortest hold that can earn a yield: an eighth of it is 5 ms.
const LONG_TURN: u64 = 40;

/// A mutex, and processes that want it.
struct ContendedMutex {
    engine: ClockedEngine,
    target: Arc<Target>,
}

/// A process, subscribed to its process channel and the lock's, unless it is dead.
struct WaitingProcess {
    owner: Owner,
    /// To the process channel first, and to the lock's channel second.
    subscriptions: Vec<Subscription>,
}

fn retry_after(milliseconds: u64) -> Notice {
    Notice::RetryAfter(Duration::from_millis(milliseconds))
}

impl WaitingProcess {
    /// Removes the messages from its process channel, and returns them oldest first.
    fn take_messages(&self) -> Vec<Notice> {
        let channel = self.subscriptions[0].channel();
        std::iter::from_fn(|| channel.next_notice()).collect()
    }

    /// Takes its messages, and returns whether the last one has handed it the lock.
    fn has_the_lock(&self) -> bool {
        matches!(self.take_messages().last(), Some(Notice::Granted(..)))
    }
}

impl ContendedMutex {
    fn new() -> Self {
        Self {
            engine: ClockedEngine::on(Side::Embedded),
            target: Arc::new(Target::new(&MUTEX, Name::new("a").unwrap())),
        }
    }

    fn process(&self) -> WaitingProcess {
        let owner = OwnerSource::new().next();
        let target = &self.target;
        let channels = [target.process_channel(owner.process()), target.channel().to_owned()];
        WaitingProcess {
            owner,
            subscriptions: channels.map(|channel| self.engine.listen(&channel)).into(),
        }
    }

    /// The acquire of a waiter, which joins the queue if the lock is busy. It asks for a block of 7 tokens.
    fn acquire_step(&self, process: &WaitingProcess) -> Acquire {
        Acquire {
            if_busy: IfBusy {
                entry: Some(EntryRequest { grace_ms: HANDOFF_TTL }),
                yields: true,
                ..IfBusy::GIVE_UP
            },
            block: 7,
            ..Acquire::new(&self.target, &process.owner, LEASE)
        }
    }

    fn acquire(&self, acquire: Acquire) -> Acquired {
        self.engine.reply(acquire).unwrap()
    }

    /// Sends the acquire of a waiter, which gets the lock if it is free.
    fn acquire_or_enqueue(&self, process: &WaitingProcess) -> Acquired {
        self.acquire(self.acquire_step(process))
    }

    /// Sends an acquire that finds the lock busy and is enqueued.
    fn enqueue(&self, process: &WaitingProcess) -> Busy {
        match self.acquire_or_enqueue(process) {
            Acquired::Busy(busy) => busy,
            other => panic!("{other:?}"),
        }
    }

    /// Sends one acquire from outside the queue.
    fn try_once(&self) -> Acquired {
        self.poll(0)
    }

    /// Sends one acquire from outside the queue, whose caller then counts as polling.
    fn poll(&self, polls_for: u64) -> Acquired {
        self.acquire(Acquire {
            if_busy: IfBusy {
                polls_for_ms: Some(polls_for),
                ..IfBusy::GIVE_UP
            },
            ..Acquire::new(&self.target, &self.engine.owner(), LEASE)
        })
    }

    fn release(&self, process: &WaitingProcess) -> Released {
        self.engine.release(&self.target, &process.owner).unwrap()
    }

    /// Sends the release with which a waiter removes its queue entry.
    fn leave_queue(&self, process: &WaitingProcess) -> Released {
        let step = Release {
            queue_entry: self.acquire_step(process).queue_entry(),
            ..Release::new(&self.target, &process.owner)
        };
        self.engine.reply(step).unwrap().outcome
    }

    /// The TTL of the lock, which must be held.
    fn time_left(&self) -> Option<u64> {
        self.engine.busy(&self.target)
    }
}

#[test]
fn a_release_hands_off_to_the_head_and_schedules_the_next_waiter() {
    let mutex = ContendedMutex::new();
    let [holder, first, second] = [(); 3].map(|()| mutex.process());
    let Acquired::Granted { first_token: token, .. } = mutex.acquire_or_enqueue(&holder) else {
        panic!("it is free")
    };

    mutex.enqueue(&first);
    mutex.engine.pass(1);
    mutex.enqueue(&second);
    // A waiter that asks again keeps its entry.
    mutex.enqueue(&first);
    assert_eq!(mutex.release(&holder), Released::Freed { receivers: 0 });

    let messages = first.take_messages();
    let [Notice::Granted(owner, reported)] = &*messages else {
        panic!("{messages:?}")
    };
    assert_eq!(owner, &first.owner);
    assert!(reported.first_token > token, "{reported:?}");
    assert_eq!(reported.block, 7, "{reported:?}");
    assert_eq!(reported.life, Duration::from_millis(HANDOFF_TTL));
    assert_eq!(second.take_messages(), [retry_after(HANDOFF_TTL)]);

    // This TTL applies until the new holder reacts. It then has the whole lease and the same tokens.
    assert_eq!(mutex.time_left(), Some(HANDOFF_TTL));
    assert_eq!(
        mutex.acquire_or_enqueue(&first),
        Acquired::Granted {
            first_token: reported.first_token,
            block: reported.block
        }
    );
    assert_eq!(mutex.time_left(), Some(LEASE));
}

#[test]
fn an_unresponsive_waiter_costs_only_the_handoff_ttl() {
    let mutex = ContendedMutex::new();
    let [holder, first, second] = [(); 3].map(|()| mutex.process());
    mutex.acquire_or_enqueue(&holder);
    mutex.enqueue(&first);
    mutex.engine.pass(1);
    mutex.enqueue(&second);

    mutex.release(&holder);
    mutex.engine.pass(HANDOFF_TTL);
    assert_matches!(mutex.acquire_or_enqueue(&second), Acquired::Granted { .. });
}

#[test]
fn a_disconnected_or_departed_process_is_skipped() {
    let mutex = ContendedMutex::new();
    let [holder, mut dead, mut gone, alive] = [(); 4].map(|()| mutex.process());
    mutex.acquire_or_enqueue(&holder);
    for process in [&dead, &gone, &alive] {
        mutex.enqueue(process);
        mutex.engine.pass(1);
    }

    dead.subscriptions.clear();
    assert_eq!(mutex.leave_queue(&gone), Released::NotThere);
    gone.subscriptions.clear();

    mutex.release(&holder);
    assert!(alive.has_the_lock());
}

#[test]
fn the_lock_is_free_where_nobody_listens() {
    let mutex = ContendedMutex::new();
    let holder = mutex.process();
    let mut dead = mutex.process();
    mutex.acquire_or_enqueue(&holder);
    mutex.enqueue(&dead);
    dead.subscriptions.clear();

    mutex.release(&holder);

    // `granted` panics unless this new owner gets the lock.
    mutex.engine.granted(&mutex.target, &mutex.engine.owner(), LEASE, 1);
}

/// Lets two processes alternate in holds of `LONG_TURN`. Returns the holds after which the queue yielded, from 0.
fn holds_with_a_yield(mutex: &ContendedMutex, turns: usize) -> Vec<usize> {
    let [mut holder, mut waiting] = [(); 2].map(|()| mutex.process());
    mutex.acquire_or_enqueue(&holder);
    mutex.enqueue(&waiting);

    let mut yielded = Vec::new();
    for turn in 0..turns {
        mutex.engine.pass(LONG_TURN);
        mutex.release(&holder);
        let time_left = mutex.enqueue(&holder).time_left_ms;

        // Without a hand-off, the release has yielded. The head then acquires the lock itself when the yield ends.
        if !waiting.has_the_lock() {
            yielded.push(turn);
            mutex.engine.pass(time_left.expect("the rest of the yield"));
            assert_matches!(mutex.acquire_or_enqueue(&waiting), Acquired::Granted { .. });
        }
        std::mem::swap(&mut holder, &mut waiting);
    }
    yielded
}

/// A round of two processes has two holds, so at most every second release yields.
#[test]
fn outside_subscribers_get_a_turn_however_long_the_holds_are() {
    let mutex = ContendedMutex::new();
    let outside_subscriber = mutex.engine.listen(mutex.target.channel());
    let yielded = holds_with_a_yield(&mutex, 12);
    assert!(
        yielded.len() >= 4 && yielded.len() <= 6,
        "a third to a half of the turns: {yielded:?}"
    );
    assert!(outside_subscriber.channel().messages() >= yielded.len() as u64);
}

/// It takes eight holds of 40 ms until 1/64 of their time is the shortest yield of 5 ms.
#[test]
fn waiters_that_leave_no_trace_get_a_turn() {
    assert_eq!(holds_with_a_yield(&ContendedMutex::new(), 25), [8, 16, 24]);
}

/// A process that is about to join the queue looks like an outside subscriber for a moment.
#[test]
fn a_new_subscriber_does_not_make_up_for_the_yields_before_it() {
    // 300 ms have passed since the first release. A quarter of the head's wait is 0.25, 10 and 50 ms, but the yield
    // lasts at least 5 ms, and at most an eighth of the 300 ms.
    for (waited, expected) in [(1, 5), (40, 10), (200, 38)] {
        let mutex = ContendedMutex::new();
        let [first, second] = [(); 2].map(|()| mutex.process());
        mutex.acquire_or_enqueue(&first);
        mutex.enqueue(&second);
        mutex.release(&first);

        mutex.engine.pass(300 - waited);
        mutex.enqueue(&first);
        mutex.engine.pass(waited);

        let _newcomer = mutex.process();
        mutex.release(&second);
        assert_eq!(first.take_messages(), [retry_after(expected)]);
    }
}

/// A try that finds the lock busy notes in the yield record that an outside waiter exists.
#[test]
fn tries_are_recorded_only_beside_a_queue_and_once_a_second() {
    let mutex = ContendedMutex::new();
    let record_after = |milliseconds| {
        mutex.engine.pass(milliseconds);
        mutex.try_once();
        mutex.engine.text(mutex.target.yield_key())
    };

    mutex.acquire_or_enqueue(&mutex.process());
    assert_eq!(record_after(0), None);

    mutex.enqueue(&mutex.process());
    let first = record_after(0);
    assert!(first.is_some());
    assert_eq!(record_after(1_000), first);
    assert_ne!(record_after(1), first);
}

#[test]
fn the_queue_yields_once_in_a_round() {
    let mutex = ContendedMutex::new();
    let processes = [(); 4].map(|()| mutex.process());
    for process in &processes {
        mutex.acquire_or_enqueue(process);
        mutex.engine.pass(1);
    }

    // These releases do not yield, because each head was already queued at the first of them.
    for pair in processes.windows(2) {
        mutex.engine.pass(1_000);
        mutex.release(&pair[0]);
        assert!(pair[1].has_the_lock());
        mutex.engine.pass(1);
        mutex.enqueue(&pair[0]);
    }

    // Process 0 has arrived again after the first release, which was two holds and three pauses of 1 ms ago.
    let since_first_release: u64 = 2 * 1_000 + 3;
    mutex.release(&processes[3]);
    assert_eq!(
        processes[0].take_messages().last(),
        Some(&retry_after(since_first_release.div_ceil(64)))
    );
}

/// The record has a TTL of ten minutes, and this round takes twelve. That earns the longest yield.
#[test]
fn a_round_that_outlasts_the_yield_record_still_ends_with_a_yield() {
    let mutex = ContendedMutex::new();
    let processes = [(); 30].map(|()| mutex.process());
    for process in &processes {
        mutex.acquire_or_enqueue(process);
        mutex.engine.pass(1);
    }

    for pair in processes.windows(2) {
        // Extends the lease of the hand-off.
        assert_matches!(mutex.acquire_or_enqueue(&pair[0]), Acquired::Granted { .. });
        mutex.engine.pass(25_000);
        mutex.release(&pair[0]);
        mutex.engine.pass(1);
        mutex.enqueue(&pair[0]);
    }

    mutex.release(&processes[29]);
    assert_eq!(processes[0].take_messages().last(), Some(&retry_after(100)));
}

#[test]
fn the_time_for_which_the_lock_was_free_earns_no_yield() {
    let mutex = ContendedMutex::new();
    let [first, second, third] = [(); 3].map(|()| mutex.process());
    mutex.acquire_or_enqueue(&first);
    mutex.enqueue(&second);
    mutex.release(&first);
    mutex.release(&second);

    // The queue was empty at the last release. If the next minute counted, it would earn a yield.
    mutex.engine.pass(60_000);
    mutex.acquire_or_enqueue(&first);
    mutex.enqueue(&third);
    mutex.engine.pass(1);

    mutex.release(&first);
    assert!(third.has_the_lock());
}

#[test]
fn a_fair_waiter_gets_a_turn_and_is_woken() {
    let mutex = ContendedMutex::new();
    let fair = Arc::new(Target::new(&FAIR_MUTEX, mutex.target.name.clone()));
    let waiter = mutex.process();
    let fair_subscription = mutex.engine.listen(&fair.waiter_channel(waiter.owner.as_str()));
    let [holder, queued] = [(); 2].map(|()| mutex.process());
    mutex.acquire_or_enqueue(&holder);

    let acquire_fair = || {
        mutex.acquire(Acquire {
            target: Arc::clone(&fair),
            ..mutex.acquire_step(&waiter)
        })
    };

    assert_matches!(acquire_fair(), Acquired::Busy(_));
    assert_matches!(mutex.release(&holder), Released::Freed { receivers } if receivers > 0);
    assert_eq!(
        fair_subscription.channel().messages(),
        1,
        "the lock is free, and there is no other queue"
    );

    // The fair waiter also gets a turn when the mutex has a queue.
    mutex.acquire_or_enqueue(&holder);
    mutex.enqueue(&queued);
    mutex.release(&holder);
    assert!(queued.has_the_lock());

    // The next release comes late enough to yield, which wakes the fair waiter a second time.
    mutex.engine.pass(LONG_TURN);
    mutex.enqueue(&holder);
    mutex.release(&queued);
    assert_eq!(fair_subscription.channel().messages(), 2);
    assert_matches!(acquire_fair(), Acquired::Granted { .. });
}

#[test]
fn a_lone_holder_yields_for_as_long_as_another_client_polls() {
    for spec in [&MUTEX, &PLAIN_MUTEX] {
        let mutex = ContendedMutex {
            target: Arc::new(Target::new(spec, Name::new("a").unwrap())),
            ..ContendedMutex::new()
        };
        let holder = mutex.process();

        let release_and_retry_after = |milliseconds| {
            mutex.engine.pass(milliseconds);
            mutex.release(&holder);
            mutex.acquire(Acquire {
                if_busy: IfBusy {
                    yields: true,
                    // Its own busy replies during a yield must not prolong the record.
                    polls_for_ms: Some(300),
                    ..IfBusy::GIVE_UP
                },
                ..mutex.acquire_step(&holder)
            })
        };

        mutex.acquire_or_enqueue(&holder);
        mutex.poll(300);

        // The first release writes the record. At the second, an eighth of 39 ms is too short for a yield.
        assert_matches!(release_and_retry_after(1), Acquired::Granted { .. });
        assert_matches!(release_and_retry_after(39), Acquired::Granted { .. });

        // An eighth of 39 + 41 ms is a yield of 10 ms, after which the holder gets the lock again.
        assert_eq!(release_and_retry_after(41), Acquired::Busy(Busy::until(Some(10))));
        assert_matches!(release_and_retry_after(10), Acquired::Granted { .. });

        // The other client's 300 ms of polling have ended, and the record with them.
        assert_matches!(release_and_retry_after(210), Acquired::Granted { .. });
        assert_eq!(mutex.engine.text(mutex.target.yield_key()), None);
    }
}

#[test]
fn a_clock_that_steps_back_starves_nobody() {
    let mutex = ContendedMutex::new();
    let [holder, first, second] = [(); 3].map(|()| mutex.process());
    mutex.acquire_or_enqueue(&holder);

    // A record written while the clock was an hour ahead. It has the ends of the last yield and of the polling.
    let now = mutex
        .engine
        .embedded()
        .server_time(mutex.engine.embedded().run_due_work());
    let ahead = now + 3_600_000_000;
    let record = super::Foreign::Text(format!("{ahead} {ahead}"));
    mutex.engine.put_foreign(mutex.target.yield_key(), record, None);

    mutex.enqueue(&first);
    mutex.release(&holder);
    assert!(first.has_the_lock(), "the record of the future does not count");

    // Yields work as usual afterwards: an outside subscriber gets the signal of one.
    mutex.engine.pass(LONG_TURN);
    mutex.enqueue(&second);
    let outside_subscriber = mutex.engine.listen(mutex.target.channel());
    mutex.release(&first);
    assert_eq!(outside_subscriber.channel().messages(), 1);
}

/// Starts a yield of 5 ms. Returns the process that has just released, and the head of the queue.
fn start_yield(mutex: &ContendedMutex) -> (WaitingProcess, WaitingProcess) {
    let [released, head] = [(); 2].map(|()| mutex.process());

    // The first release under contention hands off, and writes the yield record.
    mutex.acquire_or_enqueue(&head);
    mutex.enqueue(&released);
    mutex.release(&head);
    assert!(released.has_the_lock());

    // The second release yields for 1/64 of this time. It tells only the head, and does not wake the whole queue.
    mutex.engine.pass(5 * 64);
    mutex.enqueue(&head);
    let seen = head.subscriptions[1].channel().seen(Audience::Queue);

    mutex.release(&released);
    assert_eq!(
        head.take_messages(),
        [retry_after(5)],
        "the head retries after the yield"
    );
    assert!(
        head.subscriptions[1].channel().is_unchanged(seen),
        "the queue was woken"
    );

    (released, head)
}

#[test]
fn a_queueing_client_cannot_take_the_turn_of_outside_waiters() {
    let mutex = ContendedMutex::new();
    let (released, _head) = start_yield(&mutex);

    // The first attempt of a caller has no entry yet.
    let again = Acquire {
        if_busy: IfBusy {
            yields: true,
            ..IfBusy::GIVE_UP
        },
        ..mutex.acquire_step(&released)
    };

    let Acquired::Busy(busy) = mutex.acquire(again) else {
        panic!("a process that comes back took the turn of those who wait")
    };
    assert!(busy.time_left_ms.is_some_and(|left| left > 0));

    // The lock is free for a client outside the queue.
    assert_matches!(mutex.try_once(), Acquired::Granted { .. });
}

#[test]
fn leaving_the_queue_of_a_free_lock_wakes_the_next_waiter() {
    let mutex = ContendedMutex::new();
    let (released, head) = start_yield(&mutex);
    let left = mutex.enqueue(&released).time_left_ms.expect("the rest of the turn");
    assert_eq!(released.take_messages(), []);

    assert_eq!(mutex.leave_queue(&head), Released::NotThere);
    assert_eq!(released.take_messages(), [retry_after(left)]);

    // While the lock is held, the waiters are woken by its release.
    assert_matches!(mutex.try_once(), Acquired::Granted { .. });
    mutex.enqueue(&head);
    assert_eq!(mutex.leave_queue(&released), Released::NotThere);
    assert_eq!(head.take_messages(), []);
}
