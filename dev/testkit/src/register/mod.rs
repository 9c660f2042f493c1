//! A shared value for a lock to protect.
//!
//! A [`Register`] accepts two kinds of writes. A *guarded* write carries a fencing token and is refused after a higher
//! token was seen, so a former holder does no harm. A *blind* write always succeeds, and the register counts the
//! updates that it overwrote. That count measures the harm of a lock without fencing. A [`RegisterServer`] shares one
//! register between processes.

mod client;
mod server;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use client::RegisterClient;
pub use server::RegisterServer;

/// A value together with its version, which rises with every write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reading {
    /// The value.
    pub value: i64,
    /// How many writes there were before.
    pub version: u64,
}

/// The error of a guarded write whose token is lower than an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stale {
    /// The highest token seen.
    pub highest: u64,
}

/// The counters of a register.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Tally {
    /// Accepted writes, guarded or blind.
    pub writes: u64,
    /// Blind writes that overwrote a change which their writer had not read.
    pub lost_updates: u64,
    /// Guarded writes that were refused.
    pub refused_stale: u64,
}

#[derive(Debug, Default)]
struct State {
    value: i64,
    version: u64,
    highest_token: u64,
    tally: Tally,
}

impl State {
    fn take(&mut self, value: i64) {
        self.value = value;
        self.version += 1;
        self.tally.writes += 1;
    }
}

/// An integer, initially 0, that counts writes and lost updates.
#[derive(Debug, Default)]
pub struct Register {
    state: Mutex<State>,
}

impl Register {
    /// A register with the value 0.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The value now.
    #[must_use]
    pub fn read(&self) -> Reading {
        let state = self.state();
        Reading {
            value: state.value,
            version: state.version,
        }
    }

    /// Writes without fencing. Returns `false` if this overwrote a change made since `seen`.
    pub fn write(&self, seen: Reading, value: i64) -> bool {
        let mut state = self.state();
        let kept = state.version == seen.version;
        state.tally.lost_updates += u64::from(!kept);
        state.take(value);
        kept
    }

    /// Writes only if `token` is at least the highest seen so far.
    ///
    /// # Errors
    ///
    /// [`Stale`] if it is lower; nothing is changed then.
    pub fn write_guarded(&self, token: u64, value: i64) -> Result<(), Stale> {
        let mut state = self.state();
        if token < state.highest_token {
            state.tally.refused_stale += 1;
            return Err(Stale {
                highest: state.highest_token,
            });
        }
        state.highest_token = token;
        state.take(value);
        Ok(())
    }

    /// Returns the current counters.
    #[must_use]
    pub fn tally(&self) -> Tally {
        self.state().tally
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
