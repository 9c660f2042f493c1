//! The default clock of the embedded engine, which follows tokio's time.
//!
//! Tests often pause tokio's clock and advance it by hand, and leases must then expire by that virtual time. But
//! tokio's `Instant::now` reads the clock of the *current* runtime, and a guard may check its deadline on any thread.
//! So this clock remembers the runtime that created it, and always reads the time of that one.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::Instant;

use crate::base::clock::{Clock, SystemClock};

/// Measures the time since its creation, on the clock of the runtime that created it.
///
/// If it was created outside a runtime, it uses the system's clock. It can be read from another thread or runtime,
/// after its runtime has ended, and while a thread exits.
#[derive(Debug)]
pub(super) enum RuntimeClock {
    Runtime { handle: Handle, origin: Instant },
    System { origin: Duration },
}

impl RuntimeClock {
    pub(super) fn new() -> Self {
        match Handle::try_current() {
            Ok(handle) => Self::Runtime {
                handle,
                origin: Instant::now(),
            },
            Err(_) => Self::System {
                origin: SystemClock.now(),
            },
        }
    }
}

impl Clock for RuntimeClock {
    fn now(&self) -> Duration {
        match self {
            Self::Runtime { handle, origin } => now_in(handle).saturating_duration_since(*origin),
            Self::System { origin } => SystemClock.now().saturating_sub(*origin),
        }
    }
}

/// The current time on the clock of `handle`'s runtime.
fn now_in(handle: &Handle) -> Instant {
    match Handle::try_current() {
        Ok(current) if current.id() == handle.id() => Instant::now(),
        // This thread is exiting, and its tokio context is already destroyed. `enter` would panic.
        Err(error) if error.is_thread_local_destroyed() => now_from_a_new_thread(handle),
        _ => {
            let _entered = handle.enter();
            Instant::now()
        }
    }
}

/// Reads the runtime's time on a new thread, because the current thread is exiting and has lost its tokio context.
///
/// This is rare, and worth the cost. With an outdated time, a hold could count as valid past its deadline.
fn now_from_a_new_thread(handle: &Handle) -> Instant {
    let handle = handle.clone();
    std::thread::Builder::new()
        .spawn(move || {
            let _entered = handle.enter();
            Instant::now()
        })
        .ok()
        .and_then(|thread| thread.join().ok())
        // If no thread can be started, only the system time is available.
        .unwrap_or_else(|| Instant::from_std(std::time::Instant::now()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;
    use std::sync::{Arc, mpsc};

    fn paused() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap()
    }

    const HOUR: Duration = Duration::from_hours(1);

    /// Returns a clock whose runtime's time was advanced by an hour.
    fn an_hour_on(runtime: &tokio::runtime::Runtime) -> Arc<RuntimeClock> {
        runtime.block_on(async {
            let clock = Arc::new(RuntimeClock::new());
            assert_eq!(clock.now(), Duration::ZERO);
            tokio::time::advance(HOUR).await;
            assert_eq!(clock.now(), HOUR);
            clock
        })
    }

    #[test]
    fn it_reads_its_runtimes_time_from_everywhere() {
        let runtime = paused();
        let clock = an_hour_on(&runtime);

        assert_eq!(clock.now(), HOUR, "outside the runtime");
        paused().block_on(async { assert_eq!(clock.now(), HOUR, "in another runtime") });
        std::thread::scope(|scope| {
            let other = scope.spawn(|| clock.now());
            assert_eq!(other.join().unwrap(), HOUR, "in another thread");
        });

        drop(runtime);
        assert_eq!(clock.now(), HOUR, "after the runtime's end");
    }

    #[test]
    fn it_runs_with_the_system_where_there_is_no_runtime() {
        let clock = RuntimeClock::new();
        let first = clock.now();
        std::thread::park_timeout(Duration::from_millis(2));
        assert!(clock.now() > first);
    }

    /// Reads the clock on drop, as a guard does, and reports whether tokio's context was already gone.
    struct ReadsOnDrop {
        clock: Arc<RuntimeClock>,
        report: mpsc::Sender<(bool, Duration)>,
    }

    impl Drop for ReadsOnDrop {
        fn drop(&mut self) {
            let gone = Handle::try_current().is_err_and(|error| error.is_thread_local_destroyed());
            self.report.send((gone, self.clock.now())).ok();
        }
    }

    #[test]
    fn a_guard_in_a_dying_thread_still_gets_the_right_time() {
        thread_local!(static KEPT: RefCell<Option<ReadsOnDrop>> = const { RefCell::new(None) });
        let runtime = paused();
        let clock = an_hour_on(&runtime);
        let (report, answers) = mpsc::channel();

        std::thread::spawn(move || {
            // Thread locals are dropped in reverse order of first use, so tokio's context goes first.
            KEPT.with(|kept| *kept.borrow_mut() = Some(ReadsOnDrop { clock, report }));
            let entered = runtime.enter();
            drop(entered);
        })
        .join()
        .unwrap();

        assert_eq!(answers.recv().unwrap(), (true, HOUR));
    }
}
