//! Reads many mutexes at once, to find the free ones. Such a read is called a *peek*.
//!
//! A peek changes and reserves nothing. It serves callers that want any one of several mutexes (`service/sets/`). The
//! engines implement `Engine::peek` with [`peek_in_batches`].

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};

use super::{Busy, Inspection, StepError};
use crate::base::lease::whole_milliseconds;
use crate::base::name::Name;

/// The most names that one request reads.
pub(crate) const PEEK_BATCH: usize = 100;

/// The most names whose reads are in flight. The reads overlap, so that a silent shard does not delay the others.
const PEEKS_IN_FLIGHT: usize = 500;

/// The results of a peek, in the order of the replies.
///
/// Each item has the index of a name, and the state of that mutex. `Ok(None)` means that the mutex is free.
pub(crate) type Peeks<'a> = BoxStream<'a, (usize, Result<Option<Occupied>, StepError>)>;

/// A mutex that is not known to be free.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Occupied {
    /// When the mutex may be free, in the form of a busy reply to an acquire.
    pub(crate) busy: Busy,
    /// A number that changes whenever the mutex gets a new holder.
    ///
    /// A contended mutex may pass straight from one holder to the next, so that no peek finds it free. By comparing
    /// this number between two peeks, the caller can tell such a series of holds from one long hold. A waiter for any
    /// of several mutexes can then leave a queue that is stuck for one that advances.
    ///
    /// Only the stores with sessions set it. They signal every change under a name, such as a new waiter, so a signal
    /// there does not imply a new holder. The other engines, such as Redis, leave it `None`. Their signals announce
    /// releases, so the caller counts those instead.
    pub(crate) turn: Option<u64>,
    /// Whether the mutex may be free after all, depending on nodes of a quorum that have not replied.
    pub(crate) is_undecided: bool,
}

impl Occupied {
    /// A mutex whose hold expires in `time_left_ms` milliseconds. Pass `None` if no expiry is known.
    pub(crate) fn until(time_left_ms: Option<u64>) -> Self {
        Self {
            busy: Busy::until(time_left_ms),
            turn: None,
            is_undecided: false,
        }
    }

    /// The state of an inspected mutex. `None` if it is free.
    pub(super) fn of(found: &Inspection) -> Option<Self> {
        if found.is_undecided {
            return Some(Self {
                is_undecided: true,
                ..Self::until(None)
            });
        }

        let holder = found.holders.first()?;
        Some(Self::until(holder.time_left.map(whole_milliseconds)))
    }
}

/// Splits `names` into batches of `size`, and calls `read` for several batches at a time.
///
/// `read` returns one result for each name of its batch, or one error for the whole batch.
pub(crate) fn peek_in_batches<'a, F>(
    names: &'a [Name],
    size: usize,
    read: impl Fn(&'a [Name]) -> F + Send + 'a,
) -> Peeks<'a>
where
    F: Future<Output = Result<Vec<Option<Occupied>>, StepError>> + Send + 'a,
{
    peek_boxed(names, size, Box::new(move |batch| read(batch).boxed()))
}

type BatchRead<'a> = dyn Fn(&'a [Name]) -> BoxFuture<'a, Result<Vec<Option<Occupied>>, StepError>> + Send + 'a;

/// The part of [`peek_in_batches`] that is compiled once for all engines.
fn peek_boxed<'a>(names: &'a [Name], size: usize, read: Box<BatchRead<'a>>) -> Peeks<'a> {
    let batches = (0..names.len()).step_by(size).map(move |start| {
        let indices = start..names.len().min(start + size);
        read(&names[indices.clone()]).map(move |found| {
            stream::iter(indices.map(move |index| match &found {
                Ok(found) => (index, Ok(found[index - start])),
                // Each name of the batch gets the error. A peek only reads, so its failure has no effect.
                Err(error) => (index, Err(StepError::none(error.cause.clone()))),
            }))
        })
    });

    let replies = stream::iter(batches).buffer_unordered(PEEKS_IN_FLIGHT / size);
    replies.flatten().boxed()
}
