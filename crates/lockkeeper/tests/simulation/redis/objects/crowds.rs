//! Tests crowds of processes that contend for one object on Redis.
//!
//! Each waiting process has a *ticket*, its place in the object's queue. It is woken by the signals of releases, and
//! needs its timers only if signals are lost. So a gap of [`SIGNAL_TIMEOUT`] between two grants shows a missed turn.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkeeper::simulation::{CallKind, Fault, Matcher};
use lockkeeper::{Error, Layout, Polling, Refusal};
use lockkeeper_testkit::is_thorough;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::fixture::{Client, SimulatedRedis, acquires, duration_of, ms, secs, soon, spawn};

const WORK: Duration = ms(5);

/// The shortest timer of a waiter that sleeps through signals.
const SIGNAL_TIMEOUT: Duration = ms(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Subject {
    Writers,
    ReadersAndWriters,
    Semaphore,
    CountingSemaphore,
    FencedMutex,
    PlainMutex,
    Quorum,
    Election,
}

impl Subject {
    const ALL: [Self; 8] = [
        Self::Writers,
        Self::ReadersAndWriters,
        Self::Semaphore,
        Self::CountingSemaphore,
        Self::FencedMutex,
        Self::PlainMutex,
        Self::Quorum,
        Self::Election,
    ];

    /// Holds the object once, for as long as `work` runs. Among readers and writers, the even indices read.
    async fn hold(self, client: &Client, index: u32, work: impl Future<Output = ()>) -> Result<(), Error> {
        let _guard: Box<dyn Send> = match self {
            Self::ReadersAndWriters if index.is_multiple_of(2) => Box::new(client.rwlock("a").read().await?),
            Self::Writers | Self::ReadersAndWriters => Box::new(client.rwlock("a").write().await?),
            Self::Semaphore => Box::new(client.semaphore("a").permits(2).acquire().await?),
            Self::FencedMutex => Box::new(client.redisson_fenced_mutex("a").lock().await?),
            Self::PlainMutex | Self::Quorum => Box::new(client.mutex("a").lock().await?),
            Self::Election => Box::new(client.election("a").campaign().await?),
            Self::CountingSemaphore => {
                let semaphore = client.counting_semaphore("a");
                semaphore.acquire().await?;
                work.await;
                return semaphore.release(1).await;
            }
        };
        work.await;
        Ok(())
    }
}

/// Processes that keep holding one object.
struct Crowd {
    redis: SimulatedRedis,
    size: u32,
    /// The time and the process of each grant.
    grants: Arc<Mutex<Vec<(Instant, u32)>>>,
    _tasks: JoinSet<()>,
}

struct Figures {
    /// The longest time without a grant.
    gap: Duration,
    /// The longest time without a grant to one particular process.
    wait: Duration,
    requests_per_hold: usize,
}

impl Crowd {
    async fn start(subject: Subject, size: u32) -> Self {
        let redis = match subject {
            Subject::Quorum => SimulatedRedis::quorum(3, Layout::Redisson),
            _ => SimulatedRedis::new(Layout::Plain),
        };
        if subject == Subject::CountingSemaphore {
            redis.client().counting_semaphore("a").try_set_permits(2).await.unwrap();
        }

        let grants = Arc::new(Mutex::new(Vec::new()));
        let mut tasks = JoinSet::new();
        for index in 0..size {
            let client = redis.client();
            let grants = Arc::clone(&grants);
            tasks.spawn(async move {
                for _ in 0..10_000 {
                    let work = async {
                        grants.lock().unwrap().push((Instant::now(), index));
                        sleep(WORK).await;
                    };
                    subject.hold(&client, index, work).await.unwrap();
                }
            });
        }

        Self {
            redis,
            size,
            grants,
            _tasks: tasks,
        }
    }

    async fn measure(&self, length: Duration) -> Figures {
        self.grants.lock().unwrap().clear();
        self.redis.network.clear_log();
        let began = Instant::now();
        sleep(length).await;

        let grants = self.grants.lock().unwrap();
        let waits = (0..self.size).map(|index| longest_gap(began, grants.iter().filter(|grant| grant.1 == index)));
        let scripts = [
            CallKind::Acquire,
            CallKind::Release,
            CallKind::Operate,
            CallKind::RaiseToken,
            CallKind::ReturnTicket,
        ];

        Figures {
            gap: longest_gap(began, grants.iter()),
            wait: waits.max().unwrap(),
            requests_per_hold: self.redis.network.count(&Matcher::kinds(scripts).on_node(0)) / grants.len(),
        }
    }
}

fn longest_gap<'a>(began: Instant, grants: impl Iterator<Item = &'a (Instant, u32)>) -> Duration {
    let mut times = vec![began];
    times.extend(grants.map(|grant| grant.0));
    times.push(Instant::now());
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap()
}

