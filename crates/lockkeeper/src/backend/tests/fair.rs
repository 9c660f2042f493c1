//! The queue of the fair mutex, step by step, on both engines.
//!
//! Callers are numbers (see [`owner`]), and times are milliseconds. Each waiter has a *timeout*, after which it counts
//! as dead and loses its position. A request sets it to the lock's TTL plus the waiter's *grace*.

use std::assert_matches;
use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkeeper_testkit::{RedisFeature, RedisServer, real_time, wait_until};
use tokio::runtime::Handle;

use super::clocked_engine::Side;
use super::stopped_timers::stop_timers;
use crate::backend::embedded::EmbeddedEngine;
use crate::backend::recipes::calls_of;
use crate::backend::redis::{RedisConfig, RedisEngine};
use crate::base::clock::SystemClock;
use crate::base::lease::whole_milliseconds;
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::engine::{
    Acquire, Acquired, Engine, EntryRequest, FAIR_MUTEX, ForceRelease, IfBusy, Inspect, Inspection, Notice, Release,
    Released, StepOrigin, Subscription, Target, Topic, TypedStep,
};

const LEASE: u64 = 30_000;
const GRACE: u64 = 5_000;
const HANDOFF_TTL: u64 = 50_000;

/// The timeout of a waiter behind a holder that has its whole lease left.
const FULL_TIMEOUT: u64 = LEASE + GRACE;

/// How often a waiter polls.
const POLL_INTERVAL: u64 = 1_000;

/// The grace of a Redisson waiter.
const PEER_GRACE: u64 = 300_000;

/// The rounding error of a time, in milliseconds.
const ROUNDING: u64 = 2;

/// The queue of one fair mutex on an engine.
struct FairQueue {
    engine: Arc<dyn Engine>,
    target: Arc<Target>,
    begun: Instant,
}

impl FairQueue {
    fn on(engine: Arc<dyn Engine>) -> Self {
        let name = Name::new("f").unwrap();
        let target = Arc::new(Target::new(&FAIR_MUTEX, name));
        Self {
            engine,
            target,
            begun: Instant::now(),
        }
    }

    /// The allowed error of a time: as long as the test has run.
    fn tolerance(&self) -> u64 {
        // untimed: a stall widens the tolerance, so it bounds nothing.
        u64::try_from(self.begun.elapsed().as_millis()).unwrap() + ROUNDING
    }

    async fn perform<S: TypedStep>(&self, step: S) -> S::Reply {
        let timeout = Duration::from_secs(2);
        self.engine.ask(StepOrigin::Caller, step, timeout).await.unwrap().reply
    }

    /// A single attempt, which does not join the queue.
    async fn try_once(&self, caller: u64) -> Acquired {
        let step = Acquire {
            if_busy: IfBusy::GIVE_UP,
            ..Acquire::new(&self.target, &owner(caller), LEASE)
        };
        self.perform(step).await
    }

    /// The request of a waiting caller, which joins the queue unless it gets the lock.
    async fn acquire(&self, caller: u64) -> Acquired {
        let step = Acquire {
            if_busy: IfBusy {
                entry: Some(EntryRequest { grace_ms: GRACE }),
                ..IfBusy::GIVE_UP
            },
            ..Acquire::new(&self.target, &owner(caller), LEASE)
        };
        self.perform(step).await
    }

    /// The request of a waiting caller with another grace.
    async fn poll(&self, caller: u64, grace_ms: u64) -> Acquired {
        let mut step = Acquire::new(&self.target, &owner(caller), LEASE);
        step.if_busy.entry = Some(EntryRequest { grace_ms });
        self.perform(step).await
    }

    /// Grants the lock to caller 1, and enqueues subscribed waiters.
    async fn held_with(&self, waiters: impl IntoIterator<Item = u64>) -> Vec<Subscription> {
        self.take_lock(1).await;
        let mut subscriptions = Vec::new();
        for caller in waiters {
            self.enqueue(caller).await;
            subscriptions.push(self.listen(caller).await);
        }
        subscriptions
    }

    /// Polls with the shortest grace until the lock is granted, and lets that grace pass.
    async fn overtake_silent_head(&self, caller: u64) {
        wait_until("a grant", Duration::from_secs(10), async || {
            match self.poll(caller, 1).await {
                Acquired::Busy(busy) => Err(busy),
                _ => Ok(()),
            }
        })
        .await;
        // untimed: at least this time must pass, and more does no harm.
        tokio::time::sleep(Duration::from_millis(ROUNDING)).await;
    }

    /// Acquires, and asserts that the caller gets the lock.
    async fn take_lock(&self, caller: u64) {
        let reply = self.acquire(caller).await;
        assert_matches!(reply, Acquired::Granted { .. }, "{caller}");
    }

