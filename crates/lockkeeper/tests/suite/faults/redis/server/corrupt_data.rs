//! Each object's keys filled with values that neither Lockkeeper nor Redisson would write.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::Duration;

use lockkeeper::{Error, InvalidInput, Keeper, Refusal, Unlocked};
use lockkeeper_testkit::RedisServer;
use redis::{Cmd, cmd};

use crate::fixture::{hourly, ms, runs, soon};

const NAME: &str = "n";

fn values() -> Vec<Vec<u8>> {
    let long = vec![b'9'; 400];
    [
        &b""[..],
        b"inf",
        b"9223372036854775807",
        b"\xff\xfe\x00",
        b"open 9999999999999999999",
        &long,
    ]
    .map(<[u8]>::to_vec)
    .to_vec()
}

/// Commands that store `value` under `key`, in each shape that a script may find.
fn shapes(key: &str, value: &[u8]) -> Vec<Cmd> {
    let text = std::str::from_utf8(value).unwrap_or_default();
    let score = text.parse::<f64>().unwrap_or(-1.0);
    let put = |what: &str| cmd(what).arg(key).to_owned();
    let mut shapes = vec![
        put("SET").arg(value).to_owned(),
        put("HSET").arg(value).arg(value).to_owned(),
        put("RPUSH").arg(value).arg(value).to_owned(),
        put("ZADD").arg(score).arg(value).to_owned(),
        put("ZADD").arg(score).arg("0123456789abcdef").to_owned(),
    ];

    // A read-write lock, an election and a barrier are hashes, whose field `mode` tells them apart.
    if key == NAME {
        let of_mode = |mode: &[u8]| put("HSET").arg("mode").arg(mode).to_owned();
        shapes.extend([
            of_mode(value),
            of_mode(b"read").arg("o:1").arg(value).to_owned(),
            of_mode(b"write").arg(value).arg(value).to_owned(),
            of_mode(b"election")
                .arg("term")
                .arg(value)
                .arg(value)
                .arg(value)
                .to_owned(),
        ]);

        // A valid barrier, in which one field has the value.
        for field in ["parties", "round", "since", "broken_rounds", "acting", "broken"] {
            let mut barrier = of_mode(b"barrier");
            for (field, value) in [("parties", "2"), ("round", "5"), ("since", "5"), ("broken_rounds", "")] {
                barrier.arg(field).arg(value);
            }
            shapes.push(barrier.arg(field).arg(value).to_owned());
        }
    }
    shapes
}

fn keys() -> Vec<String> {
    [
        "n",
        "redisson_lock_token:{n}",
        "redisson_lock_queue:{n}",
        "redisson_lock_timeout:{n}",
        "{n}:timeout",
        "lockkeeper_token:{n}",
        crate::fixture::proxied_redis::CLOCK_KEY,
        "lockkeeper_tickets:{n}",
        "lockkeeper_readers:{n}",
        "lockkeeper_barrier_parties:{n}",
        "lockkeeper_latch:{n}",
        "lockkeeper_mark:{n}",
        "lockkeeper_number:{n}",
    ]
    .map(str::to_owned)
    .to_vec()
}

/// The errors with which a call may fail on corrupt data.
fn is_expected(error: &Error) -> bool {
    matches!(
        error,
        Error::WrongKind { .. }
            | Error::Busy { .. }
            | Error::TimedOut { .. }
            | Error::BarrierBroken { .. }
            | Error::Invalid {
                what: InvalidInput::Parties,
                ..
            }
            | Error::Refused {
                refusal: Refusal::TokenExhausted,
                ..
            }
    )
}

