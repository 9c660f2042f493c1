//! No script runs long, even on a key that an attacker planted to keep the server busy, or on a very long queue.

use redis::Value;
use redis::aio::MultiplexedConnection;

use super::*;
use crate::backend::embedded::EmbeddedEngine;
use crate::backend::embedded::tests::Foreign;
use crate::backend::recipes::samples;
use crate::backend::redis::loading::all;
use crate::engine::{Busy, EntryRequest, FAIR_MUTEX, IfBusy, ObjectSpec, SEMAPHORE, all_specs};

/// The server CPU time allowed per script. Unlike elapsed time, it does not depend on the machine's load.
///
/// Reading one of the values below in full takes more than twice as long.
const MAX_CPU_TIME: Duration = Duration::from_millis(250);

/// The prelude of the scripts below, which build a large value unless it exists.
///
/// - `is_smaller` measures the key with `command`. If the value is too small, it deletes the key and returns true.
/// - `huge` repeats a text up to 128 MB.
/// - `fill` adds `count` members with `command`, a thousand at a time.
const PRELUDE: &str = "
local key, asker = KEYS[1], ARGV[1]
local function is_smaller(size, command, ...)
  local known = redis.pcall(command, key, ...)
  if type(known) == 'number' and known >= size then return false end
  redis.call('DEL', key)
  return true
end
local function huge(text)
  while #text < 2^27 do text = text .. text end
  return text
