//! Runs one test once, on a thread of its own.

use std::any::Any;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::cell::{OnceCell, RefCell};
use std::fmt::Display;
use std::panic::{self, AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;

use super::Row;
use super::gate::assert_servers_are_allowed;
use super::notes::{TestNotes, add_note};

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

thread_local! {
    /// On the thread of a test: whether it, or a task on it, has panicked for another reason than a timeout.
    static OWN_DANGER: OnceCell<Arc<AtomicBool>> = const { OnceCell::new() };
    static SKIP_REASON: RefCell<Option<String>> = const { RefCell::new(None) };
    static PANIC_LOCATION: RefCell<String> = const { RefCell::new(String::new()) };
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
            match OWN_DANGER.try_with(|own| own.get().cloned()) {
                Ok(Some(own)) => own.store(true, Ordering::SeqCst),
                _ => drop(STRAY_DANGERS.fetch_add(1, Ordering::SeqCst)),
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

/// A test that hangs is left behind with its thread.
pub(super) fn attempt(name: &str, row: &Row) -> Outcome {
    let (sender, ended) = mpsc::channel();
    let (body, timeout) = (row.body.clone(), row.lane.watchdog());
    let (danger, strays) = (Arc::new(AtomicBool::new(false)), STRAY_DANGERS.load(Ordering::SeqCst));
    let own_danger = Arc::clone(&danger);
    let notes = TestNotes::begin(name);
    let own_notes = notes.clone();
    let run = move || {
        own_notes.claim_this_thread();
        OWN_DANGER.with(|own| drop(own.set(own_danger)));
        drop(sender.send(match catch_unwind(AssertUnwindSafe(&*body)) {
            Err(payload) if !payload.is::<MissingServer>() => Err((PANIC_LOCATION.take(), message_of(&*payload))),
            _ => Ok(SKIP_REASON.take().map_or(Outcome::Passed, Outcome::Skipped)),
        }));
    };
    thread::Builder::new()
        .name(name.to_owned())
        .spawn(run)
        .expect("a thread");
    let hung = |_| {
        Err((
            "the watchdog".to_owned(),
            format!("the test has not ended after {timeout:?}"),
        ))
    };
    let ended = ended.recv_timeout(timeout).unwrap_or_else(hung);
    ended.unwrap_or_else(|(location, message)| Outcome::Failed {
        location,
        message: message + "\n" + &notes.text(),
        may_be_inconclusive: !danger.load(Ordering::SeqCst) && STRAY_DANGERS.load(Ordering::SeqCst) == strays,
    })
}
