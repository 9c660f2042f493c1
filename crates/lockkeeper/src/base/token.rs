//! Fencing tokens.

use std::fmt;

/// A fencing token, with which a resource rejects late writes of former holders.
///
/// The tokens of a name strictly increase from grant to grant, across all processes. They are based on the server's
/// time in microseconds, so they keep increasing even if the counter is lost. Store the highest token seen with your
/// data, and reject any write with a lower token.
///
/// ```
/// # tokio_test_like(async {
/// let keeper = lockkeeper::Keeper::embedded();
/// let first = keeper.mutex("report").lock().await?.token();
/// let second = keeper.mutex("report").lock().await?.token();
/// assert!(second > first);
/// # Ok::<(), lockkeeper::Error>(()) });
/// # fn tokio_test_like<F: Future<Output = Result<(), lockkeeper::Error>>>(work: F) {
/// #     tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work).unwrap();
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(u64);

impl Token {
    pub(crate) const fn new(value: u64) -> Self {
        Self(value)
    }

    /// The token's value. It is below 2^53, so a 64-bit float represents it exactly.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