end
local function fill(count, command, member)
  for first = 1, count, 1000 do
    local members = {}
    for i = first, math.min(first + 999, count) do
      for _, word in ipairs({member(i)}) do members[#members + 1] = word end
    end
    redis.call(command, key, unpack(members))
  end
end
";

/// A value far larger than any that the library writes.
struct Planted {
    what: &'static str,
    /// A script that writes the value. Collections include the requesting owner.
    make: &'static str,
    /// The keys of an object at which a script might read the value.
    keys: fn(&Target) -> Vec<String>,
}

const PLANTED: [Planted; 11] = [
    Planted {
        what: "128 readers with hold counts of 1 MB",
        make: "if is_smaller(128, 'HLEN') then
              local count = string.rep('1', 2^20)
              fill(128, 'HSET', function(i) return 'reader:' .. i, count end)
            end
            redis.call('HSET', key, 'mode', 'read', asker, '1')",
        keys: name_key,
    },
    Planted {
        what: "a text of 128 MB",
        make: "if is_smaller(2^27, 'STRLEN') then redis.call('SETRANGE', key, 2^27, '1') end",
        keys: string_keys,
    },
    Planted {
        what: "a text of 128 MB with a TTL",
        make: "if is_smaller(2^27, 'STRLEN') then redis.call('SETRANGE', key, 2^27, '1') end
            redis.call('PEXPIRE', key, 3600000)",
        keys: name_key,
    },
    Planted {
        what: "a thousand readers with a thousand holds each",
        make: "if is_smaller(1000, 'HLEN') then fill(1000, 'HSET', function(i) return 'reader:' .. i, '1000' end) end
            redis.call('HSET', key, 'mode', 'read', asker, '1')",
        keys: name_key,
    },
    Planted {
        what: "a writer beside readers with a thousand holds each",
        make: "if is_smaller(1000, 'HLEN') then fill(1000, 'HSET', function(i) return 'reader:' .. i, '1000' end) end
            redis.call('HSET', key, 'mode', 'write', asker, '1')",
        keys: name_key,
    },
    Planted {
        what: "many readers",
        make: "if is_smaller(300000, 'HLEN') then fill(300000, 'HSET', function(i) return 'reader:' .. i, '1' end) end
            redis.call('HSET', key, 'mode', 'read', asker, '1')",
        keys: name_key,
    },
    Planted {
        what: "a mode of 128 MB",
        make: "if is_smaller(2^27, 'HSTRLEN', 'mode') then redis.call('HSET', key, 'mode', huge('x')) end
            redis.call('HSET', key, asker, '1')",
        keys: name_key,
    },
    Planted {
        what: "a page of 128 MB",
        make: "if is_smaller(2^27, 'HSTRLEN', 'page') then redis.call('HSET', key, 'page', huge('x')) end",
        keys: name_key,
    },
    Planted {
        what: "a barrier with 128 MB of broken rounds",
        make: "if is_smaller(2^27, 'HSTRLEN', 'broken_rounds') then
              redis.call('HSET', key, 'broken_rounds', huge('1 '))
            end
            redis.call('HSET', key, 'mode', 'barrier', 'parties', '2', 'round', '9', 'since', '1')
            redis.call('HDEL', key, 'broken')",
        keys: name_key,
    },
    Planted {
        what: "a long queue",
        make: "if is_smaller(300000, 'LLEN') then fill(300000, 'RPUSH', function(i) return 'waiter:' .. i end) end
            if redis.call('LINDEX', key, 0) ~= asker then redis.call('LPUSH', key, asker) end",
        keys: |target| vec![target.fair_queue_key().to_owned()],
    },
    Planted {
        what: "many members",
        make: "if is_smaller(300000, 'ZCARD') then
              fill(300000, 'ZADD', function(i) return '9000000000000', '1000 1 waiter:' .. i end)
            end
            redis.call('ZADD', key, '9000000000000', asker)",
        keys: |target| {
            vec![
                target.queue_key().to_owned(),
                target.timeout_key(),
                target.tickets_key().to_owned(),
                target.readers_key(),
                target.permits_key(),
                target.barrier_parties_key(),
            ]
        },
    },
];

fn name_key(target: &Target) -> Vec<String> {
    vec![target.name.as_str().to_owned()]
}

fn string_keys(target: &Target) -> Vec<String> {
    vec![
        target.name.as_str().to_owned(),
        target.grant_key().to_owned(),
        target.clock_key().to_owned(),
        target.peer_token_key().to_owned(),
        target.yield_key().to_owned(),
        target.kind_record_key(),
        target.end_record_key(),
        target.result_key(&samples::owner(target.spec)),
    ]
}

/// Writes the planted value unless it exists.
async fn plant(connection: &mut MultiplexedConnection, make: &str, key: &str, kind: &'static ObjectSpec) {
    let owner = match kind {
        spec if spec == &SEMAPHORE => "a".repeat(16),
        kind => samples::owner(kind).as_str().to_owned(),
    };
    let () = redis::cmd("EVAL")
        .arg(format!("{PRELUDE}{make}"))
        .arg(1)
        .arg(key)
        .arg(owner)
        .query_async(connection)
        .await
        .unwrap();
}

/// The CPU time that the server's main thread has used.
async fn cpu_time(connection: &mut MultiplexedConnection) -> Duration {
    let reported: String = redis::cmd("INFO").arg("cpu").query_async(connection).await.unwrap();
    let of = |name: &str| -> Option<f64> { reported.lines().find_map(|line| line.strip_prefix(name)?.parse().ok()) };
    let of_thread = of("used_cpu_user_main_thread:").zip(of("used_cpu_sys_main_thread:"));
    let (user, system) = of_thread
        .or_else(|| of("used_cpu_user:").zip(of("used_cpu_sys:")))
        .unwrap();
    Duration::from_secs_f64(user + system)
}

/// The last script in the server's slow log.
async fn slow_script(connection: &mut MultiplexedConnection) -> Option<&'static str> {
    let mut log = redis::cmd("SLOWLOG");
    let log: Vec<Vec<Value>> = log.arg("GET").arg(128).query_async(connection).await.unwrap();
    let scripts = all();
    log.iter().find_map(|entry| {
        let words: Vec<String> = redis::from_redis_value_ref(&entry[3]).unwrap();
        let script = scripts
            .iter()
            .find(|script| words.iter().any(|word| word == script.ordinary_hash()))?;
        Some(script.name())
    })
}

/// A key at which a value is planted, and the object that uses it.
struct ObjectKey {
    kind: &'static ObjectSpec,
    target: Arc<Target>,
    key: String,
}

/// For each kind of object, those keys of `planted` that its scripts receive. Each belongs to an object of its own.
fn object_keys(planted: &Planted) -> Vec<ObjectKey> {
    let mut keys = Vec::new();
    for (number, kind) in all_specs().enumerate() {
        let target_for = |index: usize| samples::target(kind, Name::new(&format!("{number}:{index}")).unwrap());
        let key_count = (planted.keys)(&target_for(0)).len();

        for index in 0..key_count {
            let target = target_for(index);
            let key = (planted.keys)(&target).swap_remove(index);
            if samples::keys(&target).contains(&key) {
                keys.push(ObjectKey { kind, target, key });
            }
        }
    }
    keys
}

