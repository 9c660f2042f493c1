//! The cheap requests for a mutex that nobody else wants.
//!
//! An acquire first runs a small script, and so does a release in the plain layout. On anything unusual that script
//! *declines*: it leaves the lock as it is, and the general script follows.
//!
//! In Redisson's layout a release needs no script, because `HDEL` of the owner's fields compares and deletes at once.
//! The same round trip wakes the subscribers, and looks for waiters that the holder does not know of. If there are any,
//! the general script then serves them.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use redis::Value;

use super::connection::{Connection, FollowUps};
use super::reply::{not_understood, number};
use super::steps::run_release;
use crate::backend::recipes::calls::Window;
use crate::backend::recipes::{calls_of, mutex, plain_mutex};
use crate::base::clock::{AtomicMoment, Moment};
use crate::base::name::Name;
use crate::engine::{Acquire, Acquired, Answer, PLAIN_MUTEX, Release, Released, Reply, StepError};

/// How long a sign of contention counts. A busy name wastes one request in this time.
const CONTENTION_TTL: Duration = Duration::from_secs(1);

/// Names share this many entries by their hash. A collision only makes a name take the general scripts.
const CONTENTION_ENTRIES: u64 = 1_024;

/// Until when the steps on a server go straight to the general scripts.
pub(super) struct Contention {
    of_names: Vec<AtomicMoment>,
    of_server: AtomicMoment,
}

impl Contention {
    pub(super) fn new() -> Self {
        Self {
            of_names: (0..CONTENTION_ENTRIES).map(|_| AtomicMoment::default()).collect(),
            of_server: AtomicMoment::default(),
        }
    }

    fn of(&self, name: &Name) -> &AtomicMoment {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(name.stored());
        &self.of_names[usize::try_from(hash % CONTENTION_ENTRIES).unwrap_or(0)]
    }

    /// Records that another client holds this name, or waits for it.
    pub(super) fn note(&self, name: &Name, now: Moment) {
        self.of(name).raise(now.plus(CONTENTION_TTL));
    }

    fn is_known(&self, name: &Name, now: Moment) -> bool {
        now < self.of(name).get()
    }
}

/// Runs the small script of an acquire. Returns `None` if the general script must follow.
pub(super) async fn acquire(
    connection: &Connection,
    step: &Acquire,
    window: Window,
    follow_ups: &FollowUps<'_>,
    sent: Moment,
) -> Result<Option<(Answer, Vec<Value>)>, StepError> {
    let (contention, name) = (&connection.server.contention, &step.target.name);
    let has_met_others = step.block > 1 || step.waiting.is_some() || step.polls_for > 0 || step.starving.is_some();
    if has_met_others || step.ttl() == 0 || contention.is_known(name, sent) || sent < contention.of_server.get() {
        return Ok(None);
    }
    let Some((script, command)) = calls_of(step.target.spec).acquire_uncontended(step, window) else {
        return Ok(None);
    };
    let (reply, after) = connection.evaluate(script, &command, follow_ups).await?;
    let now = connection.server.now();
    match reply {
        Value::Int(0) => contention.note(name, now),
        // The mark of a quorum's node is often ahead of its clock, and then the script declines every name.
        Value::Int(-1) => contention.of_server.raise(now.plus(CONTENTION_TTL)),
        _ => {
            let server_time = number(&reply).ok_or_else(not_understood)?;
            connection.offset.learn(server_time, sent, now);
            let granted = Reply::Acquired(Acquired::granted(server_time, 1));
            return Ok(Some((Answer::new(granted, sent, server_time), after)));
        }
    }
    Ok(None)
}

/// Releases a hold that seems to have no waiters. Returns `None` if the general script must follow.
///
/// The answer has no server time, which only the revocation of unanswered requests needs.
pub(super) async fn release(connection: &Connection, step: &Release) -> Result<Option<Answer>, StepError> {
    let (server, sent) = (&connection.server, connection.server.now());
    // `ASKING` admits only the next command.
    if !step.may_skip_general_script() || server.config.asking || server.contention.is_known(&step.target.name, sent) {
        return Ok(None);
    }
    let receivers = if step.target.spec == &PLAIN_MUTEX {
        let (script, command) = plain_mutex::release_uncontended_call(step);
        number(&connection.evaluate(script, &command, &Vec::new).await?.0)
    } else {
        release_natively(connection, step).await?
    };
    Ok(receivers.map(|receivers| Answer::new(Reply::Released(Released::Freed { receivers }), sent, 0)))
}

/// Releases a mutex in Redisson's layout. Returns the number of receivers, or `None` if it did not end the hold.
async fn release_natively(connection: &Connection, step: &Release) -> Result<Option<u64>, StepError> {
    let commands = mutex::native_release(step, connection.server.config.sharded);
    let replies = connection.send_all(&commands).await?;
    let [Value::Int(1..), receivers, keys_of_waiters] = &replies[..] else {
        return Ok(None);
    };
    if *keys_of_waiters != Value::Int(0) {
        let server = &connection.server;
        server.contention.note(&step.target.name, server.now());
        // The hold has ended, so an error here is not the caller's. The waiters also poll.
        let served = Box::pin(run_release(connection, mutex::serve_waiters_call(step))).await;
        if let Ok(Reply::Released(Released::Freed { receivers })) = served.map(|answer| answer.reply) {
            return Ok(Some(receivers));
        }
    }
    Ok(Some(number(receivers).unwrap_or(0)))
}

#[cfg(all(test, repository))]
impl super::RedisEngine {
    /// Makes the next step try the cheap requests, whatever the earlier ones have met.
    pub(crate) fn forget_contention(&self) {
        let Contention { of_names, of_server } = &self.server.contention;
        of_names
            .iter()
            .chain([of_server])
            .for_each(|until| until.set(Moment::ZERO));
    }
}
