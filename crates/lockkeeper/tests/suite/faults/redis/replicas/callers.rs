//! Callers that take new names throughout a fault, and remember what they were granted.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkeeper::{Error, Keeper, Lease, MutexGuard};
use lockkeeper_testkit::one_replica::TAG;
use lockkeeper_testkit::wait_until;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Setting;
use crate::fixture::{HOUR, LONG_TIMEOUT, hourly, ms, runs, succeeding};

/// No hold ends by itself, so a name that is free after a failover was lost in it.
const LEASE: Lease = Lease::fixed(HOUR);

/// Numbers the names, so that several keepers can share the servers.
static NEXT_NAME: AtomicU32 = AtomicU32::new(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Call {
    TryLock,
    Lock,
    Campaign,
    Job,
    /// Extends a hold that is older than the fault.
    Extend,
    /// Ends a job's run that is older than the fault, which writes its mark.
    FinishJob,
}

/// The calls of each round.
const ROUND: [Call; 4] = [Call::TryLock, Call::Lock, Call::Campaign, Call::Job];

/// A call that has succeeded.
#[derive(Debug)]
struct Success {
    call: Call,
    name: String,
    /// The number of rounds that had started before the call.
    round: u32,
    _guard: Option<MutexGuard>,
}

type Successes = Arc<Mutex<Vec<Success>>>;

/// The callers of one keeper.
pub(crate) struct Callers {
    keeper: Keeper,
    setting: Setting,
    /// The pause between two rounds.
    pace: Duration,
    rounds: u32,
    tasks: JoinSet<()>,
    successes: Successes,
    has_fault_begun: watch::Sender<bool>,
}

impl Callers {
    /// The keeper connects in the first round.
    pub(crate) fn new(url: &str, setting: Setting) -> Self {
        Self {
            keeper: setting.keeper(url),
            setting,
            pace: ms(250),
            rounds: 0,
            tasks: JoinSet::new(),
            successes: Successes::default(),
            has_fault_begun: watch::Sender::new(false),
        }
    }

    pub(crate) const fn set_pace(&mut self, pace: Duration) {
        self.pace = pace;
    }

    pub(crate) const fn keeper(&self) -> &Keeper {
        &self.keeper
    }

    /// Takes a hold and starts a job's run, for [`finish_older_work`](Self::finish_older_work).
    pub(crate) async fn start_older_work(&mut self) {
        let name = new_name();
        let guard = self.keeper.mutex(&name).lease(LEASE).lock().await.unwrap();
        let mut has_begun = self.has_fault_begun.subscribe();
        self.spawn(Call::Extend, name, async move {
            let _ = has_begun.wait_for(|has_begun| *has_begun).await;
            guard.extend(3 * HOUR).await.map(|()| Some(guard))
        });

        let name = new_name();
        let job = hourly(&self.keeper, &name);
        let mut has_begun = self.has_fault_begun.subscribe();
        let (is_running, mut running) = watch::channel(false);
        self.spawn(Call::FinishJob, name, async move {
            let work = async move {
                is_running.send_replace(true);
                let _ = has_begun.wait_for(|has_begun| *has_begun).await;
            };
            job.run(|_| succeeding(work)).await.map(|_| None)
        });
        running.wait_for(|is_running| *is_running).await.expect("the job runs");
    }

    /// Lets the older hold be extended, and the older run end.
    pub(crate) fn finish_older_work(&self) {
        self.has_fault_begun.send_replace(true);
    }

    /// Starts rounds of calls until `event` happens. The calls go on afterwards.
    pub(crate) async fn call_until<T>(&mut self, event: impl Future<Output = T>) -> T {
        let mut event = pin!(event);
        loop {
            self.start_round();
            tokio::select! {
                output = &mut event => return output,
                () = sleep(self.pace) => {}
            }
        }
    }

    /// Starts rounds until a new call of each kind has succeeded.
    pub(crate) async fn wait_until_served(&mut self) {
        let first_round = self.rounds;
        let successes = Arc::clone(&self.successes);
        let is_served = async || {
            let served = calls_served_since(&successes, first_round);
            if ROUND.iter().all(|call| served.contains(call)) {
                Ok(())
            } else {
                Err(served)
            }
        };
        self.call_until(wait_until("calls of each kind", LONG_TIMEOUT, is_served))
            .await;
    }

    /// Starts rounds for this long, and asserts that none of their calls succeeds meanwhile.
    pub(crate) async fn assert_unserved_for(&mut self, length: Duration) {
        let first_round = self.rounds;
        self.call_until(sleep(length)).await;
        assert_eq!(calls_served_since(&self.successes, first_round), BTreeSet::new());
    }

    /// Cancels the calls in progress. The holds stay.
    pub(crate) async fn stop(&mut self) {
        self.tasks.shutdown().await;
    }

    /// Asserts that the new master at `url` has all that was granted, or with `replicas=0` that it lacks some of it.
    pub(crate) async fn assert_outcome(mut self, url: &str) {
        self.stop().await;
        let successes = std::mem::take(&mut *self.successes.lock().unwrap());
        let rival = Setting::ReplicasZero.keeper(url);

        let mut lost = Vec::new();
        for success in &successes {
            // The rival may still have to find the new master.
            if wait_until("the rival's call", LONG_TIMEOUT, async || {
                is_lost(&rival, success).await
            })
            .await
            {
                lost.push((success.call, success.round));
            }
        }
        note!(
            "{} of {} successes in {} rounds were lost",
            lost.len(),
            successes.len(),
            self.rounds
        );

        match self.setting {
            Setting::Default => assert!(lost.is_empty(), "lost, with their rounds: {lost:?}"),
            Setting::ReplicasZero => {
                let is_among_lost = |call: &Call| lost.iter().any(|(lost, _)| lost == call);
                assert!(ROUND.iter().all(is_among_lost), "the fault has lost only {lost:?}");
            }
        }
    }

    fn start_round(&mut self) {
        let name = new_name();
        let mutex = self.keeper.mutex(&name).lease(LEASE);
        self.spawn(Call::TryLock, name, async move { mutex.try_lock().await.map(Some) });

        let name = new_name();
        let mutex = self.keeper.mutex(&name).lease(LEASE).max_wait(HOUR);
        self.spawn(Call::Lock, name, async move { mutex.lock().await.map(Some) });

        let name = new_name();
        let election = self.keeper.election(&name).lease(LEASE).max_wait(HOUR);
        self.spawn(Call::Campaign, name, async move { election.campaign().await.map(Some) });

        let name = new_name();
        let job = hourly(&self.keeper, &name).max_wait(HOUR);
        self.spawn(Call::Job, name, async move { runs(&job).await.map(|_| None) });

        self.rounds += 1;
    }

    fn spawn(
        &mut self,
        call: Call,
        name: String,
        attempt: impl Future<Output = Result<Option<MutexGuard>, Error>> + Send + 'static,
    ) {
        let round = self.rounds;
        let successes = Arc::clone(&self.successes);
        self.tasks.spawn(Box::pin(async move {
            if let Ok(guard) = attempt.await {
                successes.lock().unwrap().push(Success {
                    call,
                    name,
                    round,
                    _guard: guard,
                });
            }
        }));
    }
}

fn new_name() -> String {
    format!("{TAG}:{}", NEXT_NAME.fetch_add(1, Ordering::Relaxed))
}

fn calls_served_since(successes: &Successes, first_round: u32) -> BTreeSet<Call> {
    let successes = successes.lock().unwrap();
    let recent = successes.iter().filter(|success| success.round >= first_round);
    recent.map(|success| success.call).collect()
}

/// Whether a rival gets the lock too, runs the job again, or would get the lock before its extension ends.
async fn is_lost(rival: &Keeper, success: &Success) -> Result<bool, Error> {
    let name = &success.name;
    let second = match success.call {
        Call::TryLock | Call::Lock => rival.mutex(name).try_lock().await,
        Call::Campaign => rival.election(name).try_campaign().await,
        Call::Job | Call::FinishJob => {
            return match runs(&hourly(rival, name).max_wait(Duration::ZERO)).await {
                // A caller waits for the lock only if the mark is missing.
                Err(error) if error.is_busy() => Ok(true),
                has_run => has_run,
            };
        }
        Call::Extend => {
            let holders = rival.inspect(name).await?.holders;
            return Ok(!holders.iter().any(|holder| holder.time_left > Some(2 * HOUR)));
        }
    };

    match second {
        Ok(_) => Ok(true),
        Err(error) if error.is_busy() => Ok(false),
        Err(error) => Err(error),
    }
}
