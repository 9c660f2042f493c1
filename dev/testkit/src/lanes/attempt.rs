//! Runs one test once, on a thread of its own.

use std::any::Any;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::{OnceCell, RefCell};
use std::fmt::Display;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::panic::{self, AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use super::gate::assert_servers_are_allowed;
use super::notes::{TestNotes, add_note};
use super::{Lane, Row};
use crate::{first_seed, setting};

/// A panic whose message starts with this is marked as a timeout.
pub const TIMEOUT_PREFIX: &str = "timed out: ";

/// Like `assert!`, for an upper bound of a time. Its failure is marked as a timeout, so a stall makes it inconclusive.
#[macro_export]
macro_rules! assert_in_time {
    ($bound:expr $(,)?) => {
        $crate::assert_in_time!($bound, "{}", stringify!($bound))
    };
    ($bound:expr, $($message:tt)+) => {
        assert!($bound, "{}{}", $crate::lanes::TIMEOUT_PREFIX, format!($($message)+))
    };
}

/// Whether a panic's message starts with `TIMEOUT_PREFIX`, or comes from unwrapping the error of a timeout.
fn is_timeout(message: &str) -> bool {
    let Some(error) = message.strip_prefix("called `Result::unwrap()` on an `Err` value: ") else {
        return message.starts_with(TIMEOUT_PREFIX);
    };
    error.starts_with("Elapsed")
        || error.starts_with("TimedOut")
        || error.starts_with("Unreachable") && error.contains("timed out after")
}

/// Counts the other panics on threads that tests have started. It is unknown which test that was.
static STRAY_DANGERS: AtomicU64 = AtomicU64::new(0);

/// What a running test shares with the runner.
#[derive(Default)]
struct TestState {
    /// Whether the test's thread, or a task on it, has panicked for another reason than a timeout.
    has_danger: AtomicBool,
    /// How many times the watchdog may expire before the test counts as hung.
    extensions: AtomicU64,
}

thread_local! {
    /// Set only on the thread of a test.
    static OWN_STATE: OnceCell<Arc<TestState>> = const { OnceCell::new() };
    static SKIP_REASON: RefCell<Option<String>> = const { RefCell::new(None) };
    static PANIC_LOCATION: RefCell<String> = const { RefCell::new(String::new()) };
}

fn own_state() -> Option<Arc<TestState>> {
    OWN_STATE.try_with(|own| own.get().cloned()).ok().flatten()
}

/// Whether this is the thread of a test that our runner has started.
pub(crate) fn is_in_our_runner() -> bool {
    own_state().is_some()
}

/// Gives the running test `factor` times its lane's time before it counts as hung. Call this on its own thread.
pub fn extend_watchdog(factor: u64) {
    if let Some(state) = own_state() {
        state.extensions.fetch_max(factor.saturating_sub(1), Ordering::SeqCst);
    }
}

/// How many steps, rounds or seconds a test runs: `usual`, unless `variable` has another number.
///
/// A longer run gets proportionally more time before it counts as hung. For that, call this on the test's own thread.
#[must_use]
pub fn run_length(variable: &str, usual: u64) -> u64 {
    let length = setting(variable).unwrap_or(usual);
    extend_watchdog(length.div_ceil(usual.max(1)));
    length
}

/// Reports the running test as skipped, unless it fails. The test should then return.
pub fn skip(reason: impl Display) {
    SKIP_REASON.set(Some(reason.to_string()));
}

/// The payload that ends a skipped test.
struct MissingServer;

/// Ends the running test unless it may start this server. `is_available` has reported the skip.
pub(crate) fn before_a_server_starts(is_available: impl FnOnce() -> bool) {
    assert_servers_are_allowed();
    if !is_available() {
        panic::resume_unwind(Box::new(MissingServer));
    }
}

/// Returns the message with which `body` panics.
///
/// # Panics
///
/// If it does not.
#[track_caller]
pub fn panic_of<T>(body: impl FnOnce() -> T) -> String {
    let payload = catch_unwind(AssertUnwindSafe(body)).err();
    message_of(&*payload.expect("a panic"))
}

fn message_of(payload: &dyn Any) -> String {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| payload.downcast_ref::<&str>().copied());
    text.unwrap_or("a panic without a message").to_owned()
}

