#![doc = include_str!("rustdoc-links.txt")]
#![doc = include_str!("README.md")]

// Lets the chapters link to the API by short names.
#[cfg(doc)]
use crate::*;

/// Declares a module for each chapter.
///
/// A chapter ends with link definitions that work on a code host. Markdown uses the first definition of a label, so
/// `rustdoc-links.txt` overrides them here.
macro_rules! chapters {
    ($($chapter:ident)*) => {$(
        #[doc = include_str!("rustdoc-links.txt")]
        #[doc = include_str!(concat!(stringify!($chapter), ".md"))]
        pub mod $chapter {}
    )*};
}

chapters! {
    tutorial connecting testing redisson switching mutexes leases cancellation fencing detached_holds
    read_write_locks semaphores latches_and_barriers leaders jobs recipes failover managed postgres
    etcd_and_zookeeper kubernetes shutdown monitoring security maintenance migration timeouts limitations
}

#[cfg(test)]
mod tests;

/// Runs the code in the crate's README as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct CrateReadme;
