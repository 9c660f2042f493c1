//! Runs the same random steps on the embedded engine, which is the specification, and on a real Redis.
//!
//! Every reply is compared, and sometimes the whole state. `LOCKKEEPER_SEED` repeats a run, and `LOCKKEEPER_STEPS` sets
//! its length.

mod moves;
mod sides;
mod tally;
mod walk;

use std::fmt::Debug;
use std::str::FromStr;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use lockkeeper_testkit::RedisServer;

use self::moves::Moves;
use self::tally::Tally;
use self::walk::{Disagreement, Walk};
use crate::engine::{
    Action, BarrierAction, COUNTING_SEMAPHORE, ELECTION, ForceRelease, Inspect, MULTI_MUTEX, MUTEX, Operation, READER,
    Release, SEMAPHORE, Step, Target, WRITER, Waiting,
};

const STEPS: u64 = 100_000;

const WALKS: u32 = 4;

const MAX_ROUNDS: u64 = 30;

/// A change to a step before the embedded engine runs it.
type Alteration = fn(&mut Step);

/// Each planted difference must show within this number of steps.
const STEPS_TO_FIND: u64 = 20_000;

fn setting<T: FromStr<Err: Debug>>(variable: &str) -> Option<T> {
    let text = std::env::var(variable).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|error| panic!("{variable} is no number: {error:?}")),
    )
}

fn seed() -> u64 {
    let seed = setting("LOCKKEEPER_SEED").unwrap_or_else(|| {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::from(now.subsec_nanos()) ^ now.as_secs()
    });
    println!("LOCKKEEPER_SEED={seed}");
    seed
}

/// Runs one walk. `altered` changes each step for the embedded engine. Walks with different numbers can share a server.
async fn walk(
    server: &RedisServer,
    number: u32,
    seed: u64,
    steps: u64,
    altered: Alteration,
) -> Result<Tally, Disagreement> {
    let mut moves = Moves::new(number, seed.wrapping_add(number.into()));
    let mut walk = Walk::begin(server, number, moves.targets(), altered).await;
    for _ in 0..steps {
        let next = moves.next();
        walk.make(&next, &mut moves).await?;
    }
    walk.end().await
}

#[tokio::test]
async fn both_engines_answer_alike() {
    let (seed, steps) = (seed(), setting("LOCKKEEPER_STEPS").unwrap_or(STEPS));
    let server = RedisServer::start();
    let mut tally = Tally::default();
    // Each delay can cost a walk its state, and so its rarer replies. A busy machine makes up for them in more rounds.
    for round in 0..MAX_ROUNDS {
        let first_seed = seed.wrapping_add(round * u64::from(WALKS));
        // Concurrent walks keep both the server and this process busy.
        let walks = (0..WALKS).map(|number| walk(&server, number, first_seed, steps.div_ceil(WALKS.into()), |_| ()));
        let outcomes = futures_util::future::try_join_all(walks).await;
        let mut tallies =
            outcomes.unwrap_or_else(|disagreement| panic!("LOCKKEEPER_SEED={first_seed}\n{disagreement}"));
        tallies.push(tally);
        tally = Tally::sum(tallies);
        println!("{tally}");
        let is_undisturbed = !tally.was_disturbed(steps);
        if is_undisturbed {
            tally.assert_it_was_exact(steps);
        }
        // A short round may also miss a rare reply by chance.
        if (is_undisturbed && steps >= STEPS) || tally.too_rare(steps).is_empty() {
            break;
        }
    }
    assert_eq!(tally.too_rare(steps), [""; 0], "{tally}");
}

/// The barrier action of a step, if it has one.
fn at_barrier(step: &mut Step) -> Option<&mut BarrierAction> {
    match step {
        Step::Operate(Operation {
            action: Action::Barrier(action),
            ..
        }) => Some(action),
        _ => None,
    }
}