    /// Acquires, and asserts that the caller must wait. It joins the queue, or stays in it.
    async fn enqueue(&self, caller: u64) {
        let reply = self.acquire(caller).await;
        assert_matches!(reply, Acquired::Busy(_), "{caller}");
    }

    async fn release(&self, caller: u64) -> Released {
        let step = Release::new(&self.target, &owner(caller));
        self.perform(step).await.outcome
    }

    async fn inspect(&self) -> Inspection {
        let step = Inspect::of(self.target.name.clone());
        *self.perform(step).await
    }

    /// Asserts the queue: each caller in order, with the approximate milliseconds until its timeout.
    async fn assert_queue(&self, expected: &[(u64, u64)]) {
        let found = self.inspect().await.waiting;
        let owners: Vec<_> = found.iter().map(|waiter| waiter.owner.clone()).collect();
        let wanted: Vec<_> = expected
            .iter()
            .map(|(caller, _)| owner(*caller).as_str().to_owned())
            .collect();
        assert_eq!(owners, wanted);

        for (waiter, (caller, left)) in found.iter().zip(expected) {
            let reported = waiter.time_left.map(whole_milliseconds).unwrap();
            assert!(
                reported.abs_diff(*left) <= self.tolerance(),
                "{caller}: {reported} instead of {left}"
            );
        }
    }

    async fn listen(&self, caller: u64) -> Subscription {
        let topic = Topic::Change {
            waiter: Some(owner(caller)),
        };
        let subscription = self.engine.subscribe(&self.target, &topic);
        let live = subscription.channel().becomes_live();
        real_time::timeout(Duration::from_secs(10), live).await.unwrap();
        subscription
    }
}

/// The hundreds of `caller` select its process. Callers from 100 on accept a hand-off, and 90 to 99 are Redisson's.
fn owner(caller: u64) -> Owner {
    let process = format!("3f1b2c4d-0000-4000-8000-{:012}", caller / 100);
    let ours = Owner::from_text(&format!("{process}:{}", 5_000_000_000_000_000_000 + caller));
    match caller {
        0..90 => ours,
        90..100 => Owner::from_text(&format!("{process}:{caller}")),
        _ => ours.accepting_handoff(HANDOFF_TTL),
    }
}

async fn assert_woken(subscription: &Subscription, seen: u64) {
    let changed = subscription.channel().changed(seen);
    real_time::timeout(Duration::from_secs(10), changed).await.unwrap();
    assert_eq!(subscription.channel().last_message(), Some(0));
}

async fn redis(server: &RedisServer) -> Arc<dyn Engine> {
    let config = RedisConfig::from_url(&server.url()).unwrap();
    RedisEngine::connect(config, Arc::new(SystemClock), Handle::current())
        .await
        .unwrap()
}

/// The test vectors of Redisson's fair lock that apply to our waiters.
#[test(model = [Side::Embedded], wire = [Side::Redis])]
async fn the_queue_has_redissons_layout(side: Side) {
    let (engine, _server) = side.start().await;
    let queue = FairQueue::on(engine);

    queue.take_lock(1).await;
    queue.assert_queue(&[]).await;

    for caller in [2, 3, 4] {
        match queue.acquire(caller).await {
            Acquired::Busy(busy) => assert!(busy.time_left_ms.unwrap().abs_diff(LEASE) <= queue.tolerance()),
            granted => panic!("{granted:?}"),
        }
    }
    queue
        .assert_queue(&[(2, FULL_TIMEOUT), (3, FULL_TIMEOUT), (4, FULL_TIMEOUT)])
        .await;

    // A retry keeps the position.
    queue.enqueue(3).await;
    queue
        .assert_queue(&[(2, FULL_TIMEOUT), (3, FULL_TIMEOUT), (4, FULL_TIMEOUT)])
        .await;

    // A waiter gives up with a release.
    assert_eq!(queue.release(3).await, Released::NotThere);
    queue.assert_queue(&[(2, FULL_TIMEOUT), (4, FULL_TIMEOUT)]).await;

    // A release wakes the head, which stays queued until it acquires.
    let next = queue.listen(2).await;
    let seen = next.channel().count();
    assert_eq!(queue.release(1).await, Released::Freed { receivers: 1 });
    assert_woken(&next, seen).await;
    queue.assert_queue(&[(2, FULL_TIMEOUT), (4, FULL_TIMEOUT)]).await;

    assert_matches!(
        queue.try_once(5).await,
        Acquired::Busy(_),
        "a single attempt does not overtake"
    );
    // It has found the lock free, so the head has one grace period, less the interval of a poll.
    queue.assert_queue(&[(2, GRACE - 1_000), (4, FULL_TIMEOUT)]).await;

    queue.take_lock(2).await;
    queue.assert_queue(&[(4, FULL_TIMEOUT)]).await;

    let last = queue.listen(4).await;
    let seen = last.channel().count();
    assert_eq!(queue.release(2).await, Released::Freed { receivers: 1 });
    assert_woken(&last, seen).await;

    // Releasing a free lock wakes the head again, as in Redisson.
    let seen = last.channel().count();
    assert_eq!(queue.release(2).await, Released::NotThere);
    assert_woken(&last, seen).await;
}

