//! The results of a call that contacts every server of a deployment, and continues if one of them fails.

use std::ops::Deref;

/// One result for each server of a deployment. It dereferences to a slice.
///
/// A call that returns this type succeeds even if some of the results report a problem. So unlike a `Vec`, it is
/// `#[must_use]`.
///
/// # Examples
/// ```
/// use lockkeeper::{Error, PerServer};
///
/// fn first_error(loaded: PerServer<(String, Result<(), Error>)>) -> Result<(), Error> {
///     loaded.into_iter().try_for_each(|(_server, result)| result)
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "the call succeeds even if a server has a problem, so check each result"]
pub struct PerServer<T>(pub(crate) Vec<T>);

impl<T> PerServer<T> {
    /// Returns the results, in the same order.
    #[must_use]
    pub fn into_vec(self) -> Vec<T> {
        self.0
    }
}

impl<T> Deref for PerServer<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<T> IntoIterator for PerServer<T> {
    type Item = T;
    type IntoIter = std::vec::IntoIter<T>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a, T> IntoIterator for &'a PerServer<T> {
    type Item = &'a T;
    type IntoIter = std::slice::Iter<'a, T>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.iter()
    }
}
