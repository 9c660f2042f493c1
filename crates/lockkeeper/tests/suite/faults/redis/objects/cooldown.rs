//! The scripts that start a job's cooldown, when they run twice or on a server in trouble.

use std::time::Duration;

use lockkeeper::redis::scripts;
use lockkeeper::{JobGuard, Keeper, Layout, Unlocked};
use lockkeeper_testkit::{Matcher, wait_until};
use redis::cmd;

use crate::fixture::{Bed, HOUR, LAYOUTS, SOON, Started, soon};

const LEAST: Duration = HOUR;

/// Matches requests that start a cooldown. No other step sends this prefix.
fn cooldowns() -> Matcher {
    Matcher::scripts().containing("lockkeeper_cooldown:")
}

/// Asserts that `name` has no holder and cools down until `at_least` has passed, regardless of the lease.
async fn assert_cooldown(bed: &Bed, keeper: &Keeper, name: &str) {
    let found = keeper.inspect(name).await.unwrap();
    assert!(found.holders.is_empty(), "{found:?}");
    let left = found.cooldown.expect("a cooldown");
    assert!(left <= LEAST && left > LEAST / 2, "{left:?}");
    bed.nobody_listens().await;
    bed.every_key_ends().await;
}

async fn start(bed: &Bed, name: &str) -> (JobGuard, Keeper) {
    let keeper = bed.behind_proxy().await;
    let job = keeper
        .job_lock(name)
        .layout(bed.layout)
        .at_least(LEAST)
        .at_most(4 * LEAST);
    let run = job.try_start().await.unwrap().started().expect("nobody else is here");
    (run, keeper)
}

#[test(multi_thread, wire = [Layout::Redisson], stores = [Layout::Plain])]
async fn a_repeated_cooldown_request_has_one_effect(layout: Layout) {
    let bed = Bed::recorded(layout);
    let (run, _keeper) = start(&bed, "twice").await;
    let twice = bed.proxy().on(cooldowns()).times(10).repeat_request();
    assert_eq!(soon("the end", run.unlock()).await, Ok(Unlocked::Cooldown));
    twice.fired().await;
    assert_cooldown(&bed, &bed.direct().await, "twice").await;
    // One write for the run, and one for its cooldown.
    wait_until("the record", SOON, async || bed.grants("twice") >= 2).await;
    assert_eq!(bed.grants("twice"), 2);
}

#[test(multi_thread, stores = LAYOUTS)]
async fn a_server_without_memory_starts_the_cooldown(layout: Layout) {
    let bed = Bed::new(layout);
    let (run, _keeper) = start(&bed, "full").await;
    let other = bed.direct().await;
    let _: () = bed.ask(cmd("CONFIG").arg("SET").arg("maxmemory").arg(1)).await;
    assert_eq!(soon("the end", run.unlock()).await, Ok(Unlocked::Cooldown));
    assert_cooldown(&bed, &other, "full").await;
}

/// On some versions, `PEXPIRE` deletes a key if its time passes within the command. This makes the first one do so.
const EXPIRES_AT_ONCE: &str = "
local real, has_expired = redis, false
local redis = {pcall = real.pcall, call = function(command, key, ...)
  if command == 'PEXPIRE' and not has_expired then
    has_expired = true
    return real.call('DEL', key)
  end
  if key == nil then
    return real.call(command)
  end
  return real.call(command, key, ...)
end}
";

/// The marker is then written to a new key. Without an expiry, the job would never run again.
#[test(multi_thread, wire = LAYOUTS)]
async fn a_cooldown_expires_even_if_its_key_vanishes_within_the_script(layout: Layout) {
    let bed = Bed::new(layout);
    let (run, _keeper) = start(&bed, "short").await;
    let held_back = bed.proxy().on(cooldowns()).hold_requests();
    drop(run);
    held_back.fired().await;
    let log = bed.proxy().log();
    let request = log.iter().find(|request| request.contains("lockkeeper_cooldown:"));
    let request = request.expect("a request for a cooldown");
    let script = scripts().into_iter().find(|script| script.hash == request.argument(0));
    let text = script.expect("a known script").text;
    let flags = text.lines().next().filter(|line| line.starts_with("#!")).unwrap_or("");
    let mut call = cmd("EVAL");
    call.arg([flags, EXPIRES_AT_ONCE, &text[flags.len()..]].concat());
    for index in 1..request.arguments.len() {
        call.arg(&*request.argument(index));
    }
    let _: redis::Value = bed.ask(&call).await;
    assert_cooldown(&bed, &bed.direct().await, "short").await;
}
