//! Keeps what a test reports, such as its seed and its panics, to show it only if the test fails.

use std::cell::OnceCell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;

/// Like `println!`, but the runner shows the line only if the test fails, or with `--nocapture`.
#[macro_export]
macro_rules! note {
    ($($message:tt)+) => {
        $crate::lanes::add_note(format!($($message)+))
    };
}

static IS_CAPTURING: AtomicBool = AtomicBool::new(false);
static NOTES: Mutex<Vec<Note>> = Mutex::new(Vec::new());

thread_local! {
    static TEST: OnceCell<String> = const { OnceCell::new() };
}

struct Note {
    /// Unknown on a thread that a test has started.
    test: Option<String>,
    text: String,
}

fn notes() -> MutexGuard<'static, Vec<Note>> {
    NOTES.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(super) fn capture() {
    IS_CAPTURING.store(true, Ordering::Relaxed);
}

#[doc(hidden)]
pub fn add_note(text: String) {
    // A panic of the main thread is the runner's own, and ends the program.
    if IS_CAPTURING.load(Ordering::Relaxed) && thread::current().name() != Some("main") {
        let test = TEST.try_with(|test| test.get().cloned()).ok().flatten();
        notes().push(Note { test, text });
    } else {
        println!("{text}");
    }
}

/// The notes of one run of a test.
#[derive(Clone)]
pub(super) struct TestNotes {
    test: String,
    first: usize,
}

impl TestNotes {
    pub(super) fn begin(test: &str) -> Self {
        Self {
            test: test.to_owned(),
            first: notes().len(),
        }
    }

    pub(super) fn claim_this_thread(self) {
        TEST.with(|test| drop(test.set(self.test)));
    }

    /// The test's own notes, and those that threads of unknown tests have made meanwhile.
    pub(super) fn text(&self) -> String {
        let notes = notes();
        notes[self.first..]
            .iter()
            .filter(|note| note.test.as_ref().is_none_or(|test| *test == self.test))
            .flat_map(|note| ["\n", &note.text])
            .collect()
    }
}