/// Records where each thread panicked last, and each panic that is no timeout.
///
/// A test's own message is not enough, because it may time out while it waits for a task that has found two holders.
pub(super) fn record_panics() {
    panic::set_hook(Box::new(|panic| {
        let location = panic.location().map(ToString::to_string).unwrap_or_default();
        // The thread may be ending.
        let _ = PANIC_LOCATION.try_with(|last| last.replace(location));

        if !is_timeout(&message_of(panic.payload())) {
            match own_state() {
                Some(state) => state.has_danger.store(true, Ordering::SeqCst),
                None => drop(STRAY_DANGERS.fetch_add(1, Ordering::SeqCst)),
            }
        }

        add_note(format!(
            "thread '{}' {panic}",
            thread::current().name().unwrap_or("<unnamed>")
        ));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            add_note(backtrace.to_string());
        }
    }));
}

#[derive(Debug)]
pub(super) enum Outcome {
    Passed,
    Skipped(String),
    Failed {
        location: String,
        message: String,
        /// Whether a stall of the machine may have caused it.
        may_be_inconclusive: bool,
    },
}

struct Failure {
    location: String,
    message: String,
}

type TestResult = Result<Outcome, Failure>;

/// A test that hangs is left behind with its thread.
pub(super) fn attempt(name: &str, row: &Row) -> Outcome {
    let strays = STRAY_DANGERS.load(Ordering::SeqCst);
    let state = Arc::new(TestState::default());
    let notes = TestNotes::begin(name);

    let (sender, ended) = mpsc::channel();
    let run = {
        let row = row.clone();
        let state = Arc::clone(&state);
        let notes = notes.clone();
        move || {
            notes.claim_this_thread();
            OWN_STATE.with(|own| drop(own.set(state)));
            drop(sender.send(run_body(&row)));
        }
    };
    thread::Builder::new()
        .name(name.to_owned())
        .spawn(run)
        .expect("a thread");

    let result = wait_for_end(&ended, row.lane.watchdog(), &state);
    let has_danger = state.has_danger.load(Ordering::SeqCst) || STRAY_DANGERS.load(Ordering::SeqCst) != strays;
    result.unwrap_or_else(|Failure { location, message }| Outcome::Failed {
        location,
        message: message + "\n" + &notes.text(),
        may_be_inconclusive: !has_danger,
    })
}

fn run_body(row: &Row) -> TestResult {
    // This covers the library's jitter too. Tests on real servers are left out, because random ids keep them apart.
    if row.lane == Lane::Model {
        let hasher = BuildHasherDefault::<DefaultHasher>::new();
        fastrand::seed(hasher.hash_one((first_seed(), thread::current().name())));
    }

    match catch_unwind(AssertUnwindSafe(&*row.body)) {
        Err(payload) if !payload.is::<MissingServer>() => Err(Failure {
            location: PANIC_LOCATION.take(),
            message: message_of(&*payload),
        }),
        _ => Ok(SKIP_REASON.take().map_or(Outcome::Passed, Outcome::Skipped)),
    }
}

fn wait_for_end(ended: &mpsc::Receiver<TestResult>, watchdog: Duration, state: &TestState) -> TestResult {
    let mut expiries = 0_u32;
    while u64::from(expiries) <= state.extensions.load(Ordering::SeqCst) {
        if let Ok(result) = ended.recv_timeout(watchdog) {
            return result;
        }
        expiries += 1;
    }

    Err(Failure {
        location: "the watchdog".to_owned(),
        message: format!("the test has not ended after {:?}", watchdog * expiries),
    })
}
