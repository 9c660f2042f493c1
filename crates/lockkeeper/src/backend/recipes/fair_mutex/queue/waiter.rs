//! Reads a waiter's owner id, which is all that another caller's step knows about that waiter.
//!
//! | waiter | owner id |
//! |---|---|
//! | Redisson | `uuid:thread`, with a short thread id |
//! | Lockkeeper | `uuid:number`, with a number of 19 digits |
//! | Lockkeeper, if it accepts a hand-off | `uuid:number:ttl` |

use crate::backend::recipes::stored::is_digits;

const NUMBER_DIGITS: usize = 19;

/// Bounds the length of the suffix `:ttl`.
pub(super) const MAX_SUFFIX_LEN: usize = 10;

/// The library that a waiter uses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WaiterKind {
    Lockkeeper,
    Redisson,
}

impl WaiterKind {
    pub(super) fn of(waiter: &str) -> Self {
        match process_of(waiter) {
            Some(_) => Self::Lockkeeper,
            None => Self::Redisson,
        }
    }
}

/// The process id of a Lockkeeper waiter, or `None` for a Redisson waiter.
pub(crate) fn process_of(waiter: &str) -> Option<&str> {
    let (process, rest) = waiter.split_once(':')?;
    (rest.bytes().take_while(u8::is_ascii_digit).count() == NUMBER_DIGITS).then_some(process)
}

/// The TTL with which the lock is handed off to this waiter, or `None` if the waiter accepts no hand-off.
pub(crate) fn handoff_ttl(waiter: &str) -> Option<u64> {
    let ttl = process_of(waiter).and(waiter.splitn(3, ':').nth(2))?;
    let is_valid = is_digits(ttl) && !ttl.starts_with('0') && ttl.len() < MAX_SUFFIX_LEN;
    ttl.parse().ok().filter(|_| is_valid)
}