fn crowds_of(size: u32) -> [(Subject, u32); Subject::ALL.len()] {
    Subject::ALL.map(|subject| (subject, size))
}

#[test(paused, model = [crowds_of(8), crowds_of(32)].concat(), long = crowds_of(100))]
async fn a_crowd_takes_turns_without_timers_and_with_few_requests((subject, size): (Subject, u32)) {
    let crowd = Crowd::start(subject, size).await;

    // A round is enough time for one hold of each process, with its requests.
    let round = WORK * 3 * size;
    sleep(round).await;

    let Figures {
        gap,
        wait,
        requests_per_hold,
    } = crowd.measure(round * 2).await;

    note!("{size} processes: {gap:?} {wait:?} {requests_per_hold}");
    assert!(gap < SIGNAL_TIMEOUT);
    assert!(wait < round);

    // A waiter sleeps through half of the signals before its turn, so its requests grow only slowly with the crowd.
    let most_requests = if size <= 32 { 11 } else { 13 };
    // An election signals the start of a term too.
    let signals_per_hold = if subject == Subject::Election { 2 } else { 1 };
    assert!(requests_per_hold <= most_requests * signals_per_hold);
}

#[test(paused, model = [Subject::Writers], long = Subject::ALL.into_iter().filter(|other| *other != Subject::Writers))]
async fn everybody_is_served_although_a_third_of_the_signals_is_lost(subject: Subject) {
    let crowd = Crowd::start(subject, 16).await;
    crowd
        .redis
        .network
        .choose(|call| (call.kind == CallKind::Signal && fastrand::u32(..3) == 0).then_some(Fault::Lose));

    let wait = crowd.measure(secs(20)).await.wait;

    assert!(wait < secs(10), "{wait:?}");
}

#[test(paused, model = Subject::ALL)]
async fn a_clock_that_steps_back_starves_nobody(subject: Subject) {
    let crowd = Crowd::start(subject, 8).await;
    sleep(ms(500)).await;

    for server in crowd.redis.model.servers() {
        server.step_clock_back(secs(3_600));
    }
    let length = if is_thorough() { secs(3) } else { ms(1_200) };
    let wait = crowd.measure(length).await.wait;

    assert!(wait < secs(1), "{wait:?}");
}

#[test(paused)]
async fn a_slow_poller_is_served_beside_a_crowd() {
    let crowd = Crowd::start(Subject::Writers, 32).await;
    let lock = crowd.redis.client().rwlock("a").polling(Polling::every(secs(1)));
    sleep(ms(100)).await;

    assert!(duration_of(lock.read()).await < secs(2));
    assert!(duration_of(lock.write()).await < secs(2));
}

#[test(paused)]
async fn a_waiter_that_cannot_subscribe_is_served_beside_a_crowd() {
    let crowd = Crowd::start(Subject::Writers, 32).await;
    let client = crowd.redis.client();
    let subscriptions = Matcher::kind(CallKind::Subscribe);
    client.link.on(subscriptions).refuse(Refusal::Permission);
    sleep(ms(100)).await;

    let result = client.rwlock("a").max_wait(secs(2)).write().await;

    assert!(result.is_ok(), "{result:?}");
}

