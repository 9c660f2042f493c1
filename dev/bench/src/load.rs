//! Describes the load that one worker process generates: tasks that lock and unlock in a loop.

use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use clap::{Args, ValueEnum};

/// The size of a semaphore. The Java worker has the same number.
pub(crate) const PERMITS: u32 = 128;

/// The size of a small or counting semaphore. The Java worker has the same number.
pub(crate) const FEW_PERMITS: u32 = 4;

/// The length of [`Section::Sleep`]. The Java worker has the same number.
pub(crate) const SLEEP: Duration = Duration::from_millis(20);

/// The length of [`Section::Work`]. The other workers have the same number.
pub(crate) const WORK: Duration = Duration::from_millis(5);

/// The longest pause of [`Section::WorkThenPause`]. The other workers have the same number.
pub(crate) const LONGEST_PAUSE: Duration = Duration::from_millis(80);

/// The longest pause of [`Section::WorkThenShortPause`]. The Java worker has the same number.
pub(crate) const LONGEST_SHORT_PAUSE: Duration = Duration::from_millis(20);

/// How long a [`Section::Transaction`] sleeps on the server, in milliseconds.
pub(crate) const TRANSACTION_MS: RangeInclusive<u32> = 3..=7;

/// The parameters of a load. It displays as the words of a worker's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Args)]
#[group(skip)]
pub(crate) struct Load {
    pub(crate) object: Object,
    pub(crate) tasks: u32,
    pub(crate) names: Names,
    pub(crate) section: Section,
}

/// The kind of lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "verbatim")]
pub(crate) enum Object {
    Mutex,
    /// A mutex whose guard is dropped instead of unlocked. rslock must be unlocked, and only serves for comparison.
    DroppedMutex,
    /// A mutex that is locked with the blocking calls, by a thread for each task. Only for new names without work.
    BlockingMutex,
    /// A mutex that is locked, detached and released.
    DetachedMutex,
    /// A detached hold that is extended by a short time, which its time left covers. Nothing is released.
    CoveredExtension,
    /// A mutex that is locked, detached, extended by a longer time and released.
    LongerExtension,
    /// A mutex that is locked, detached, resumed and unlocked.
    ResumedMutex,
    FairMutex,
    /// A multi mutex of ten names.
    TenMutexes,
    /// A semaphore with [`PERMITS`] leased permits.
    Semaphore,
    /// A semaphore with [`FEW_PERMITS`] leased permits.
    SmallSemaphore,
    /// A semaphore with [`FEW_PERMITS`] permits that have no lease.
    CountingSemaphore,
    /// A multi lock of two among ten names, drawn for each pair. Its holders are not counted.
    TwoOfTen,
    ReadLock,
    WriteLock,
    /// A read-write lock that the first task reads and the others write. Only the reader's waits count.
    OneReader,
    /// A read-write lock on which a random tenth of the pairs write.
    MostlyRead,
    Latch,
    Barrier,
}

impl Object {
    /// Whether the tasks wait for its [opening](crate::opening), instead of holding it.
    pub(crate) const fn opens(self) -> bool {
        matches!(self, Self::Latch | Self::Barrier)
    }
}

/// Which names the tasks lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "verbatim")]
pub(crate) enum Names {
    /// All tasks contend for one name.
    One,
    /// Each task has a name of its own and keeps its handle.
    PerTask,
    /// Each pair has a new name and a new handle.
    Fresh,
}

/// What a task does while it holds the lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "verbatim")]
pub(crate) enum Section {
    Empty,
    /// Yields to the scheduler once.
    Yield,
    /// Reads and writes a counter on the Redis server.
    TwoRoundTrips,
    /// Updates a row on the PostgreSQL server, in a transaction that sleeps for a random one of [`TRANSACTION_MS`].
    Transaction,
    /// Sleeps for [`SLEEP`].
    Sleep,
    /// Blocks a thread for [`WORK`].
    Work,
    /// Like `Work`. After the release, the task pauses for a random time up to [`LONGEST_PAUSE`].
    WorkThenPause,
    /// The same, with pauses up to [`LONGEST_SHORT_PAUSE`].
    WorkThenShortPause,
}

impl Load {
    /// A load on ordinary mutexes.
    pub(crate) const fn new(tasks: u32, names: Names, section: Section) -> Self {
        Self {
            object: Object::Mutex,
            tasks,
            names,
            section,
        }
    }

    /// The same load on another object.
    pub(crate) const fn on(self, object: Object) -> Self {
        Self { object, ..self }
    }

    /// The same load, with guards that are dropped.
    pub(crate) const fn dropping(self) -> Self {
        self.on(Object::DroppedMutex)
    }

    /// The same load, without any sleeps or pauses.
    pub(crate) const fn without_work(self) -> Self {
        let section = match self.section {
            Section::Empty | Section::Yield | Section::TwoRoundTrips => self.section,
            _ => Section::Empty,
        };
        Self { section, ..self }
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} {} {:?} {:?}",
            self.object, self.tasks, self.names, self.section
        )
    }
}
