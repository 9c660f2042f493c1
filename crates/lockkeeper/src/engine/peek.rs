//! Reads many mutexes, to find the free ones.

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, StreamExt};

use super::{Busy, StepError};
use crate::base::name::Name;

/// The most names of one request.
pub(crate) const PEEK_BATCH: usize = 100;

/// The most names that await a reply. The reads overlap, so that a silent shard does not hold up the others.
const PEEKS_IN_FLIGHT: usize = 500;

/// The index of each name and what was found there, in the order of the replies. `None` means that it is free.
pub(crate) type Peeks<'a> = BoxStream<'a, (usize, Result<Option<Occupied>, StepError>)>;

/// A mutex that is not free.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Occupied {
    pub(crate) busy: Busy,
    /// A number that changes with the holder. `None` if the engine signals only releases, which says as much.
    pub(crate) turn: Option<u64>,
}

impl Occupied {
    /// `time_left` is in milliseconds.
    pub(crate) fn until(time_left: Option<u64>) -> Self {
        let busy = Busy::until(time_left);
        Self { busy, turn: None }
    }
}

/// Calls `read` for each batch of `size` names. It returns one result for each of them, or an error for all.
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
                Err(error) => (index, Err(StepError::none(error.cause.clone()))),
            }))
        })
    });
    let replies = stream::iter(batches).buffer_unordered(PEEKS_IN_FLIGHT / size);
    replies.flatten().boxed()
}
