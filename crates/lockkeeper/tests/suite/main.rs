//! The library's integration tests, in one binary. `tests/README.md` says how they are sorted.

mod chaos;
mod conformance;
mod faults;
mod fixture;
mod model;
mod repository;

/// Runs each named case in both layouts.
macro_rules! in_both_layouts {
    ($($case:ident),* $(,)?) => {
        mod redisson { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() { super::$case(lockkeeper::Layout::Redisson).await; }
        )* }
        mod plain { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() { super::$case(lockkeeper::Layout::Plain).await; }
        )* }
    };
}
use in_both_layouts;
