//! Runs the examples that need a database or several processes. `.ci/examples` runs the others.

#[macro_use]
extern crate lockkeeper_testkit;

mod service;

use std::process::Command;

use lockkeeper_testkit::lanes::main;
use lockkeeper_testkit::{PostgresServer, RedisServer};

#[test(stores)]
async fn fencing_on_postgres_works_with_locks_there_and_on_redis() {
    let redis = RedisServer::start();
    for lock_url in [None, Some(redis.url())] {
        let database = PostgresServer::start().await;
        let mut example = Command::new(env!("CARGO_BIN_EXE_fencing_postgres"));
        example.env("DATABASE_URL", database.url()).env_remove("REDIS_URL");
        let output = example.envs(lock_url.map(|url| ("REDIS_URL", url))).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}
