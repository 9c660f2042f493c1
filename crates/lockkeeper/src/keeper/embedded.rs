//! Creates embedded keepers, which keep their locks in the process instead of on a server.
//!
//! Tests run such a keeper in *virtual time*: a manual clock or tokio's paused clock, which can jump far ahead at once.
//! A jump must not expire a lock whose renewal was due on the way. So an embedded keeper has no renewal task. It
//! registers its renewals with the engine, which runs each one at its due time before it moves on to the new time.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;

use super::manual_clock::ManualClock;
use super::{Keeper, KeeperBuilder};
use crate::backend::embedded::{EmbeddedEngine, EmbeddedLink, ScheduledWork};
use crate::base::clock::{Clock, Moment};
use crate::base::process::ProcessId;
use crate::engine::Engine;
use crate::error::{Error, InvalidInput};
use crate::service::executor::Executor;
use crate::service::parking::ParkedThread;
use crate::service::renewal::Renewal;
use crate::service::{Core, Settings, Timebase};

impl KeeperBuilder {
    /// Creates a keeper with an embedded engine. See [`Keeper::embedded`].
    #[must_use]
    pub fn embedded(self) -> Keeper {
        let engine = match self.clock {
            Some(clock) => EmbeddedEngine::on(clock),
            None => EmbeddedEngine::new(),
        };
        Keeper::on_embedded(Arc::new(engine), self.settings)
    }
}

impl Keeper {
    /// Creates a keeper with an in-process engine that behaves like a server.
    ///
    /// The keeper is bound to the tokio runtime in which it is created, and uses that runtime's clock. Outside a
    /// runtime, it uses the system clock. The guide's chapter on [testing](crate::guide::testing) shows how to control
    /// the time.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let guard = keeper.mutex("lock:seat:12").try_lock().await?;
    /// assert!(keeper.mutex("lock:seat:12").try_lock().await.is_err());
    /// # drop(guard); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    #[must_use]
    pub fn embedded() -> Self {
        Self::builder().embedded()
    }

    /// Creates another keeper on the same embedded engine.
    ///
    /// It acts like a second process on the same server, which is useful in tests.
    ///
    /// # Errors
    /// [`Error::Invalid`] if this keeper is not embedded.
    ///
    /// # Examples
    /// ```
    /// # tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
    /// let first = lockkeeper::Keeper::embedded();
    /// let second = first.embedded_peer()?;
    /// let guard = first.mutex("lock:seat:12").lock().await?;
    /// assert!(second.mutex("lock:seat:12").try_lock().await.is_err());
    /// # drop(guard); Ok::<(), lockkeeper::Error>(()) }).unwrap();
    /// ```
    pub fn embedded_peer(&self) -> Result<Self, Error> {
        let Some(link) = &self.embedded else {
            let why = "only an embedded keeper has peers; use Keeper::embedded, or connect a second keeper";
            return Err(Error::invalid(InvalidInput::Call, why));
        };
        Ok(Self::on_embedded(Arc::clone(&link.engine), self.core.settings.clone()))
    }

    /// Disconnects this embedded keeper from its engine, or reconnects it, so that you can test an outage.
    ///
    /// While it is disconnected, its calls retry and then fail as [unreachable](Error::is_unreachable), and its holds
    /// are lost at their deadline. This affects its clones, but not its [peers](Self::embedded_peer).
    ///
    /// # Errors
    /// [`Error::Invalid`] if the keeper is not embedded.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), lockkeeper::Error> {
    /// let keeper = lockkeeper::Keeper::embedded();
    /// keeper.set_embedded_reachable(false)?;
    /// assert!(keeper.mutex("lock:seat:12").lock().await.is_err_and(|error| error.is_unreachable()));
    /// keeper.set_embedded_reachable(true)?;
    /// assert!(keeper.mutex("lock:seat:12").lock().await.is_ok());
    /// # Ok(()) }
    /// ```
    pub fn set_embedded_reachable(&self, is_reachable: bool) -> Result<(), Error> {
        let link = self.embedded.as_ref().ok_or_else(|| {
            Error::invalid(
                InvalidInput::Call,
                "only an embedded keeper can be cut off; use Keeper::embedded",
            )
        })?;
        link.set_reachable(is_reachable);
        Ok(())
    }

    fn on_embedded(engine: Arc<EmbeddedEngine>, mut settings: Settings) -> Self {
        let manual_clock = ManualClock::of(&**engine.clock());
        if manual_clock.is_some() {
            // Turn off the short internal pauses. A manual clock moves only when the test advances it. The test does
            // not know of these pauses, so a waiter would stay in one forever. The two settings are the pause after the
            // hand-off budget is used up, and a waiter's extra wait after a key's expiry. The engine's *timed turns*
            // are the yield and those of the ticket queue.
            settings.fairness_pause = Duration::ZERO;
            settings.expiry_delay_ms = 0;
            engine.disable_timed_turns();
        }

        let link = Arc::new(EmbeddedLink::to(engine));
        let time = Arc::new(VirtualTime {
            link: Arc::clone(&link),
            manual_clock: manual_clock.clone(),
            renewal: OnceLock::new(),
        });
        let core = Core::in_time(
            time.clone(),
            ProcessId::random(),
            link.clone(),
            Executor::embedded(),
            settings,
        );

        // From here on the engine runs this keeper's renewals, through `ScheduledWork` below.
        time.renewal.get_or_init(|| Arc::downgrade(&core.renewal));
        link.engine.enroll(Arc::<VirtualTime>::downgrade(&time));
        if let Some(clock) = manual_clock {
            clock.add_core(&core);
        }

        Self {
            embedded: Some(link),
            ..Self::new(core)
        }
    }
}

/// The time source of an embedded keeper. It follows a manual clock, or else tokio's, which may be paused.
#[derive(Debug)]
struct VirtualTime {
    link: Arc<EmbeddedLink>,
    manual_clock: Option<ManualClock>,
    /// The keeper's renewal schedule, which is created with this time source and owns it.
    renewal: OnceLock<Weak<Renewal>>,
}

impl Timebase for VirtualTime {
    fn now(&self) -> Moment {
        self.link.engine.run_due_work()
    }

    fn unix_time(&self) -> Duration {
        // A manual clock starts at the epoch, so that a test does not depend on the time of day.
        (self.manual_clock.as_ref()).map_or_else(|| self.link.engine.unix_time(), Clock::now)
    }

    fn timer(&self, moment: Moment, executor: &Executor) -> BoxFuture<'_, ()> {
        match &self.manual_clock {
            Some(clock) => clock.timer(moment),
            None => Box::pin(executor.sleep(moment.since(Moment::of(&**self.link.engine.clock())))),
        }
    }

    fn expect_renewal(&self, due: Moment) {
        // Tell the engine that a renewal is due then, so that it does not move past that time without running it.
        self.link.engine.expect(due);
    }

    fn add_thread(&self, thread: &Arc<ParkedThread>) {
        if let Some(clock) = &self.manual_clock {
            clock.add_thread(thread);
        }
    }
}

impl ScheduledWork for VirtualTime {
    fn next_due(&self) -> Option<Moment> {
        self.renewal.get()?.upgrade()?.next_due()
    }

    fn run_due(&self, at: Moment, _engine: &EmbeddedEngine) {
        if let Some(renewal) = self.renewal.get().and_then(Weak::upgrade) {
            renewal.renew_at(at, |step| self.link.reach()?.perform_at(at, step));
        }
    }
}