/// Makes every call with every value, in every shape, under every key.
#[test(long, multi_thread)]
async fn corrupt_data_is_reported_and_blocks_no_caller() {
    let server = RedisServer::start();
    let mut connection = server.connection().await;
    let keeper = Keeper::connect(&server.url()).await.unwrap();

    let mut unexpected = BTreeMap::<String, Vec<String>>::new();
    for key in keys() {
        for value in values() {
            for shape in shapes(&key, &value) {
                let what = format!(
                    "{:?}",
                    String::from_utf8_lossy(&shape.get_packed_command()).replace("\r\n", " ")
                );
                let mut prepare = redis::pipe();
                prepare.cmd("FLUSHDB").add_command(shape);

                for (object, call) in calls() {
                    prepare.exec_async(&mut connection).await.unwrap();
                    let outcome = soon(&format!("{object} at {what}"), call(keeper.clone())).await;
                    if let Some(error) = outcome.err().filter(|error| !is_expected(error)) {
                        let shapes = unexpected.entry(format!("{object}: {error:?}")).or_default();
                        shapes.push(what.clone());
                    }
                }
            }
        }
    }

    for (error, at) in &unexpected {
        note!(
            "{error}\n    {} times, as {}",
            at.len(),
            at[0].chars().take(250).collect::<String>()
        );
    }
    assert!(unexpected.is_empty());
}

type Call = Pin<Box<dyn Future<Output = Result<(), Error>> + Send>>;

type Make = fn(Keeper) -> Call;

/// Every kind of call on [`NAME`], each with a label. The macro only boxes the closures.
fn calls() -> Vec<(&'static str, Make)> {
    macro_rules! list {
        ($($what:literal: |$keeper:ident| $call:expr;)*) => {
            vec![$(($what, |$keeper| Box::pin(async move { $call }))),*]
        };
    }
    list! {
        "inspect": |keeper| keeper.inspect(NAME).await.map(drop);
        "mutex": |keeper| freed(keeper.mutex(NAME).try_lock().await?.unlock().await);
        "fair": |keeper| freed(keeper.fair_mutex(NAME).try_lock().await?.unlock().await);
        "fair wait": |keeper| freed(keeper.fair_mutex(NAME).max_wait(ms(30)).lock().await?.unlock().await);
        "fenced": |keeper| freed(keeper.redisson_fenced_mutex(NAME).try_lock().await?.unlock().await);
        "multi": |keeper| freed(keeper.multi_lock([NAME, "m"]).try_lock().await?.unlock().await);
        "read": |keeper| freed(keeper.rwlock(NAME).try_read().await?.unlock().await);
        "write": |keeper| freed(keeper.rwlock(NAME).try_write().await?.downgrade().await?.unlock().await);
        "election": |keeper| freed(keeper.election(NAME).try_campaign().await?.unlock().await);
        "leader": |keeper| keeper.election(NAME).leader().await.map(drop);
        "job": |keeper| runs(&hourly(&keeper, NAME).max_wait(Duration::ZERO)).await.map(drop);
        "barrier": |keeper| keeper.barrier(NAME, 2).max_wait(Duration::ZERO).wait().await.map(drop);
        "barrier state": |keeper| keeper.barrier(NAME, 2).waiting().await.map(drop);
        "reset": |keeper| keeper.barrier(NAME, 2).reset().await;
        "latch": |keeper| keeper.latch(NAME).max_wait(Duration::ZERO).wait().await.map(drop);
        "count down": |keeper| keeper.latch(NAME).count_down().await.map(drop);
        "set count": |keeper| keeper.latch(NAME).try_set_count(1).await.map(drop);
        "permits": |keeper| freed(keeper.semaphore(NAME).try_acquire().await?.unlock().await);
        "set permits": |keeper| keeper.semaphore(NAME).set_permits(1).await;
        "count permits": |keeper| keeper.semaphore(NAME).total_permits().await.map(drop);
        "add permits": |keeper| keeper.semaphore(NAME).add_permits(1).await;
        "counter": |keeper| keeper.counting_semaphore(NAME).try_acquire().await;
        "release": |keeper| keeper.counting_semaphore(NAME).release(1).await;
        "drain": |keeper| keeper.counting_semaphore(NAME).drain_permits().await.map(drop);
    }
}

fn freed(outcome: Result<Unlocked, Error>) -> Result<(), Error> {
    outcome.map(drop)
}
