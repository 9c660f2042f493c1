//! The queue of the fair mutex, step by step, on both engines.

use std::sync::Arc;
use std::time::{Duration, Instant};

use lockkeeper_testkit::RedisServer;
use tokio::runtime::Handle;

use crate::base::clock::SystemClock;
use crate::base::lease::whole_milliseconds;
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::engine::embedded::EmbeddedEngine;
use crate::engine::redis::{RedisConfig, RedisEngine};
use crate::engine::{
    Acquire, Acquired, Engine, FAIR_MUTEX, Inspect, Inspection, Lane, Release, Released, Subscription, Target, Topic,
    TypedStep, Waiting,
};

const LEASE: u64 = 30_000;
const GRACE: u64 = 5_000;

/// The rounding error of a time, in milliseconds.
const ROUNDING: u64 = 2;

struct FairQueueStage {
    engine: Arc<dyn Engine>,
    target: Arc<Target>,
    begun: Instant,
}

impl FairQueueStage {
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
        u64::try_from(self.begun.elapsed().as_millis()).unwrap() + ROUNDING
    }

    async fn perform<S: TypedStep>(&self, step: S) -> S::Reply {
        let limit = Duration::from_secs(2);
        self.engine.ask(Lane::Foreground, step, limit).await.unwrap().reply
    }

    async fn acquire(&self, caller: u64, waiting: bool) -> Acquired {
        let step = Acquire {
            waiting: waiting.then_some(Waiting {
                waited: 0,
                grace: GRACE,
                pause: 0,
            }),
            ..Acquire::new(&self.target, &owner(caller), LEASE)
        };
        self.perform(step).await
    }

    async fn is_granted(&self, caller: u64) -> bool {
        matches!(self.acquire(caller, true).await, Acquired::Granted { .. })
    }

    async fn release(&self, caller: u64) -> Released {
        let step = Release::new(&self.target, &owner(caller));
        self.perform(step).await
    }

    async fn inspect(&self) -> Inspection {
        let step = Inspect(self.target.name.clone());
        self.perform(step).await
    }

    /// Asserts the waiters, and the approximate milliseconds until their timeouts.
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
            member: 0,
            waiter: Some(owner(caller)),
        };
        let subscription = self.engine.subscribe(&self.target, &topic);
        let live = subscription.channel().becomes_live();
        tokio::time::timeout(Duration::from_secs(10), live).await.unwrap();
        subscription
    }
}

fn owner(caller: u64) -> Owner {
    Owner::from_text(&format!(
        "3f1b2c4d-0000-4000-8000-00000000beef:{}",
        5_000_000_000_000_000_000 + caller
    ))
}

async fn heard(subscription: &Subscription, seen: u64) {
    let changed = subscription.channel().changed(seen);
    tokio::time::timeout(Duration::from_secs(10), changed).await.unwrap();
    assert_eq!(subscription.channel().last_message(), Some(0));
}

async fn redis(server: &RedisServer) -> Arc<dyn Engine> {
    let config = RedisConfig::from_url(&server.url()).unwrap();
    RedisEngine::connect(config, Arc::new(SystemClock), Handle::current())
        .await
        .unwrap()
}

/// The test vectors of Redisson's fair lock that apply to our waiters.
async fn the_queue_has_redissons_layout(engine: Arc<dyn Engine>) {
    let queue = FairQueueStage::on(engine);
    assert!(queue.is_granted(1).await);
    queue.assert_queue(&[]).await;
    for caller in [2, 3, 4] {
        match queue.acquire(caller, true).await {
            Acquired::Busy(busy) => assert!(busy.time_left.unwrap().abs_diff(LEASE) <= queue.tolerance()),
            granted => panic!("{granted:?}"),
        }
    }
    queue.assert_queue(&[(2, 35_000), (3, 40_000), (4, 45_000)]).await;
    assert!(!queue.is_granted(3).await, "a retry keeps the position");
    queue.assert_queue(&[(2, 35_000), (3, 40_000), (4, 45_000)]).await;
    assert_eq!(queue.release(3).await, Released::NotThere, "it gives up");
    queue.assert_queue(&[(2, 35_000), (4, 40_000)]).await;

    let next = queue.listen(2).await;
    let seen = next.channel().count();
    assert_eq!(queue.release(1).await, Released::Freed { receivers: 1 });
    heard(&next, seen).await;
    queue.assert_queue(&[(2, 35_000), (4, 40_000)]).await;
    assert!(
        matches!(queue.acquire(5, false).await, Acquired::Busy(_)),
        "a single attempt does not overtake"
    );
    queue.assert_queue(&[(2, 35_000), (4, 40_000)]).await;
    assert!(queue.is_granted(2).await);
    queue.assert_queue(&[(4, 35_000)]).await;
    let last = queue.listen(4).await;
    let seen = last.channel().count();
    assert_eq!(queue.release(2).await, Released::Freed { receivers: 1 });
    heard(&last, seen).await;
    // Releasing a free lock wakes the head again, as in Redisson.
    let seen = last.channel().count();
    assert_eq!(queue.release(2).await, Released::NotThere);
    heard(&last, seen).await;
}

