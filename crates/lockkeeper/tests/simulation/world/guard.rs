//! One interface that acquires and releases every kind of object that can be held.

use std::time::Duration;

use lockkeeper::{
    CountingSemaphore, Effect, Error, HoldState, HoldView, Keeper, Layout, MultiLock, MultiLockGuard, MutexGuard,
    RwLockReadGuard, RwLockWriteGuard, SemaphorePermit,
};

use super::checker::{Finding, HeldName, Share, Violation};
use super::scenario::{Object, PERMITS, Store, one_of};
use super::state::World;
use super::turn::{Turn, Wait};

/// The names in use. An object with one name has the first.
pub(crate) const NAMES: [&str; 3] = ["a", "b", "c"];

/// The token of a hold that has none. The checker ignores it.
const NO_TOKEN: u64 = 0;

#[derive(Debug)]
pub(crate) enum Guard {
    Mutex(MutexGuard),
    Read(RwLockReadGuard),
    Write(RwLockWriteGuard),
    Permits(SemaphorePermit),
    Set(MultiLockGuard, Vec<Share>),
    Counted(Box<CountingSemaphore>, u32),
}

/// Gives a handle the timeout of a turn, and calls the method that waits or the one that tries.
macro_rules! call {
    ($handle:expr, $turn:expr, $waits:ident, $tries:ident $(, $argument:expr)?) => {
        match $turn.wait {
            Wait::Try => $handle.$tries($($argument)?).await,
            Wait::Within(timeout) => $handle.max_wait(timeout).$waits($($argument)?).await,
            _ => $handle.$waits($($argument)?).await,
        }
    };
}

/// Gives a handle a turn's way of waiting.
macro_rules! with_polling {
    ($handle:expr, $turn:expr) => {
        match $turn.polling {
            Some(polling) => $handle.polling(polling),
            None => $handle,
        }
    };
}

/// Gives a handle the lease of a turn, and its way of waiting.
macro_rules! configured {
    ($handle:expr, $turn:expr) => {
        with_polling!($handle.lease($turn.lease), $turn)
    };
}

/// Applies one expression to every guard with a lease, and another to counted permits.
macro_rules! with_each {
    ($guard:expr, $leased:ident => $action:expr, $counted:pat => $otherwise:expr) => {
        match $guard {
            Guard::Mutex($leased) => $action,
            Guard::Read($leased) => $action,
            Guard::Write($leased) => $action,
            Guard::Permits($leased) => $action,
            Guard::Set($leased, _) => $action,
            $counted => $otherwise,
        }
    };
}

/// One to three of the names, in random order.
fn some_names() -> Vec<&'static str> {
    let mut names = Vec::from(NAMES);
    fastrand::shuffle(&mut names);
    names.truncate(fastrand::usize(1..=NAMES.len()));
    names
}

/// A set of a mutex, a read-write lock and a permit, or a part of it. A quorum has only mutexes.
fn mixed_set(keeper: &Keeper, store: Store, turn: &Turn) -> (MultiLock, Vec<Share>) {
    let add = |set: MultiLock, name| match (name, store) {
        ("a", _) => (set.mutex(keeper.mutex(name)), Share::Exclusive),
        (_, Store::Quorum) => (set.mutex(keeper.mutex(name).layout(Layout::Plain)), Share::Exclusive),
        ("b", _) if turn.reads => (set.read(keeper.rwlock(name)), Share::Read),
        ("b", _) => (set.write(keeper.rwlock(name)), Share::Exclusive),
        _ => (set.permit(keeper.semaphore(name).permits(PERMITS)), Share::Permits(1)),
    };

    let mut set = MultiLock::new();
    let mut shares = Vec::new();
    for name in some_names() {
        let share;
        (set, share) = add(set, name);
        shares.push(share);
    }
    (set, shares)
}

/// Checks that a failed upgrade says whether its read lock is still held.
pub(crate) fn check_failed_upgrade(guard: &RwLockReadGuard, error: &Error) -> Result<(), Finding> {
    let is_lost = matches!(guard.state(), HoldState::Lost(_));
    let says_lost = error.is_lost() || error.effect() == Effect::Possible;
    if is_lost != says_lost {
        return Err((Violation::UpgradeMisreported, format!("{error:?} with {guard:?}")));
    }
    Ok(())
}

impl Guard {
    /// Creates the object, if its first acquire would not.
    pub(crate) async fn prepare(keeper: &Keeper, object: Object) {
        if object == Object::CountingSemaphore {
            let semaphore = keeper.counting_semaphore(NAMES[0]);
            semaphore.try_set_permits(PERMITS).await.unwrap();
        }
    }

