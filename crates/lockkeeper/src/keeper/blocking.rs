//! The keeper's methods for synchronous code: connecting, closing, and blocking on any other call.
//!
//! `object/blocking.rs` has the blocking methods of the locks.

use std::time::Duration;

use super::{CloseReport, Keeper, KeeperBuilder};
use crate::error::Error;
use crate::service::parking::{block_on, block_on_alone};

impl Keeper {
    /// Like [`connect`](Self::connect), for synchronous code.
    ///
    /// # Errors
    /// The errors of [`connect`](Self::connect), and [`Error::Invalid`] on a thread that runs async tasks.
    pub fn blocking_connect(url: &str) -> Result<Self, Error> {
        Self::builder().blocking_connect(url)
    }

    /// Like [`close`](Self::close), for synchronous code.
    ///
    /// # Errors
    /// [`Error::Invalid`] on a thread that runs async tasks.
    #[inline]
    pub fn blocking_close(&self) -> Result<CloseReport, Error> {
        block_on(&self.core, self.close())
    }

    /// Like [`close_within`](Self::close_within), for synchronous code.
    ///
    /// # Errors
    /// [`Error::Invalid`] on a thread that runs async tasks.
    #[inline]
    pub fn blocking_close_within(&self, timeout: Duration) -> Result<CloseReport, Error> {
        block_on(&self.core, self.close_within(timeout))
    }

    /// Blocks the calling thread until `future` completes, so that synchronous code can use every object.
    ///
    /// Mutexes and read-write locks also have methods such as [`blocking_lock`](crate::Mutex::blocking_lock). An
    /// [embedded](Self::embedded) keeper that was created inside a runtime needs that runtime to keep running.
    ///
    /// # Errors
    /// The errors of the future, and [`Error::Invalid`] on a thread that runs async tasks. Use `.await` there.
    ///
    /// # Examples
    /// ```
    /// let keeper = lockkeeper::Keeper::embedded();
    /// let latch = keeper.latch("lock:started");
    /// keeper.block_on(latch.try_set_count(1))?;
    /// assert_eq!(keeper.block_on(latch.count_down())?, 0);
    /// # Ok::<(), lockkeeper::Error>(())
    /// ```
    pub fn block_on<T, E: From<Error>>(&self, future: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        // The future's timers and tasks would need the keeper's thread.
        self.core.check_not_inherited()?;
        block_on(&self.core, future)?
    }
}

impl KeeperBuilder {
    /// Like [`connect`](Self::connect), for synchronous code.
    ///
    /// # Errors
    /// The errors of [`connect`](Self::connect), and [`Error::Invalid`] on a thread that runs async tasks.
    pub fn blocking_connect(self, url: &str) -> Result<Keeper, Error> {
        // No keeper exists yet, so this blocks with a temporary runtime instead of the keeper's own.
        block_on_alone(self.connect(url))?
    }
}