/// Rule 9 of the layout: a head that leaves while the lock is free wakes the next waiter in the same step.
async fn a_head_that_gives_up_a_free_lock_wakes_the_next(engine: Arc<dyn Engine>) {
    let queue = FairQueueStage::on(engine);
    assert!(queue.is_granted(1).await);
    assert!(!queue.is_granted(2).await);
    assert!(!queue.is_granted(3).await);
    let (head, next) = (queue.listen(2).await, queue.listen(3).await);
    assert_eq!(queue.release(1).await, Released::Freed { receivers: 1 });
    let seen = next.channel().count();
    assert_eq!(queue.release(2).await, Released::NotThere);
    heard(&next, seen).await;
    assert!(queue.is_granted(3).await);
    drop(head);
}

/// A waiter that finds the lock free wakes the head once, and limits its timeout to one grace.
async fn a_head_that_does_not_come_is_hurried_once(engine: Arc<dyn Engine>) {
    let queue = FairQueueStage::on(engine);
    assert!(queue.is_granted(1).await);
    assert!(!queue.is_granted(2).await);
    let head = queue.listen(2).await;
    assert_eq!(queue.release(1).await, Released::Freed { receivers: 1 });
    let seen = head.channel().count();
    let Acquired::Busy(busy) = queue.acquire(3, true).await else {
        panic!("it is the head's turn");
    };
    assert!(busy.time_left.unwrap() <= GRACE, "{busy:?}");
    heard(&head, seen).await;
    queue.assert_queue(&[(2, GRACE - 1_000), (3, 40_000)]).await;
    let reported = head.channel().count();
    assert!(!queue.is_granted(3).await);
    queue.assert_queue(&[(2, GRACE - 1_000), (3, 40_000)]).await;
    assert_eq!(head.channel().count(), reported);
    assert!(queue.is_granted(2).await);
}

/// A message without a receiver goes to the next waiter.
async fn a_disconnected_head_is_skipped(engine: Arc<dyn Engine>) {
    let queue = FairQueueStage::on(engine);
    assert!(queue.is_granted(1).await);
    assert!(!queue.is_granted(2).await);
    assert!(!queue.is_granted(3).await);
    let next = queue.listen(3).await;
    let seen = next.channel().count();
    assert_eq!(queue.release(1).await, Released::Freed { receivers: 1 });
    heard(&next, seen).await;
}

/// Only the first thousand timeouts are brought forward. A later position adds no more time than in a short queue.
async fn only_the_front_of_a_long_queue_moves_up(engine: Arc<dyn Engine>) {
    let queue = FairQueueStage::on(engine);
    assert!(queue.is_granted(1).await);
    for caller in 2..=1_005 {
        assert!(!queue.is_granted(caller).await);
    }
    assert_eq!(queue.release(2).await, Released::NotThere, "it gives up");
    assert!(!queue.is_granted(1_006).await);
    let ends: Vec<_> = queue
        .inspect()
        .await
        .waiting
        .iter()
        .map(|one| one.time_left.map(whole_milliseconds))
        .collect();
    let ends: Option<Vec<_>> = ends.into_iter().collect();
    let distances: Vec<_> = ends
        .unwrap()
        .windows(2)
        .map(|pair| pair[1].cast_signed() - pair[0].cast_signed())
        .collect();
    assert_eq!(distances.len(), 1_003);
    for (place, distance) in distances.iter().enumerate() {
        let expected = match place {
            999 => 2 * GRACE,
            1_002 => 0,
            _ => GRACE,
        };
        assert!(
            distance.abs_diff(expected.cast_signed()) <= queue.tolerance(),
            "{place}: {distance}"
        );
    }
}

macro_rules! on_both_engines {
    ($($case:ident),* $(,)?) => {
        mod embedded { $(
            #[tokio::test]
            async fn $case() { super::$case(std::sync::Arc::new(super::EmbeddedEngine::new())).await; }
        )* }
        mod redis { $(
            #[tokio::test]
            async fn $case() {
                let server = super::RedisServer::start();
                super::$case(super::redis(&server).await).await;
            }
        )* }
    };
}

on_both_engines!(
    the_queue_has_redissons_layout,
    a_head_that_gives_up_a_free_lock_wakes_the_next,
    a_head_that_does_not_come_is_hurried_once,
    a_disconnected_head_is_skipped,
    only_the_front_of_a_long_queue_moves_up,
);

/// The number of commands per grant does not grow with the queue.
#[tokio::test]
async fn a_turn_takes_few_commands_however_many_wait() {
    let server = RedisServer::start();
    let queue = FairQueueStage::on(redis(&server).await);
    for caller in 1..=200 {
        assert_eq!(queue.is_granted(caller).await, caller == 1);
    }
    let commands = async || -> u64 { server.command_stats().await.values().map(|one| one.calls).sum() };
    let before = commands().await;
    queue.release(1).await;
    assert!(queue.is_granted(2).await);
    let taken = commands().await - before;
    // No waiter is subscribed, so the release tries to wake the first ones in turn.
    assert!(taken < 120, "{taken} commands");
}
