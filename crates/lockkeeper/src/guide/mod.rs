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
    ($($(#[$attribute:meta])* $chapter:ident)*) => {$(
        $(#[$attribute])*
        #[doc = include_str!("rustdoc-links.txt")]
        #[doc = include_str!(concat!(stringify!($chapter), ".md"))]
        pub mod $chapter {}
    )*};
}

chapters! {
    tutorial connecting testing redisson mutexes leases cancellation fencing detached_holds read_write_locks
    semaphores latches_and_barriers leaders recipes failover managed etcd_and_zookeeper kubernetes shutdown
    monitoring security maintenance migration timeouts limitations

    // Their examples use PostgreSQL's driver.
    #[cfg(any(not(doctest), feature = "postgres"))] jobs
    #[cfg(any(not(doctest), feature = "postgres"))] postgres
    #[cfg(any(not(doctest), feature = "postgres"))] switching
}

#[cfg(test)]
mod tests;

/// Runs the code in the crate's README as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct CrateReadme;
