//! The test runner. A *case* is a test function, and may run with several values. Each such run is a *row* of one
//! table. Every row belongs to a *lane*, a class of tests that need similar servers and time.
//!
//! A test program sets `harness = false`, declares `#[macro_use] extern crate lockkeeper_testkit;` and calls
//! [`main`]. That replaces the attribute `#[test]`, whose arguments then add a function's rows to the table:
//!
//! | attribute | rows |
//! |---|---|
//! | `#[test]` | one in [`Lane::Model`] |
//! | `#[test(wire)]` | one in that lane |
//! | `#[test(wire = [A], stores = [B, C])]` | one for each value, which the function gets as its argument |
//! | `#[test(on = table)]` | those that `table.rows(function)` returns |
//! | `#[test(worker)]` | none: other tests start the function as a process, with [`worker`] |
//!
//! An async function gets a runtime with one thread. The argument `paused` pauses its clock, and `multi_thread` gives
//! it two worker threads. Do not use `#[tokio::test]` in such a program, because the compiler would silently drop the
//! test. One of the repository's checks rejects it.
//!
//! # Builds
//!
//! The library's unit tests and its `suite` have every case only in the *full build*, with the `__full-tests` feature.
//! In their *basic build*, the attribute leaves out the cases that have no row in [`Lane::Model`] or [`Lane::Wire`].
//! The runner then refuses another lane, and a filter that names another store than Redis.
//!
//! # Settings
//!
//! | variable | meaning | default |
//! |---|---|---|
//! | `LOCKKEEPER_LANES` | the lanes to run, separated by commas, or `all` for all but `packets` | `model` |
//! | `LOCKKEEPER_SLICE` | `2/6` runs the second sixth of [`Lane::Long`] | all of it |
//! | `LOCKKEEPER_SLOWEST` | how many of the slowest tests are printed | 20 |
//! | `LOCKKEEPER_WATCHDOG_SECONDS` | when a test counts as hung | 120 to 600, by lane |

mod attempt;
mod gate;
mod lane;
mod notes;
mod runner;
mod selection;
mod stalls;

use std::fmt::{self, Debug};
use std::pin::Pin;
use std::process::Command;
use std::sync::Arc;

#[doc(hidden)]
pub use inventory::submit;
use tokio::runtime::Builder;

pub use self::attempt::{TIMEOUT_PREFIX, extend_watchdog, panic_of, run_length, skip};
pub(crate) use self::attempt::{before_a_server_starts, is_in_our_runner};
pub use self::lane::Lane;
pub use self::notes::add_note;
pub use self::runner::main;

/// The argument that makes a test program run a worker instead of its tests.
const WORKER_FLAG: &str = "--worker";

/// A function with the attribute `#[test]`.
#[doc(hidden)]
#[derive(Debug)]
pub struct Case {
    pub path: &'static str,
    pub add_rows: fn(&mut Vec<Row>),
}

/// A case that the basic build has left out.
#[doc(hidden)]
#[derive(Debug)]
pub struct UnbuiltCase {
    pub path: &'static str,
}

/// A function with the attribute `#[test(worker)]`.
#[doc(hidden)]
#[derive(Debug)]
pub struct Worker {
    pub path: &'static str,
    pub body: fn(),
}

inventory::collect!(Case);
inventory::collect!(UnbuiltCase);
inventory::collect!(Worker);

/// A command that runs this program's `#[test(worker)]` function. `path` starts below the crate's root.
///
/// # Panics
///
/// If the path of this program is unknown.
#[must_use]
pub fn worker(path: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("the path of this program"));
    command.args([WORKER_FLAG, path]);
    command
}

/// One run of a case.
#[derive(Clone)]
pub struct Row {
    lane: Lane,
    /// What tells the row from the others of its case. It is empty for a case's only row.
    label: String,
    body: Arc<dyn Fn() + Send + Sync>,
}

impl Row {
    /// A row whose name is that of its case, followed by `label`.
    pub fn new(lane: Lane, label: String, body: impl Fn() + Send + Sync + 'static) -> Self {
        let body = Arc::new(body);
        Self { lane, label, body }
    }

    /// The only row of a case.
    #[must_use]
    pub fn only(lane: Lane, body: fn()) -> Self {
        Self::new(lane, String::new(), body)
    }

    /// A row for each value, with its [`label`].
    pub fn each<T>(lane: Lane, values: impl IntoIterator<Item = T>, body: fn(T)) -> Vec<Self>
    where
        T: Clone + Debug + Send + Sync + 'static,
    {
        let row = |value: T| Self::new(lane, label(&value), move || body(value.clone()));
        values.into_iter().map(row).collect()
    }
}

impl Debug for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}] {}", self.lane, self.label)
    }
}

/// The words of a value's `Debug` output, in lower case and joined by underscores.
#[must_use]
pub fn label(value: &dyn Debug) -> String {
    let text = format!("{value:?}").to_lowercase();
    let words = text.split(|one: char| !one.is_alphanumeric());
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("_")
}

/// The kind of tokio runtime that an async test gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Runtime {
    /// One thread, in real time.
    CurrentThread,
    /// One thread, in virtual time.
    Paused,
    /// Two worker threads, in real time.
    MultiThread,
}

impl Runtime {
    /// Builds the runtime.
    ///
    /// # Panics
    ///
    /// If the system has no threads or file descriptors left.
    #[must_use]
    pub fn build(self) -> tokio::runtime::Runtime {
        let runtime = match self {
            Self::MultiThread => Builder::new_multi_thread().worker_threads(2).enable_all().build(),
            _ => Builder::new_current_thread()
                .enable_all()
                .start_paused(self == Self::Paused)
                .build(),
        };
        runtime.expect("a runtime")
    }

    /// Runs a test on a new runtime. The test is boxed, so that tokio's code is compiled once for all tests.
    pub fn block_on(self, test: Pin<Box<dyn Future<Output = ()> + '_>>) {
        self.build().block_on(test);
    }
}
