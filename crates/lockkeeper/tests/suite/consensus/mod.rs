//! Tests on real etcd and ZooKeeper servers. `./test --consensus` also runs the ignored ones, which are slow.

mod etcd;
mod objects;
mod zookeeper;

/// Runs each named case on both stores. A case takes a `Store`, and its name may follow attributes such as `#[ignore]`.
#[allow(unused_macros)]
macro_rules! on_both_stores {
    ($($(#[$attribute:meta])* $case:ident),* $(,)?) => {
        mod etcd { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            $(#[$attribute])*
            async fn $case() { super::$case(lockkeeper_testkit::Store::Etcd).await; }
        )* }
        mod zookeeper { $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            $(#[$attribute])*
            async fn $case() { super::$case(lockkeeper_testkit::Store::ZooKeeper).await; }
        )* }
    };
}
#[allow(unused_imports)]
use on_both_stores;