/// A head that leaves while the lock is free wakes the next waiter in the same step.
#[test(model = [Side::Embedded], wire = [Side::Redis])]
async fn a_head_that_gives_up_a_free_lock_wakes_the_next(side: Side) {
    let (engine, _server) = side.start().await;
    let queue = FairQueue::on(engine);
    queue.take_lock(1).await;
    queue.enqueue(2).await;
    queue.enqueue(3).await;

    let head = queue.listen(2).await;
    let next = queue.listen(3).await;
    assert_eq!(queue.release(1).await, Released::Freed { receivers: 1 });

    let seen = next.channel().count();
    assert_eq!(queue.release(2).await, Released::NotThere);
    assert_woken(&next, seen).await;
    queue.take_lock(3).await;
    drop(head);
}

/// A waiter that finds the lock free wakes the head, and cuts its timeout to one grace less a poll interval.
#[test(model = [Side::Embedded], wire = [Side::Redis])]
async fn a_head_that_does_not_come_is_hurried_once(side: Side) {
    let (engine, _server) = side.start().await;
    let queue = FairQueue::on(engine);
    queue.take_lock(1).await;
    queue.enqueue(2).await;

    let head = queue.listen(2).await;
    assert_eq!(queue.release(1).await, Released::Freed { receivers: 1 });
    let seen = head.channel().count();

    let Acquired::Busy(busy) = queue.acquire(3).await else {
        panic!("it is the head's turn");
    };
    assert!(busy.time_left_ms.unwrap() <= GRACE, "{busy:?}");
    assert_woken(&head, seen).await;
    queue
        .assert_queue(&[(2, GRACE - POLL_INTERVAL), (3, FULL_TIMEOUT)])
        .await;

    // A further request does not start that time anew.
    queue.enqueue(3).await;
    queue
        .assert_queue(&[(2, GRACE - POLL_INTERVAL), (3, FULL_TIMEOUT)])
        .await;
    queue.take_lock(2).await;
}

