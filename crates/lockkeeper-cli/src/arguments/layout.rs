//! The values of `--layout`.

use clap::ValueEnum;

/// How the lock is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Layout {
    /// A hash, compatible with Redisson
    Redisson,
    /// One string, SET NAME value NX PX, as used by rslock and most other libraries
    Plain,
}
