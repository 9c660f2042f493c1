//! Independent masters, of which a majority decides: real servers, each behind a proxy of its own.

mod absent;
mod contention;
mod majority;
mod minority;
mod multi;
mod peers;
mod restarts;
mod setup;

/// Runs each named case on three nodes in Redisson's layout, and on five in the plain one.
macro_rules! on_quorums {
    ($($case:ident),* $(,)?) => {
        mod three_redisson { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() { super::$case(crate::fixture::Bed::quorum(3, lockkeeper::Layout::Redisson)).await; }
        )* }
        mod five_plain { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $case() { super::$case(crate::fixture::Bed::quorum(5, lockkeeper::Layout::Plain)).await; }
        )* }
    };
}
use on_quorums;
