//! The library's integration tests, in one binary. `tests/README.md` maps cases to tests.

mod attacks;
mod callers;
mod carrying;
mod catalogue;
mod cluster;
mod cluster_mixed;
mod cluster_multi;
mod conformance;
mod connecting;
mod consensus;
mod doctor;
mod fairness;
mod faults;
mod holders;
mod lifecycle;
mod listing;
mod lost_replies;
mod managed;
mod manual_clock;
mod observing;
mod package;
mod quorum;
mod scripts;
mod security;
mod structure;
mod topologies;
mod virtual_time;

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
