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
    tutorial connecting leases mutexes reading semaphores fleets recipes fencing cancellation testing failover managed
    postgres consensus kubernetes redisson switching moving security observing
}

#[cfg(test)]
mod tests;

/// Runs the code in the crate's README as a doctest.
#[cfg(doctest)]
#[doc = include_str!("../../README.md")]
struct CrateReadme;
