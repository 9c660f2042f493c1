//! Compares the model's replies with those of real servers, sentinels and clusters.

mod likeness;
mod scripts;
mod states;
mod tour;

use std::thread;

use lockkeeper_redis_model::Release;
use lockkeeper_testkit::{RedisFeature, RedisServer};
use redis::aio::MultiplexedConnection;
use redis::{Cmd, Value};

use crate::fixture::in_virtual_time;

/// Runs the model's half of a test on a thread of its own, because its clock is paused.
fn on_the_model<T: Send>(half: impl AsyncFnOnce() -> T + Send) -> T {
    thread::scope(|scope| scope.spawn(|| in_virtual_time(half())).join().unwrap())
}

/// Skips the test on servers before Redis 7, of which there is no model.
fn require_redis_7() {
    RedisFeature::SubcommandRules.require();
}

fn release_of(server: &RedisServer) -> Release {
    if server.version().at_least(7, 2) {
        Release::Redis72
    } else {
        Release::Redis70
    }
}

/// Speaks RESP3, as a keeper does.
async fn connect(server: &RedisServer) -> MultiplexedConnection {
    server
        .connection_by(&format!("redis://{}?protocol=resp3", server.address()))
        .await
}

fn command(words: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Cmd {
    let mut command = Cmd::new();
    for word in words {
        command.arg(word.as_ref());
    }
    command
}

/// An error is a reply like any other.
async fn send(connection: &mut MultiplexedConnection, command: &Cmd) -> Value {
    connection.send_packed_command(command).await.unwrap()
}
