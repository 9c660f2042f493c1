//! Tests the release of a holder that does not know of its waiters.
//!
//! A holder that did not have to wait releases with plain Redis commands instead of a script. Waiters that have arrived
//! since its acquire must still get the lock.

use std::time::Duration;

use lockkeeper::simulation::Matcher;
use lockkeeper::{Keeper, Layout, Mutex, Unlocked};
use tokio::time::{Instant, sleep};

use crate::fixture::{ROUND_TRIP, SimulatedRedis, locking, ms, releases, secs, soon, spawn};

const NAME: &str = "row";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Waiter {
    Queued,
    Fair,
    Polling,
}

const WAITERS: [Waiter; 3] = [Waiter::Queued, Waiter::Fair, Waiter::Polling];

impl Waiter {
    fn of(self, keeper: &Keeper) -> Mutex {
        match self {
            Self::Queued => keeper.mutex(NAME),
            Self::Fair => keeper.fair_mutex(NAME),
            Self::Polling => keeper.spin_mutex(NAME),
        }
    }
}

/// The waiter is farther from the server, so it would lose every race.
#[test(paused, model = WAITERS)]
async fn a_holder_that_locks_again_at_once_starves_nobody(waiter: Waiter) {
    const HOLD: Duration = ms(200);
    let redis = SimulatedRedis::new(Layout::Redisson);
    let mutex = redis.client().mutex(NAME);
    let client = redis.client();
    let _far = client.link.on(Matcher::requests()).delay_requests(ms(1));

    let _holder = spawn(async move {
        for _ in 0..1_000 {
            let guard = mutex.lock().await.unwrap();
            sleep(HOLD).await;
            guard.unlock().await.unwrap();
        }
    });
    sleep(HOLD / 2).await;

    // A poller must also happen to ask during a *yield*, a short time for which the lock is left free.
    let holds = if waiter == Waiter::Polling { 10 } else { 1 };
    drop(waiter.of(&client).max_wait(HOLD * holds).lock().await.unwrap());
}

/// A request of a release that the network loses.
#[derive(Debug)]
struct Loss {
    /// The number of the request, counted from 1.
    request: u64,
    /// Whether the server runs the request, so that only the reply is lost.
    has_run: bool,
}

impl Loss {
    const ALL: [Self; 4] = [
        Self {
            request: 1,
            has_run: false,
        },
        Self {
            request: 1,
            has_run: true,
        },
        Self {
            request: 2,
            has_run: false,
        },
        Self {
            request: 2,
            has_run: true,
        },
    ];

    /// The release is retried after each loss. The retry reports `Freed` only if it still finds the hold.
    fn expected_result(&self) -> Unlocked {
        if self.request == 1 && !self.has_run {
            Unlocked::Freed
        } else {
            Unlocked::Ended
        }
    }
}

/// A release with plain commands that finds waiters has two requests: the first ends the hold, and the second serves
/// the waiters. Each is lost in turn, before or after it has run.
#[test(paused, model = WAITERS)]
async fn no_lost_request_or_reply_keeps_the_lock_from_a_waiter(waiter: Waiter) {
    for loss in Loss::ALL {
        let redis = SimulatedRedis::new(Layout::Redisson);
        let holder = redis.client();
        let client = redis.client();
        let guard = holder.mutex(NAME).lock().await.unwrap();
        let token = guard.token();
        let waiting = locking(&waiter.of(&client));
        sleep(ms(200)).await;

        let rule = holder.link.on(releases(NAME)).nth(loss.request);
        let lost = if loss.has_run {
            rule.lose_replies()
        } else {
            rule.black_hole()
        };

        let began = Instant::now();
        assert_eq!(guard.unlock().await.unwrap(), loss.expected_result(), "{loss:?}");
        assert_eq!(lost.times_fired(), 1, "{loss:?}");

        let (next, at) = soon("the lock", waiting).await.unwrap().unwrap();
        assert!(next.token() > token, "{loss:?}");
        // The response timeout, and the longest pause of a poller.
        assert!(at - began < secs(3), "{loss:?}: {:?}", at - began);
        next.unlock().await.unwrap();
    }
}

/// A holder that had to wait expects other waiters, so it uses the script at once. This holds for a fenced mutex too,
/// although that has no queue entry which shows its wait.
#[test(paused)]
async fn a_holder_that_has_waited_releases_in_one_request() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let holder = redis.client();
    let client = redis.client();
    redis.server().occupy(NAME, Layout::Redisson, Some(ms(20)));
    let guard = holder.redisson_fenced_mutex(NAME).lock().await.unwrap();
    let _waiting = locking(&client.fair_mutex(NAME));
    sleep(ROUND_TRIP * 4).await;

    guard.unlock().await.unwrap();
    assert_eq!(holder.traffic(NAME).releases, 1);
}

#[test(paused)]
async fn a_cancelled_unlock_is_retried_in_one_request() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let holder = redis.client();
    let guard = holder.mutex(NAME).lock().await.unwrap();

    assert!(tokio::time::timeout(ROUND_TRIP / 2, guard.unlock()).await.is_err());
    sleep(secs(1)).await;
    assert_eq!(holder.traffic(NAME).releases, 2, "the cancelled request and one retry");
}