/// Removes the last member of a multi mutex. Other targets are unchanged.
fn without_last(target: &Arc<Target>) -> Arc<Target> {
    match &*target.members {
        [others @ .., _] => {
            let names = others.iter().map(|member| member.name.clone()).collect();
            Arc::new(Target::of_members(&MULTI_MUTEX, target.name.clone(), names))
        }
        [] => Arc::clone(target),
    }
}

/// Faults that a script could have, planted in the embedded engine's steps instead.
const PLANTED: &[(&str, Alteration)] = &[
    ("a lease of a second more", |step| {
        if let Step::Acquire(acquire) = step {
            acquire.lease += 1000;
        }
    }),
    ("a queue position with a longer timeout", |step| {
        if let Step::Acquire(acquire) = step
            && let Some(waiting) = &mut acquire.waiting
        {
            waiting.grace += 1_000;
        }
    }),
    ("a queue position for a caller that does not wait", |step| {
        if let Step::Acquire(acquire) = step {
            acquire.waiting.get_or_insert(Waiting {
                waited: 0,
                grace: 1_000,
            });
        }
    }),
    ("a poll that is not recorded", |step| {
        if let Step::Acquire(acquire) = step {
            acquire.polls_for = 0;
        }
    }),
    ("a caller that takes the lock during a yield", |step| {
        if let Step::Acquire(acquire) = step {
            acquire.yields = false;
        }
    }),
    ("not enqueued", |step| {
        if let Step::Acquire(acquire) = step {
            acquire.waiting = None;
        }
    }),
    ("several locks without the last", |step| {
        if let Step::Acquire(acquire) = step {
            acquire.target = without_last(&acquire.target);
        }
    }),
    ("a release of several that forgets the last", |step| {
        if let Step::Release(Release { target, .. }) = step {
            *target = without_last(target);
        }
    }),
    ("a renewal of several that forgets the last", |step| {
        if let Step::Renew(entries) = step {
            entries
                .iter_mut()
                .for_each(|entry| entry.target = without_last(&entry.target));
        }
    }),
    ("a participant with a longer lease", |step| {
        if let Some(BarrierAction::Arrive { lease, .. } | BarrierAction::Heartbeat { lease }) = at_barrier(step) {
            *lease += 1_000;
        }
    }),
    ("a participant whose action is skipped", |step| {
        if let Some(BarrierAction::Arrive { acts, .. }) = at_barrier(step) {
            *acts = false;
        }
    }),
    ("a leave that does not break the round", |step| {
        if let Some(action @ BarrierAction::Leave) = at_barrier(step) {
            *action = BarrierAction::Heartbeat { lease: 1 };
        }
    }),
    ("a reader that gets priority at once", |step| {
        if let Step::Acquire(acquire) = step
            && acquire.target.spec == &READER
            && let Some(waiting) = &mut acquire.waiting
        {
            waiting.waited = 5_000;
        }
    }),
    ("a reader that never gets priority", |step| {
        if let Step::Acquire(acquire) = step
            && acquire.target.spec == &READER
            && let Some(waiting) = &mut acquire.waiting
        {
            waiting.waited = 0;
        }
    }),
    ("a reader that stays", |step| {
        if let Step::Release(Release { target, .. }) = step
            && target.spec == &READER
        {
            let name = target.name.clone();
            *step = Step::Inspect(Inspect(name));
        }
    }),
    ("a permit that expires later", |step| {
        if let Step::Acquire(acquire) = step
            && acquire.target.spec == &SEMAPHORE
        {
            acquire.lease += 1_000;
        }
    }),
    ("permits set as if none were held", |step| {
        if let Step::Operate(operation) = step
            && let Action::SetPermits(permits) = &mut operation.action
        {
            *permits += 1;
        }
    }),
    ("permits given back by nobody", |step| {
        if let Step::Release(Release { target, .. }) = step
            && target.spec == &SEMAPHORE
        {
            let name = target.name.clone();
            *step = Step::Inspect(Inspect(name));
        }
    }),
    ("a forced release of both sides", |step| {
        if let Step::ForceRelease(ForceRelease(target)) = step
            && target.spec == &WRITER
        {
            let target = Arc::new(Target::new(&READER, target.name.clone()));
            *step = Step::ForceRelease(ForceRelease(target));
        }
    }),
    ("a conversion that asks for less", |step| {
        if let Step::Acquire(acquire) = step
            && acquire.from.is_some()
        {
            acquire.lease /= 2;
        }
    }),
    ("a conversion of a missing hold", |step| {
        if let Step::Acquire(acquire) = step {
            acquire.from = None;
        }
    }),
    ("a counter that gives one more", |step| {
        if let Step::Acquire(acquire) = step
            && acquire.target.spec == &COUNTING_SEMAPHORE
        {
            acquire.permits += 1;
        }
    }),
    ("a counter that is always there", |step| {
        if let Step::Operate(operation) = step
            && let Action::AddPermits { if_there, .. } = &mut operation.action
        {
            *if_there = false;
        }
    }),
    ("a latch of one more", |step| {
        if let Step::Operate(operation) = step
            && let Action::SetCount(count) = &mut operation.action
        {
            *count += 1;
        }
    }),
    ("a latch waiter without its last poll time", |step| {
        if let Step::Operate(operation) = step
            && let Action::AwaitLatch { since } = &mut operation.action
        {
            *since = 0;
        }
    }),
    ("a block of one more", |step| {
        if let Step::Acquire(acquire) = step {
            acquire.block += 1;
        }
    }),
    ("a renewal that never cuts", |step| {
        if let Step::Renew(entries) = step {
            entries.iter_mut().for_each(|entry| entry.longest = 1_000_000);
        }
    }),
    ("a renewal that lengthens too little", |step| {
        if let Step::Renew(entries) = step {
            entries.iter_mut().for_each(|entry| entry.lease /= 2);
        }
    }),
    ("a renewal that forgets its last entry", |step| {
        if let Step::Renew(entries) = step {
            entries.pop();
        }
    }),
    ("a candidate without its description", |step| {
        if let Step::Acquire(acquire) = step {
            acquire.candidate = None;
        }
    }),
    ("an election that is a mutex", |step| {
        if let Step::Acquire(acquire) = step
            && acquire.target.spec == &ELECTION
        {
            let name = acquire.target.name.clone();
            acquire.target = Arc::new(Target::new(&MUTEX, name));
        }
    }),
    ("a renewal for anybody", |step| {
        if let Step::Renew(entries) = step {
            let owner = entries[0].owner.clone();
            entries.iter_mut().for_each(|entry| entry.owner = owner.clone());
        }
    }),
    ("a release by anybody", |step| {
        if let Step::Release(Release { target, .. }) = step {
            let target = target.clone();
            *step = Step::ForceRelease(ForceRelease(target));
        }
    }),
    ("a waiter that leaves and keeps its entry", |step| {
        if let Step::Release(Release { queue_entry, .. }) = step {
            *queue_entry = None;
        }
    }),
    ("a grant without its period", |step| {
        if let Step::Acquire(acquire) = step {
            acquire.period = 0;
        }
    }),
    ("a cooldown of half the time", |step| {
        if let Step::Release(Release {
            cooldown: Some(cooldown),
            ..
        }) = step
        {
            cooldown.period /= 2;
        }
    }),
    ("a cooldown that releases", |step| {
        if let Step::Release(release) = step {
            release.cooldown = None;
        }
    }),
    ("a forced release that frees nothing", |step| {
        if let Step::ForceRelease(ForceRelease(target)) = step {
            let name = target.name.clone();
            *step = Step::Inspect(Inspect(name));
        }
    }),
];

#[tokio::test]
async fn every_planted_difference_is_found() {
    let seed = seed();
    let server = RedisServer::start();
    for &(difference, altered) in PLANTED {
        // Some differences show only in a rare state, which one walk may miss.
        let mut walks = 0;
        while walk(&server, 0, seed.wrapping_add(walks), STEPS_TO_FIND, altered)
            .await
            .is_ok()
        {
            walks += 1;
            assert!(
                walks < 20,
                "not found in {walks} walks of {STEPS_TO_FIND} steps: {difference}"
            );
        }
    }
}
