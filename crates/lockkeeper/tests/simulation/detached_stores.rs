//! Makes the same random calls for detached holds on the embedded engine and on each store's model, and compares them.
//!
//! The only allowed differences are the rows of the guide's table of stores.

use std::time::Duration;

use fastrand::Rng;
use lockkeeper::{DetachedHold, Error, Keeper};
use lockkeeper_testkit::{first_seed, repetitions};
use tokio::time::{Instant, sleep_until};

use crate::fixture::fleet::{Fleet, Store};
use crate::fixture::{ms, secs};

/// "A hold can last up to three seconds longer than you ask."
const ROUNDING: Duration = secs(3);

/// The time for the requests of one call.
const LATENCY: Duration = ms(50);

const CALLS: usize = 40;

/// A number is the index of an earlier hold, which may have ended.
#[derive(Clone, Copy, Debug)]
enum Call {
    Detach(Duration),
    Extend(usize, Duration),
    Release(usize),
    /// The guard is then detached again, or unlocked.
    Resume(usize, Option<Duration>),
    Inspect,
    /// A rival waits until the hold has expired.
    Wait,
}

/// The calls and their times. None falls into the seconds in which the stores may disagree whether a hold has expired.
fn random_calls(chance: &mut Rng) -> Vec<(Duration, Call)> {
    let (mut calls, mut now, mut holds, mut end) = (Vec::new(), Duration::ZERO, 0, None::<Duration>);
    // Some runs extend by a short time again and again, as before each write.
    let extensions = [2, 40][chance.usize(..2)];

    for _ in 0..CALLS {
        now += ms(chance.u64(100..900));
        let longest = [3_000, 20_000][chance.usize(..2)];
        let time = ms(chance.u64(500..longest));
        let hold = if holds > 1 && chance.u8(..5) == 0 {
            chance.usize(..holds)
        } else {
            holds.max(1) - 1
        };
        let call = match chance.u8(..5 + extensions) {
            _ if end.is_some_and(|end| end < now + secs(1)) => Call::Wait,
            kind if kind == 0 || holds == 0 || (end.is_none() && chance.bool()) => Call::Detach(time),
            1 => Call::Release(hold),
            2 => Call::Resume(hold, chance.bool().then_some(time)),
            3 | 4 => Call::Inspect,
            _ => Call::Extend(hold, time.min(secs(80) / u32::from(extensions))),
        };

        let is_current = |hold| end.is_some() && hold + 1 == holds;
        // A wait must begin while the hold lasts.
        let begins = match (call, end) {
            (Call::Wait, Some(end)) => now.min(end - LATENCY),
            _ => now,
        };
        calls.push((begins, call));
        match call {
            Call::Detach(time) if end.is_none() => (holds, end) = (holds + 1, Some(now + time)),
            Call::Resume(hold, Some(time)) if is_current(hold) => (holds, end) = (holds + 1, Some(now + time)),
            Call::Release(hold) | Call::Resume(hold, None) if is_current(hold) => end = None,
            Call::Extend(hold, time) if is_current(hold) => end = end.max(Some(now + time)),
            Call::Wait => now = now.max(end.take().unwrap_or_default()) + ROUNDING + secs(1),
            _ => {}
        }
    }

    calls.push((now + ms(100), Call::Wait));
    calls
}

#[derive(Debug)]
struct Answer {
    result: Result<String, String>,
    /// Only an inspection has one, and only on some stores.
    age: Option<Duration>,
    /// The time since the first call.
    ended: Duration,
}

/// The keepers take turns.
async fn play(keepers: [Keeper; 2], calls: &[(Duration, Call)]) -> Vec<Answer> {
    let (began, mut holds, mut answers) = (Instant::now(), Vec::<DetachedHold>::new(), Vec::new());
    for (&(time, call), keeper) in calls.iter().zip(keepers.iter().cycle()) {
        sleep_until(began + time).await;
        let (mutex, note, mut age) = (keeper.mutex("a"), format!("hold {}", holds.len()), None);
        let result: Result<_, Error> = async {
            match call {
                Call::Detach(time) => holds.push(mutex.try_lock().await?.detach_with_note(time, &note).await?),
                Call::Extend(hold, time) => drop(mutex.extend(&holds[hold], time).await?),
                Call::Release(hold) => return Ok(format!("{:?}", mutex.release(&holds[hold]).await?)),
                Call::Resume(hold, Some(time)) => holds.push(mutex.resume(&holds[hold]).await?.detach(time).await?),
                Call::Resume(hold, None) => drop(mutex.resume(&holds[hold]).await?.unlock().await?),
                Call::Inspect => {
                    let holder = keeper.inspect("a").await?.holders.pop();
                    age = holder.as_ref().and_then(|holder| holder.held_for);
                    return Ok(format!(
                        "{:?}",
                        holder.map(|holder| (holder.is_detached(), holder.note))
                    ));
                }
                Call::Wait => drop(mutex.lock().await?.unlock().await?),
            }
            Ok(String::new())
        }
        .await;

        answers.push(Answer {
            result: result.map_err(|error| error.to_string()),
            age,
            ended: began.elapsed(),
        });
    }
    answers
}

#[test(paused, model = [Store::Redis, Store::Etcd, Store::Postgres])]
async fn a_store_answers_like_the_embedded_engine(store: Store) {
    let rounding = if store == Store::Redis { secs(0) } else { ROUNDING };
    let first = first_seed();
    for seed in (0..repetitions(30)).map(|run| first.wrapping_add(run)) {
        let calls = random_calls(&mut Rng::with_seed(seed));
        let embedded = Keeper::embedded();
        let expected = play([embedded.embedded_peer().unwrap(), embedded], &calls).await;
        let fleet = Fleet::seeded(store, seed);

        let answers = play([(); 2].map(|()| fleet.keeper()), &calls).await;

        for (index, (answer, expected)) in answers.iter().zip(&expected).enumerate() {
            let is_as_old = |age: Duration| expected.age.is_some_and(|other| age.abs_diff(other) <= LATENCY);
            let is_in_time = (expected.ended..=expected.ended + rounding + LATENCY).contains(&answer.ended);
            assert!(
                answer.result == expected.result && answer.age.is_none_or(is_as_old) && is_in_time,
                "LOCKKEEPER_SEED={seed}: {answer:?} instead of {expected:?} after {:?}",
                &calls[..=index]
            );
        }
    }
}