/// Plants the value under each of its keys, and runs each step of the object on it. Describes the steps that were slow.
async fn slow_steps_on(
    planted: &Planted,
    redis: &EngineOnRedis,
    connection: &mut MultiplexedConnection,
) -> Vec<String> {
    let mut slow = Vec::new();
    let mut previous_key: Option<String> = None;

    for ObjectKey { kind, target, key } in object_keys(planted) {
        if let Some(previous_key) = &previous_key {
            // Renaming is faster than rebuilding the value, if it still exists.
            let mut rename = redis::cmd("RENAME");
            let moved: redis::RedisResult<()> = rename.arg(previous_key).arg(&key).query_async(connection).await;
            drop(moved);
        }

        for step in samples::steps(&target, &samples::owner(kind)) {
            plant(connection, planted.make, &key, kind).await;

            let before = cpu_time(connection).await;
            drop(redis.perform(step).await);
            let taken = cpu_time(connection).await.saturating_sub(before);

            if taken >= MAX_CPU_TIME {
                let script = slow_script(connection).await;
                slow.push(format!(
                    "{} under {key}, for {kind:?}: {taken:?} in {script:?}",
                    planted.what
                ));
            }
        }
        previous_key = Some(key);
    }
    slow
}

#[test(long)]
async fn no_planted_key_makes_a_script_run_long() {
    let redis = EngineOnRedis::new().await;
    let mut connection = redis.server.connection().await;

    let timeout = MAX_CPU_TIME.as_micros().to_string();
    // Identify a slow script through the slow log, instead of failing on BUSY replies.
    for (setting, value) in [("slowlog-log-slower-than", &*timeout), ("lua-time-limit", "0")] {
        let () = redis.ask(&["CONFIG", "SET", setting, value]).await;
    }

    let mut found = Vec::new();
    for planted in PLANTED {
        found.extend(slow_steps_on(&planted, &redis, &mut connection).await);
        let () = redis.ask(&["FLUSHALL"]).await;
    }

    assert!(found.is_empty(), "{} runs:\n{}", found.len(), found.join("\n"));
}

/// In a queue stored in two keys, each request removes one batch of 1,000 dead entries.
#[test(wire)]
async fn a_queue_of_dead_waiters_is_dropped_in_batches() {
    let redis = EngineOnRedis::new().await;
    let mut connection = redis.server.connection().await;
    let target = Arc::new(Target::new(&FAIR_MUTEX, Name::new("line").unwrap()));

    // 2,500 waiters whose timeouts ended in 1970.
    let dead = "fill(2500, 'RPUSH', function(i) return 'dead:' .. i end)";
    plant(&mut connection, dead, target.fair_queue_key(), &FAIR_MUTEX).await;
    let ends = "fill(2500, 'ZADD', function(i) return '1', 'dead:' .. i end)";
    plant(&mut connection, ends, &target.timeout_key(), &FAIR_MUTEX).await;

    // While dead entries remain, the caller is told to retry at once. The third request removes the last ones.
    for left in [1_500, 500] {
        let tried = redis.acquire(&asking(&target, &owner())).await;
        assert_eq!(tried, Ok(Acquired::Busy(Busy::until(Some(0)))));
        assert_eq!(redis.ask::<u64>(&["LLEN", target.fair_queue_key()]).await, left);
    }

    redis.granted(&asking(&target, &owner())).await;
}

/// When the queue has its maximum of 10,000 entries, a new caller gets none, and retries after the usual second.
#[test(wire)]
async fn the_queue_length_is_limited() {
    let redis = EngineOnRedis::new().await;
    let embedded = EmbeddedEngine::new();
    let mut connection = redis.server.connection().await;
    let target = Arc::new(Target::new(&FAIR_MUTEX, Name::new("line").unwrap()));

    let first = asking(&target, &owner());
    redis.granted(&first).await;
    embedded.perform_now(first).unwrap();

    let fill = "fill(10000, 'RPUSH', function(i) return 'waiter:' .. i end)";
    plant(&mut connection, fill, target.fair_queue_key(), &FAIR_MUTEX).await;
    let waiters = (1..=10_000).map(|number| format!("waiter:{number}")).collect();
    embedded.put_foreign(target.fair_queue_key(), Foreign::Queue(waiters), None);

    let late = Acquire {
        if_busy: IfBusy {
            entry: Some(EntryRequest { grace_ms: 2_000 }),
            ..IfBusy::GIVE_UP
        },
        ..asking(&target, &owner())
    };

    let reported = redis.perform(late.clone()).await.unwrap();
    let expected = embedded.perform_now(late).unwrap();
    for answer in [reported, expected] {
        let Acquired::Busy(busy) = answer.reply else {
            panic!("{answer:?}");
        };
        assert_eq!(busy.retry_after_ms, Some(1_000));
    }
    assert_eq!(redis.ask::<u64>(&["LLEN", target.fair_queue_key()]).await, 10_000);
}
