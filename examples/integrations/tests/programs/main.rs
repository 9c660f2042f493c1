//! Runs the examples that need a database or several processes. `.ci/examples` runs the others.

#[macro_use]
extern crate lockkeeper_testkit;

mod lifecycle;
mod log;
mod replica;
mod service;

use std::net::SocketAddr;
use std::process::Command;

use lockkeeper_testkit::lanes::main;
use lockkeeper_testkit::{Ensemble, PostgresServer, RedisServer, Store};

/// Runs `test` with the URL and the address of each store. Replicas mostly wait, so the stores run side by side.
async fn on_each_store(test: impl AsyncFn(String, SocketAddr)) {
    let redis = RedisServer::start();
    let postgres = PostgresServer::shared().await;
    let etcd = Ensemble::shared(Store::Etcd).await;
    let zookeeper = Ensemble::shared(Store::ZooKeeper).await;
    tokio::join!(
        test(redis.url(), redis.address()),
        test(postgres.fresh_url(), postgres.address()),
        test(etcd.fresh_url(), etcd.address(0)),
        test(zookeeper.fresh_url(), zookeeper.address(0)),
    );
}

#[test(stores)]
async fn fencing_on_postgres_works_with_locks_there_and_on_redis() {
    let redis = RedisServer::start();

    // Without `LOCKKEEPER_URL`, the example keeps its locks in the database. It checks its own results.
    for lock_url in [None, Some(redis.url())] {
        let database = PostgresServer::start().await;
        let mut example = Command::new(env!("CARGO_BIN_EXE_fencing_postgres"));
        example.env("DATABASE_URL", database.url());

        let output = example
            .envs(lock_url.map(|url| ("LOCKKEEPER_URL", url)))
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}