    pub(crate) async fn acquire(keeper: &Keeper, store: Store, object: Object, turn: &Turn) -> Result<Self, Error> {
        let name = NAMES[0];
        let permits = one_of([1, 1, 2]);
        let layout = if object == Object::PlainMutex {
            Layout::Plain
        } else {
            Layout::Redisson
        };

        match object {
            Object::Mutex | Object::PlainMutex | Object::RedissonFencedMutex | Object::FairMutex => {
                let mutex = match object {
                    Object::RedissonFencedMutex => keeper.redisson_fenced_mutex(name),
                    Object::FairMutex => keeper.fair_mutex(name),
                    _ => keeper.mutex(name).layout(layout),
                };
                call!(configured!(mutex, turn), turn, lock, try_lock).map(Self::Mutex)
            }
            Object::RwLock if turn.reads => {
                call!(configured!(keeper.rwlock(name), turn), turn, read, try_read).map(Self::Read)
            }
            Object::RwLock => call!(configured!(keeper.rwlock(name), turn), turn, write, try_write).map(Self::Write),
            Object::Election => {
                let election = configured!(keeper.election(name).candidate("candidate"), turn);
                call!(election, turn, campaign, try_campaign).map(Self::Mutex)
            }
            Object::Semaphore => {
                let semaphore = configured!(keeper.semaphore(name).permits(PERMITS), turn);
                call!(semaphore, turn, acquire_many, try_acquire_many, permits).map(Self::Permits)
            }
            Object::CountingSemaphore => {
                let semaphore = with_polling!(keeper.counting_semaphore(name), turn);
                call!(semaphore.clone(), turn, acquire_many, try_acquire_many, permits)
                    .map(|()| Self::Counted(Box::new(semaphore), permits))
            }
            Object::MultiMutex | Object::AllOf => {
                let (set, shares) = if object == Object::AllOf {
                    mixed_set(keeper, store, turn)
                } else {
                    let names = some_names();
                    (keeper.multi_lock(&names), vec![Share::Exclusive; names.len()])
                };
                call!(configured!(set, turn), turn, lock, try_lock).map(|guard| Self::Set(guard, shares))
            }
            Object::AnyOf => {
                call!(keeper.any_mutex(some_names()).lease(turn.lease), turn, lock, try_lock).map(Self::Mutex)
            }
            Object::Latch | Object::Barrier => unreachable!("{object:?} cannot be held"),
        }
    }

    #[expect(clippy::useless_conversion, reason = "only some of the views have a token")]
    pub(crate) fn view(&self) -> Option<HoldView<()>> {
        with_each!(self, guard => Some(guard.view().into()), Self::Counted(..) => None)
    }

    pub(crate) fn names(&self) -> Vec<HeldName> {
        let held = |name: &str, share, token| HeldName {
            name: name.to_owned(),
            share,
            token,
        };

        match self {
            Self::Mutex(guard) => vec![held(guard.name(), Share::Exclusive, guard.token().get())],
            Self::Write(guard) => vec![held(guard.name(), Share::Exclusive, guard.token().get())],
            Self::Read(guard) => vec![held(guard.name(), Share::Read, NO_TOKEN)],
            Self::Permits(guard) => vec![held(guard.name(), Share::Permits(guard.num_permits()), NO_TOKEN)],
            Self::Counted(_, permits) => vec![held(NAMES[0], Share::Permits(*permits), NO_TOKEN)],
            Self::Set(guard, shares) => {
                let members = guard.tokens().zip(shares);
                members
                    .map(|((name, token), share)| held(name, *share, token.map_or(NO_TOKEN, lockkeeper::Token::get)))
                    .collect()
            }
        }
    }

    pub(crate) async fn extend(&self, lease: Duration) -> Result<(), Error> {
        with_each!(self, guard => guard.extend(lease).await, Self::Counted(..) => Ok(()))
    }

    pub(crate) async fn unlock(self) -> Result<(), Error> {
        with_each!(
            self,
            guard => guard.unlock().await.map(drop),
            Self::Counted(semaphore, permits) => semaphore.release(permits).await
        )
    }

    /// Upgrades a reader, and downgrades a writer. A reader whose upgrade fails keeps its guard.
    pub(crate) async fn convert(self, world: &World) -> Result<Self, Error> {
        match self {
            Self::Read(guard) => match guard.try_upgrade().await {
                Ok(guard) => Ok(Self::Write(guard)),
                Err(failed) => {
                    if let Err(finding) = check_failed_upgrade(&failed.guard, &failed.error) {
                        world.report(finding);
                    }
                    Ok(Self::Read(failed.guard))
                }
            },
            Self::Write(guard) => guard.downgrade().await.map(Self::Read),
            other => Ok(other),
        }
    }
}