/// A message without a receiver goes to the next waiter.
#[test(model = [Side::Embedded], wire = [Side::Redis])]
async fn a_disconnected_head_is_skipped(side: Side) {
    let (engine, _server) = side.start().await;
    let queue = FairQueue::on(engine);
    queue.take_lock(1).await;
    queue.enqueue(2).await;
    queue.enqueue(3).await;

    let next = queue.listen(3).await;
    let seen = next.channel().count();
    assert_eq!(queue.release(1).await, Released::Freed { receivers: 1 });
    assert_woken(&next, seen).await;
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
async fn a_release_hands_off_to_the_head_alone(side: Side) {
    let (engine, _server) = side.start().await;
    let queue = FairQueue::on(engine);
    let waiters = queue.held_with([100, 200, 300]).await;

    assert_eq!(queue.release(1).await, Released::Freed { receivers: 0 });
    let arrived = async || waiters[0].channel().next_notice().ok_or("no message");
    let Notice::Granted(to, grant) = wait_until("a hand-off", Duration::from_secs(10), arrived).await else {
        panic!("not a grant");
    };
    assert_eq!(to, owner(100));
    assert_eq!(whole_milliseconds(grant.life), HANDOFF_TTL);
    queue
        .assert_queue(&[(200, HANDOFF_TTL + GRACE), (300, FULL_TIMEOUT)])
        .await;
    assert_eq!(waiters[1].channel().messages(), 0);

    // If the message is lost, a request gets the same grant.
    assert_eq!(queue.acquire(100).await, Acquired::granted(grant.first_token, 1));
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
async fn a_disconnected_head_gets_no_handoff(side: Side) {
    let (engine, _server) = side.start().await;
    let queue = FairQueue::on(engine);
    queue.take_lock(1).await;
    queue.enqueue(100).await;
    queue.release(1).await;
    queue.assert_queue(&[(100, FULL_TIMEOUT)]).await;
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
async fn an_outside_subscriber_prevents_the_handoff(side: Side) {
    let (engine, _server) = side.start().await;
    let queue = FairQueue::on(engine);
    let outside = queue.engine.subscribe(&queue.target, &Topic::CHANGE);
    outside.channel().becomes_live().await;
    let _waiters = queue.held_with([100]).await;
    assert_eq!(queue.release(1).await, Released::Freed { receivers: 2 });
    assert!(!queue.inspect().await.is_held());
}

/// The process of callers 100 to 199 stays subscribed, but never reacts.
#[test(model = [Side::Embedded], wire = [Side::Redis])]
async fn a_silent_process_loses_all_entries_after_one_grace(side: Side) {
    let (engine, _server) = side.start().await;
    let queue = FairQueue::on(engine);
    let waiters = queue.held_with([100, 200, 101, 201, 102, 103, 202]).await;

    // Caller 100 gets a hand-off that it never picks up. A forced release stands in for its expiry.
    queue.release(1).await;
    assert!(queue.perform(ForceRelease(Arc::clone(&queue.target))).await);
    queue.take_lock(200).await;

    // The same process gets no second hand-off, although its caller 101 is now the head.
    queue.release(200).await;
    assert!(!queue.inspect().await.is_held(), "a second hand-off");

    // Once the process has missed its grace, the next release drops its callers 102 and 103 too, and wakes them.
    queue.overtake_silent_head(201).await;
    let of_103 = &waiters[5];
    let seen = of_103.channel().count();
    queue.release(201).await;
    queue.assert_queue(&[(202, FULL_TIMEOUT)]).await;
    assert_woken(of_103, seen).await;

    // The process resumes, and is served again.
    queue.poll(103, GRACE).await;
    queue.take_lock(202).await;
    queue.release(202).await;
    assert_eq!(queue.inspect().await.holders[0].owner, owner(103).as_str());
}

/// Callers 2 and 3 share a process. Caller 2 misses its grace, but a request of caller 3 shows that the process lives.
#[test(model = [Side::Embedded], wire = [Side::Redis])]
async fn a_process_that_polls_keeps_its_other_entries(side: Side) {
    let (engine, _server) = side.start().await;
    let queue = FairQueue::on(engine);
    let _waiters = queue.held_with([2, 100, 3]).await;

    queue.release(1).await;
    queue.overtake_silent_head(100).await;

    queue.enqueue(3).await;
    queue.enqueue(101).await;
    queue.release(100).await;
    queue.assert_queue(&[(3, FULL_TIMEOUT), (101, FULL_TIMEOUT)]).await;
}

/// Each grant to a Redisson waiter subtracts five minutes from all timeouts, and may come before the next poll.
#[test(model = [Side::Embedded], wire = [Side::Redis])]
async fn a_waiter_behind_peers_is_extended_before_their_grants(side: Side) {
    let (engine, _server) = side.start().await;
    let queue = FairQueue::on(engine);
    let _waiters = queue.held_with([100, 101, 90, 91, 102]).await;

    // Caller 100 gets the lock, and then hands it off to 101.
    queue.release(1).await;
    queue.release(100).await;

    // A new Redisson waiter's timeout is one grace after that of the waiter ahead.
    let extended = HANDOFF_TTL + GRACE + 2 * PEER_GRACE;
    queue
        .assert_queue(&[(90, FULL_TIMEOUT), (91, FULL_TIMEOUT + GRACE), (102, extended)])
        .await;
}

impl Side {
    async fn start(self) -> (Arc<dyn Engine>, Option<RedisServer>) {
        match self {
            Self::Embedded => (Arc::new(EmbeddedEngine::new()), None),
            Self::Redis => {
                let server = RedisServer::start();
                (redis(&server).await, Some(server))
            }
        }
    }
}

/// What the server has run so far.
#[derive(Debug)]
struct Calls {
    /// Script calls.
    requests: u64,
    /// Commands of the kinds that the fair mutex's scripts use.
    commands: u64,
}

/// The number of commands for a grant and for a poll does not grow with the queue.
#[test(wire, paused)]
async fn a_turn_takes_few_commands_however_many_wait() {
    RedisFeature::PermissionQueries.require();
    let _stopped = stop_timers();
    let server = RedisServer::start();
    let queue = FairQueue::on(redis(&server).await);
    let _waiters = queue.held_with(100..199).await;
    queue.release(1).await;

    let scripts = calls_of(&FAIR_MUTEX).scripts();
    let in_scripts: Vec<_> = scripts.iter().flat_map(|script| script.commands()).collect();
    let counts = async || {
        let mut stats = server.command_stats().await;
        let requests = stats["evalsha"].calls;
        stats.retain(|name, _| in_scripts.contains(name));
        let commands = stats.values().map(|command| command.calls).sum();
        Calls { requests, commands }
    };

    // A release with a hand-off, and a new waiter. Both bounds are far below one command for each of the 99 waiters.
    let before = counts().await;
    queue.release(100).await;
    queue.enqueue(199).await;
    let between = counts().await;
    assert_eq!(between.requests - before.requests, 2);
    assert!(between.commands - before.commands <= 40, "{before:?} {between:?}");

    queue.poll(199, GRACE).await;
    let after = counts().await;
    assert_eq!(after.requests - between.requests, 1);
    assert!(after.commands - between.commands <= 23, "{between:?} {after:?}");
}
