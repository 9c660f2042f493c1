//! `Job` describes the workload of a caller: what it acquires, and for how long. It is not the library's scheduled job.

use std::time::{Duration, Instant};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lockkeeper::{Error, HoldView, Keeper, Layout, Lease, Mutex, Polling};
use lockkeeper_testkit::history::Sharing;

use crate::fixture::ms;

/// The name whose holders also write to the registers.
pub(super) const HOT: &str = "hot";

/// The name of the semaphore, and its number of permits.
pub(super) const SEMAPHORE: &str = "permits";
pub(super) const PERMITS: u32 = 2;

/// A way to acquire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    Mutex,
    Fair,
    Fenced,
    Spin,
    Polling,
    /// Two names at once.
    Multi,
    Read,
    Write,
    Upgrade,
    Permit,
    DeclaredPermit,
    Election,
}

impl Work {
    pub(super) fn sharing(self) -> Sharing {
        match self {
            Self::Read | Self::Permit | Self::DeclaredPermit => Sharing::Shared,
            _ => Sharing::Exclusive,
        }
    }
}

/// What one caller repeats. Each turn picks at random from the lists, and a duration is an upper bound.
#[derive(Clone, Debug)]
pub(super) struct Job {
    pub(super) works: Vec<Work>,
    pub(super) names: Vec<String>,
    pub(super) layout: Layout,
    pub(super) leases: Vec<Lease>,
    /// The wait timeout. Without one, a missed wake-up fails the run.
    pub(super) wait: Option<Duration>,
    /// How long the caller keeps a hold.
    pub(super) hold: Duration,
    pub(super) long_hold: Option<LongHold>,
    /// The pause between two turns.
    pub(super) pause: Duration,
    /// Whether one call in four is cancelled, often while its request is on the way.
    pub(super) cancels: bool,
    /// Whether servers may forget a hold before its deadline.
    pub(super) may_vanish: bool,
}

/// An occasional hold that lasts exactly `length`, in place of the job's usual time.
#[derive(Clone, Copy, Debug)]
pub(super) struct LongHold {
    pub(super) one_in: u32,
    pub(super) length: Duration,
}

/// A guard of any object.
pub(super) struct Held {
    pub(super) view: HoldView<()>,
    /// Owns the guard. Awaiting it unlocks the guard, and dropping it drops the guard.
    pub(super) unlock: BoxFuture<'static, ()>,
}

impl Job {
    /// Short holds of the mutex [`HOT`].
    pub(super) fn new(lease: Duration, wait: Option<Duration>) -> Self {
        Self {
            works: vec![Work::Mutex],
            names: vec![HOT.to_owned()],
            layout: Layout::Redisson,
            leases: vec![Lease::renewed(lease)],
            wait,
            hold: ms(20),
            long_hold: None,
            pause: Duration::ZERO,
            cancels: false,
            may_vanish: false,
        }
    }

    /// The same job with other works and names.
    pub(super) fn doing(&self, works: &[Work], names: &[impl ToString]) -> Self {
        Self {
            works: works.to_vec(),
            names: names.iter().map(ToString::to_string).collect(),
            ..self.clone()
        }
    }

    /// Acquires `names` in the way that `work` says. Only a multi-lock uses more than the first name.
    pub(super) async fn acquire(
        &self,
        keeper: &Keeper,
        work: Work,
        names: &[&str],
        lease: Lease,
    ) -> Result<Held, Error> {
        // These are macros because each object has its own types of handle and guard.
        macro_rules! set_up {
            ($handle:expr) => {{
                let handle = $handle.lease(lease);
                if let Some(wait) = self.wait {
                    handle.max_wait(wait)
                } else {
                    handle
                }
            }};
        }

        macro_rules! held {
            ($guard:expr) => {{
                let guard = $guard;
                Held {
                    view: guard.view().into(),
                    // A lost hold or an unreachable server is expected here, and shows in the history.
                    unlock: async move { drop(guard.unlock().await) }.boxed(),
                }
            }};
        }

        let name = names[0];
        let lock = async |mutex: Mutex| Ok::<_, Error>(held!(set_up!(mutex).lock().await?));

        Ok(match work {
            Work::Mutex => lock(keeper.mutex(name).layout(self.layout)).await?,
            Work::Fair => lock(keeper.fair_mutex(name)).await?,
            Work::Fenced => lock(keeper.redisson_fenced_mutex(name)).await?,
            Work::Spin => lock(keeper.spin_mutex(name)).await?,
            Work::Polling => lock(keeper.mutex(name).polling(Polling::every(ms(15)))).await?,
            Work::Multi => held!(set_up!(keeper.multi_lock(names)).lock().await?),
            Work::Read => held!(set_up!(keeper.rwlock(name)).read().await?),
            Work::Write => held!(set_up!(keeper.rwlock(name)).write().await?),
            Work::Upgrade => {
                let began = Instant::now();
                let reader = set_up!(keeper.rwlock(name)).read().await?;
                let upgraded = reader.try_upgrade().await.map_err(|failed| failed.error);

                if upgraded.is_err() {
                    // Only a sole reader can upgrade. Without a pause in proportion, slow readers would always overlap.
                    let longest_pause = (began.elapsed() * 20).min(ms(1_000));
                    tokio::time::sleep(longest_pause.mul_f64(fastrand::f64())).await;
                }
                held!(upgraded?)
            }
            Work::Permit => held!(set_up!(keeper.semaphore(name)).acquire().await?),
            Work::DeclaredPermit => held!(set_up!(keeper.semaphore(name).permits(PERMITS)).acquire().await?),
            Work::Election => held!(set_up!(keeper.election(name)).campaign().await?),
        })
    }
}
