//! Every kind of hold, while the leader and the followers are killed, frozen, cut off and restarted.
//!
//! The history checker verifies that no holds overlap, that tokens rise and that every waiter ends.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use lockkeeper::{Error, HoldHandle, HoldState, Keeper, Lease};
use lockkeeper_testkit::history::{Attempt, History, Recorder, Sharing};
use lockkeeper_testkit::{Store, boot_time_ns, wait_until};
use tokio::time::{sleep, timeout};

use crate::faults::session::members::{MemberFault, quick_to_elect, url_from};
use crate::fixture::PATIENCE;

crate::faults::session::on_both_stores!(
    no_holds_overlap_when_the_leader_is_killed,
    #[ignore = "takes minutes"]
    no_holds_overlap_whichever_member_fails,
);

const SESSION_TIMEOUT: Duration = Duration::from_secs(4);
const COOLDOWN: Duration = Duration::from_millis(200);
const PERMITS: u32 = 2;

async fn no_holds_overlap_when_the_leader_is_killed(store: Store) {
    run(store, &[(MemberFault::Killed, 0)], Duration::ZERO).await;
}

async fn no_holds_overlap_whichever_member_fails(store: Store) {
    let seconds = std::env::var("LOCKKEEPER_SOAK_SECONDS").map_or(0, |text| text.parse().expect("a number"));
    let faults = MemberFault::ALL.map(|fault| [(fault, 0), (fault, 1)]);
    run(store, faults.as_flattened(), Duration::from_secs(seconds)).await;
}

#[derive(Clone, Copy, Debug)]
enum Work {
    Mutex,
    /// Holds for seconds, so that a fault finds it held.
    LongMutex,
    /// Shares its names with the mutex and the fair mutex.
    MultiMutex,
    FairMutex,
    ReadOrWrite,
    Permit,
    Election,
    Job,
}

const ALL_WORK: [Work; 8] = [
    Work::Mutex,
    Work::LongMutex,
    Work::MultiMutex,
    Work::FairMutex,
    Work::ReadOrWrite,
    Work::Permit,
    Work::Election,
    Work::Job,
];

#[derive(Default)]
struct Progress {
    grants: [AtomicU64; ALL_WORK.len()],
    is_over: AtomicBool,
}

impl Progress {
    /// Waits until each kind of work has got another hold.
    async fn continues(&self, when: &str) {
        let grants = |work: &Work| self.grants[*work as usize].load(Ordering::SeqCst);
        let before = ALL_WORK.each_ref().map(grants);
        wait_until(when, PATIENCE, async || {
            let is_stuck = |work: &&Work| grants(work) == before[**work as usize];
            ALL_WORK.iter().find(is_stuck).map_or(Ok(()), Err)
        })
        .await;
    }
}

/// Repeats `faults` for at least `length`. Each fault hits the member that many places after the leader.
///
/// A series of several faults ends with an outage of all members.
async fn run(store: Store, faults: &[(MemberFault, usize)], length: Duration) {
    let (ensemble, folder) = (quick_to_elect(store).await, tempfile::tempdir().unwrap());
    let seed = std::env::var("LOCKKEEPER_SEED").map_or_else(|_| fastrand::u64(..), |text| text.parse().unwrap());
    println!("seed {seed}");
    let (mut random, progress) = (fastrand::Rng::with_seed(seed), Arc::<Progress>::default());
    let (file, mut keepers, mut tasks) = (folder.path().join("history.jsonl"), Vec::new(), Vec::new());
    let recorder = Recorder::open(&file, "keepers").unwrap();
    // A keeper that knows only one member cannot move, so it loses its holds with that member.
    for (first, count) in [(0, 1), (1, 1), (2, 1), (0, 3), (1, 3)] {
        let url = url_from(&ensemble, first, count);
        let keeper = Keeper::connect_lazy(&format!("{url}?session-timeout={}ms", SESSION_TIMEOUT.as_millis())).unwrap();
        for work in ALL_WORK {
            let worker = Worker {
                keeper: keeper.clone(),
                recorder: recorder.clone(),
                progress: Arc::clone(&progress),
                random: random.fork(),
                work,
            };
            tasks.push(tokio::spawn(worker.run()));
        }
        keepers.push(keeper);
    }

    let end = Instant::now() + length;
    progress.continues("the first holds").await;
    for (round, &(fault, after_leader)) in faults.iter().cycle().enumerate() {
        if round >= faults.len() && Instant::now() >= end {
            break;
        }
        let member = (ensemble.leader().await + after_leader) % 3;
        let label = format!("holds with {} {fault:?}", ["the leader", "a follower"][after_leader]);
        println!("{}: {label}", boot_time_ns());
        fault.begin(&ensemble, member);
        // After the first round, half of the faults end at a random moment, such as during the election.
        if round < faults.len() || random.bool() {
            ensemble.leader().await;
            progress.continues(&label).await;
        } else {
            sleep(SESSION_TIMEOUT.mul_f64(2.0 * random.f64())).await;
        }
        println!("{}: its end", boot_time_ns());
        fault.end(&ensemble, member).await;
        progress.continues(&format!("{label} and back")).await;
        if faults.len() > 1 && (round + 1) % faults.len() == 0 {
            println!("{}: all members killed", boot_time_ns());
            (0..3).for_each(|member| ensemble.kill(member));
            sleep(SESSION_TIMEOUT.mul_f64(3.0 * random.f64())).await;
            for member in 0..3 {
                ensemble.restart(member).await;
            }
            progress.continues("holds after an outage of all members").await;
        }
    }
    progress.is_over.store(true, Ordering::SeqCst);
    for task in tasks {
        timeout(PATIENCE, task).await.expect("every waiter ends").unwrap();
    }

    let history = History::read([&file]).unwrap();
    println!("{} attempts, {} grants", history.entries().len(), history.grants());
    history.assert_sound();
    assert_eq!(history.more_than(PERMITS as usize, "permits"), []);
    // The sessions are still open, so an entry that was forgotten would stay for good.
    wait_until("the last entry's removal", PATIENCE, async || {
        for name in ["mutex", "fair", "long", "rwlock", "permits", "election", "job"] {
            match keepers[3].inspect(name).await {
                Ok(found) if found.holders.is_empty() && found.waiting.is_empty() => {}
                other => return Err(other),
            }
        }
        Ok(())
    })
    .await;
}