#[test(paused)]
async fn a_release_of_many_permits_wakes_as_many_processes() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let all = redis
        .client()
        .semaphore("a")
        .permits(40)
        .acquire_many(40)
        .await
        .unwrap();

    let mut waiters = JoinSet::new();
    for _ in 0..40 {
        let semaphore = redis.client().semaphore("a");
        waiters.spawn(async move { semaphore.acquire().await.unwrap() });
    }
    sleep(ms(100)).await;
    assert!(waiters.try_join_next().is_none(), "a caller has not waited");

    drop(all);
    let waited = duration_of(waiters.join_all()).await;

    assert!(waited < SIGNAL_TIMEOUT, "{waited:?}");
}

#[test(paused)]
async fn a_waiter_has_one_ticket_after_its_requests_have_failed() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let _guard = redis.client().rwlock("a").write().await.unwrap();
    let client = redis.client();
    let lock = client.rwlock("a");
    spawn(async move { lock.write().await });
    sleep(ms(100)).await;

    let refusal = client.link.on(acquires("a")).refuse(Refusal::ReadOnly);
    sleep(ms(1_200)).await;
    refusal.remove();
    sleep(ms(500)).await;

    assert!(refusal.times_fired() > 0);
    assert_eq!(client.inspect("a").await.unwrap().waiting.len(), 1);
}

#[test(paused)]
async fn a_call_for_several_counted_permits_blocks_nobody() {
    let crowd = Crowd::start(Subject::CountingSemaphore, 4).await;
    let greedy = crowd.redis.client().counting_semaphore("a");
    spawn(async move { greedy.acquire_many(3).await });

    assert!(crowd.measure(secs(1)).await.gap < SIGNAL_TIMEOUT);
}

#[test(paused)]
async fn after_a_change_of_leader_only_one_candidate_polls() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let term = redis.client().election("a").campaign().await.unwrap();
    let _candidacies: Vec<_> = (0..20).map(|_| redis.client().election("a").stand().unwrap()).collect();
    sleep(secs(1)).await;
    drop(term);
    sleep(secs(10)).await;

    redis.network.clear_log();
    sleep(secs(60)).await;

    // One candidate leads, and the next polls once a second. The other 18 ask when the leader's lease would expire,
    // which is at least 20 seconds away.
    assert!(redis.network.count(&acquires("a")) <= 60 + 18 * 3);
}

#[test(paused, model = Subject::ALL)]
async fn a_keeper_returns_its_ticket_before_it_has_closed(subject: Subject) {
    let crowd = Crowd::start(subject, 16).await;
    sleep(ms(100)).await;
    let client = crowd.redis.client();
    let leaving = client.clone();
    let waiter = spawn(async move { subject.hold(&client, 1, async {}).await });
    sleep(ms(30)).await;

    // The process exits right after the close, so a ticket that it had kept would stall the crowd.
    leaving.close().await;
    leaving.link.crash();

    assert_matches!(soon("the error", waiter).await.unwrap(), Err(Error::Closed));
    assert!(crowd.measure(ms(500)).await.gap < SIGNAL_TIMEOUT);
}

#[test(paused)]
async fn overlapping_calls_for_too_many_permits_block_nobody_for_longer_than_they_wait() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let [modest, greedy] = [(); 2].map(|()| redis.client().semaphore("a").permits(3));
    let _kept = modest.acquire().await.unwrap();

    // A new call for all permits begins each second and waits for two, so one is always waiting.
    for start in 0..60 {
        let greedy = greedy.clone().max_wait(secs(2));
        spawn(async move {
            sleep(secs(start)).await;
            greedy.acquire_many(3).await
        });
    }
    sleep(ms(500)).await;

    assert!(duration_of(modest.acquire()).await < secs(3));
}

#[test(paused)]
async fn the_next_waiter_goes_on_as_soon_as_a_call_for_many_permits_gives_up() {
    let redis = SimulatedRedis::new(Layout::Redisson);
    let [modest, greedy] = [(); 2].map(|()| redis.client().semaphore("a").permits(100));
    let _kept = modest.acquire_many(97).await.unwrap();
    spawn(async move { greedy.max_wait(ms(300)).acquire_many(100).await });
    sleep(ms(100)).await;

    // The call for all permits gives up 200 ms from now.
    assert!(duration_of(modest.acquire()).await < ms(210));
}
