//! Runs one test once, on a thread of its own.

use std::any::Any;
use std::cell::RefCell;
use std::fmt::Display;
use std::panic::{self, AssertUnwindSafe, catch_unwind};
use std::sync::mpsc;
use std::thread;

use super::Row;
use super::gate::assert_servers_are_allowed;

/// A failure whose message has one of these may show two holders or a falling token, which no stall excuses.
///
/// `Error::Busy` and `try_` are in the text of a failed assertion that a second caller is refused.
const SIGNS_OF_DANGER: [&str; 6] = ["two hold", "overlap", "token", "guard {", "error::busy", "try_"];

thread_local! {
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

/// Makes each thread remember where it panicked last.
pub(super) fn record_panic_locations() {
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        let location = panic.location().map(ToString::to_string).unwrap_or_default();
        // The thread may be ending.
        let _ = PANIC_LOCATION.try_with(|last| last.replace(location));
        print(panic);
    }));
}

#[derive(Debug)]
pub(super) enum Outcome {
    Passed,
    Skipped(String),
    Failed { location: String, message: String },
}

impl Outcome {
    /// Whether it is a failure that a stall of the machine may have caused.
    pub(super) fn may_be_void(&self) -> bool {
        let Self::Failed { message, .. } = self else {
            return false;
        };
        let message = message.to_lowercase();
        !SIGNS_OF_DANGER.iter().any(|sign| message.contains(sign))
    }
}

/// A test that hangs is left behind with its thread.
pub(super) fn attempt(name: &str, row: &Row) -> Outcome {
    let (sender, outcome) = mpsc::channel();
    let (body, limit) = (row.body.clone(), row.lane.watchdog());
    let run = move || {
        drop(sender.send(match catch_unwind(AssertUnwindSafe(&*body)) {
            Err(payload) if !payload.is::<MissingServer>() => Outcome::Failed {
                location: PANIC_LOCATION.take(),
                message: message_of(&*payload),
            },
            _ => SKIP_REASON.take().map_or(Outcome::Passed, Outcome::Skipped),
        }));
    };
    thread::Builder::new()
        .name(name.to_owned())
        .spawn(run)
        .expect("a thread");
    outcome.recv_timeout(limit).unwrap_or_else(|_| Outcome::Failed {
        location: "the watchdog".to_owned(),
        message: format!("the test has not ended after {limit:?}"),
    })
}