/// One task, which repeats one kind of work.
struct Worker {
    keeper: Keeper,
    recorder: Recorder,
    progress: Arc<Progress>,
    random: fastrand::Rng,
    work: Work,
}

impl Worker {
    async fn run(mut self) {
        while !self.progress.is_over.load(Ordering::SeqCst) {
            if let Err(error) = self.turn().await {
                assert!(error.is_retryable() || error.is_lost(), "{:?}: {error:?}", self.work);
            }
            sleep(Duration::from_millis(self.random.u64(0..600))).await;
        }
    }

    /// Acquires, holds and releases once. The waits have no time limit, so a missed wake-up fails the test.
    async fn turn(&mut self) -> Result<(), Error> {
        let keeper = self.keeper.clone();
        let lease = match self.random.u8(0..4) {
            0 => Lease::fixed(Duration::from_secs(1)),
            1 => Lease::renewed(Duration::from_secs(1)),
            _ => Lease::default(),
        };
        let (names, sharing): (&[&str], _) = match self.work {
            Work::Mutex => (&["mutex"], Sharing::Exclusive),
            Work::LongMutex => (&["long"], Sharing::Exclusive),
            Work::MultiMutex => (&["fair", "mutex"], Sharing::Exclusive),
            Work::FairMutex => (&["fair"], Sharing::Exclusive),
            Work::ReadOrWrite if self.random.bool() => (&["rwlock"], Sharing::Shared),
            Work::ReadOrWrite => (&["rwlock"], Sharing::Exclusive),
            Work::Permit => (&["permits"], Sharing::Shared),
            Work::Election => (&["election"], Sharing::Exclusive),
            Work::Job => (&["job"], Sharing::Exclusive),
        };
        let (work, name) = (self.work, names[0]);
        macro_rules! held {
            ($guard:expr) => {{
                let guard = $guard;
                (guard.handle(), Box::new(guard) as Box<dyn Send>)
            }};
        }
        let acquire = async {
            Ok::<_, Error>(Some(match work {
                Work::Mutex => held!(keeper.mutex(name).lease(lease).lock().await?),
                Work::LongMutex => held!(keeper.mutex(name).lock().await?),
                Work::MultiMutex => held!(keeper.multi_mutex(names).lease(lease).lock().await?),
                Work::FairMutex => held!(keeper.fair_mutex(name).lease(lease).lock().await?),
                Work::ReadOrWrite if sharing == Sharing::Shared => held!(keeper.rwlock(name).read().await?),
                Work::ReadOrWrite => held!(keeper.rwlock(name).lease(lease).write().await?),
                Work::Permit => held!(keeper.semaphore(name).permits(PERMITS).acquire().await?),
                Work::Election => held!(keeper.election(name).campaign().await?),
                Work::Job => match keeper.job_lock(name).at_least(COOLDOWN).try_start().await? {
                    Some(run) => held!(run),
                    None => return Ok(None),
                },
            }))
        };

        let attempts: Vec<_> = names
            .iter()
            .map(|name| (*name, self.recorder.call(*name, sharing)))
            .collect();
        // One call in four is cancelled, often while its request is on the way.
        let cancel_after = match self.random.u8(0..4) {
            0 => Duration::from_micros(self.random.u64(0..10_000)),
            _ => Duration::MAX,
        };
        if let Some((hold, _guard)) = timeout(cancel_after, acquire).await.unwrap_or(Ok(None))? {
            self.rely_on(&hold, attempts).await;
        }
        Ok(())
    }

    /// Records a hold of some names, and its deadlines until the work ends.
    async fn rely_on(&mut self, hold: &HoldHandle, attempts: Vec<(&str, Attempt)>) {
        // The clock is read first, so that the recorded deadline is never too late.
        let deadline = || boot_time_ns() + u64::try_from(hold.remaining().as_nanos()).unwrap();
        let record = |(name, attempt): (&str, Attempt)| {
            let token = hold.token_of(name).unwrap_or(hold.token()).get();
            attempt.granted(name, (token != 0).then_some(token), Some(deadline()))
        };
        let records: Vec<_> = attempts.into_iter().map(record).collect();
        self.progress.grants[self.work as usize].fetch_add(1, Ordering::SeqCst);
        let length = match self.work {
            Work::LongMutex => SESSION_TIMEOUT.mul_f64(1.5 * self.random.f64()),
            _ => Duration::from_millis(self.random.u64(0..100)),
        };
        let end = Instant::now() + length;
        while Instant::now() < end && !self.progress.is_over.load(Ordering::SeqCst) {
            sleep(Duration::from_millis(20)).await;
            // A lost hold counts until its last deadline, so that a session which ended before that is found.
            if let HoldState::Lost(reason) = hold.state() {
                println!("{}: {:?} lost ({reason:?})", boot_time_ns(), self.work);
                return;
            }
            records.iter().for_each(|record| record.renewed(deadline()));
        }
        records.iter().for_each(|record| record.release_called());
    }
}
