//! One call for an object of any kind, and the record of what came of it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use lockkeeper::simulation::valid_holds;
use lockkeeper::{DetachedHold, Error, HoldView, Keeper, Layout, Lease, LossReason};
use lockkeeper_redis_model::{ProcessId, RedisWorld};
use lockkeeper_testkit::history::Sharing;
use tokio::time::{sleep, timeout};

use super::scenario::{Object, PERMITS, Scenario};
use crate::fixture::Client;
use crate::fixture::story::Line;

/// What a caller does in one turn.
#[derive(Clone, Debug)]
pub(crate) struct Turn {
    pub(crate) name: String,
    /// Whether it takes the read lock of a read-write lock.
    pub(crate) reads: bool,
    /// Zero for a try.
    pub(crate) max_wait: Duration,
    /// When it drops the call.
    pub(crate) cancel_after: Duration,
    pub(crate) work: Duration,
    /// Whether it unlocks, or only drops the guard.
    pub(crate) unlocks: bool,
    pub(crate) detour: Option<Detour>,
    /// Whether it first reads whether the name is held.
    pub(crate) looks: bool,
}

/// How a caller uses a mutex's detached holds. It then locks in the usual way, unless it has resumed one.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Detour {
    /// It detaches a hold for the others. They may already be racing for it when this caller tries to resume it.
    Detach,
    /// It extends and resumes the latest hold, however often that was delivered before.
    Resume,
    /// It detaches a hold, releases it, and later tries whether it can still be extended.
    Release,
}

/// A guard, from its grant until its holder stopped relying on it. A call for a detached hold is judged in this form too.
#[derive(Clone, Debug)]
pub(crate) struct Hold {
    pub(crate) process: ProcessId,
    pub(crate) name: String,
    pub(crate) sharing: Sharing,
    /// The id under which the servers store it. `None` for a call, whose writes are all that its process made meanwhile.
    pub(crate) id: Option<String>,
    pub(crate) token: Option<u64>,
    pub(crate) called: Duration,
    pub(crate) from: Duration,
    pub(crate) until: Duration,
    pub(crate) loss: Option<LossReason>,
}

impl Hold {
    async fn of_call<T>(
        world: &RedisWorld,
        client: &Client,
        turn: &Turn,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<Self, Error> {
        let called = world.now();
        call.await?;
        Ok(Self::of_ended_call(world, client, turn, called))
    }

    fn of_ended_call(world: &RedisWorld, client: &Client, turn: &Turn, called: Duration) -> Self {
        Self {
            process: client.process,
            name: turn.name.clone(),
            sharing: Sharing::Exclusive,
            id: None,
            token: None,
            called,
            from: world.now(),
            until: world.now(),
            loss: None,
        }
    }
}

/// The results of calls that the oracle judges.
#[derive(Default)]
pub(crate) struct Results {
    pub(crate) holds: Vec<Hold>,
    /// Each release that has come undone, and the extension that has found out.
    pub(crate) undone: Vec<[Hold; 2]>,
    /// The reads that have found no holder.
    pub(crate) absences: Vec<Hold>,
    /// The calls that have failed because of a second master.
    pub(crate) standoffs: Vec<Hold>,
}

/// What the callers of one run have seen.
#[derive(Default)]
pub(crate) struct Journal {
    pub(crate) results: RefCell<Results>,
    pub(crate) lines: RefCell<Vec<Line>>,
    /// The latest detached hold of each name.
    detached: RefCell<BTreeMap<String, DetachedHold>>,
}

/// A guard of any kind. Dropping it drops the guard.
struct Granted {
    view: HoldView<()>,
    token: Option<u64>,
    unlock: LocalBoxFuture<'static, ()>,
}

/// Gives a handle the settings of a turn, and calls its method that acquires.
macro_rules! acquire {
    ($handle:expr, $method:ident, $lease:expr, $turn:expr) => {{
        let guard = $handle.lease($lease).max_wait($turn.max_wait).$method().await?;
        let view = HoldView::<()>::from(guard.view());
        let token = view.token_of(&$turn.name).map(u64::from);
        let unlock = async move { drop(guard.unlock().await) }.boxed_local();
        Ok(Granted { view, token, unlock })
    }};
}

async fn acquire(keeper: &Keeper, scenario: &Scenario, turn: &Turn) -> Result<Granted, Error> {
    let name = &turn.name;
    let lease = Lease::renewed(scenario.lease);
    match scenario.object {
        Object::Mutex => acquire!(keeper.mutex(name), lock, lease, turn),
        Object::PlainMutex => acquire!(keeper.mutex(name).layout(Layout::Plain), lock, lease, turn),
        Object::FairMutex => acquire!(keeper.fair_mutex(name), lock, lease, turn),
        Object::RedissonFencedMutex => acquire!(keeper.redisson_fenced_mutex(name), lock, lease, turn),
        Object::RwLock if turn.reads => acquire!(keeper.rwlock(name), read, lease, turn),
        Object::RwLock => acquire!(keeper.rwlock(name), write, lease, turn),
        Object::Semaphore => acquire!(keeper.semaphore(name).permits(PERMITS), acquire, lease, turn),
        Object::Election => acquire!(keeper.election(name), campaign, lease, turn),
    }
}

impl Journal {
    /// Returns `None` if the turn has no detour, or if that has found no hold to resume.
    async fn take_detour(
        &self,
        world: &RedisWorld,
        keeper: &Client,
        scenario: &Scenario,
        turn: &Turn,
    ) -> Result<Option<Granted>, Error> {
        let mutex = match (turn.detour, scenario.object) {
            (Some(_), Object::Mutex) => keeper.mutex(&turn.name),
            (Some(_), Object::PlainMutex) => keeper.mutex(&turn.name).layout(Layout::Plain),
            (Some(_), Object::FairMutex) => keeper.fair_mutex(&turn.name),
            _ => return Ok(None),
        };
        let mutex = mutex.lease(Lease::renewed(scenario.lease)).max_wait(turn.max_wait);

        if let Some(Detour::Release) = turn.detour {
            let hold = mutex.lock().await?.detach(scenario.lease).await?;
            sleep(turn.work.min(scenario.lease / 4)).await;
            let release = Hold::of_call(world, keeper, turn, mutex.release(&hold)).await?;
            sleep(turn.max_wait.min(scenario.lease / 2)).await;
            if let Ok(extension) = Hold::of_call(world, keeper, turn, mutex.extend(&hold, scenario.lease)).await {
                self.results.borrow_mut().undone.push([release, extension]);
            }
            return Ok(None);
        }
        if let Some(Detour::Detach) = turn.detour {
            let hold = mutex.lock().await?.detach(scenario.lease).await?;
            self.detached.borrow_mut().insert(turn.name.clone(), hold);
            sleep(turn.work.min(Duration::from_secs(1))).await;
        }
        let Some(hold) = self.detached.borrow().get(&turn.name).cloned() else {
            return Ok(None);
        };

        let resumed = async { mutex.resume(&mutex.extend(&hold, scenario.lease).await?).await };
        match resumed.await {
            // Its token is not that of a new grant.
            Ok(guard) => Ok(Some(Granted {
                view: guard.view().into(),
                token: None,
                unlock: async move { drop(guard.unlock().await) }.boxed_local(),
            })),
            Err(Error::Lost { .. }) => Ok(None),
            Err(Error::Unsupported { .. }) => mutex.release(&hold).await.map(|_| None),
            Err(error) => Err(error),
        }
    }

    async fn look(&self, world: &RedisWorld, client: &Client, scenario: &Scenario, turn: &Turn) {
        let called = world.now();
        let is_held = match scenario.object {
            Object::Mutex if turn.unlocks => client.mutex(&turn.name).is_locked().await,
            _ => (client.inspect_holders(&turn.name).await).map(|found| found.is_held() || found.is_undecided()),
        };

        let call = Hold::of_ended_call(world, client, turn, called);
        match is_held {
            Ok(true) => {}
            Ok(false) => {
                let line = format!("keeper {} finds {:?} free", client.process, turn.name);
                self.lines.borrow_mut().push((world.now(), line));
                self.results.borrow_mut().absences.push(call);
            }
            Err(error) => self.note_failure(call, &error),
        }
    }

    fn note_failure(&self, call: Hold, error: &Error) {
        if error.to_string().contains("two masters") {
            self.results.borrow_mut().standoffs.push(call);
        }
    }

    /// Acquires, works until the end of the turn or a loss, and releases. Fails with the reason if it gets no guard.
    pub(crate) async fn take_turn(
        &self,
        world: &RedisWorld,
        scenario: &Scenario,
        client: &Client,
        turn: &Turn,
    ) -> Result<(), String> {
        let Turn { name, .. } = turn;
        let note =
            |event: String| (self.lines.borrow_mut()).push((world.now(), format!("keeper {} {event}", client.process)));

        if turn.looks {
            self.look(world, client, scenario, turn).await;
        }

        let called = world.now();
        let call = async {
            match self.take_detour(world, client, scenario, turn).await? {
                Some(resumed) => Ok(resumed),
                None => acquire(client, scenario, turn).await,
            }
        };
        let result = match timeout(turn.cancel_after, call.boxed_local()).await {
            Ok(result) => result
                .inspect_err(|error| self.note_failure(Hold::of_ended_call(world, client, turn, called), error))
                .map_err(|error| error.to_string()),
            Err(_) => Err("the call is cancelled".to_owned()),
        };
        let Granted { view, token, unlock } =
            result.inspect_err(|why| note(format!("does not get {name:?}: {why}")))?;

        // A grant can be lost before its caller sees it.
        let Some(id) = valid_holds(&view).pop().and_then(|mut valid| valid.ids.pop()) else {
            return Ok(());
        };
        note(format!("HOLDS {name:?}, after {:?}", world.now() - called));
        let is_shared = scenario.object == Object::Semaphore || (scenario.object == Object::RwLock && turn.reads);
        let hold = Hold {
            process: client.process,
            name: name.clone(),
            sharing: if is_shared { Sharing::Shared } else { Sharing::Exclusive },
            id: Some(id),
            token,
            called,
            from: world.now(),
            until: Duration::MAX,
            loss: None,
        };

        // The hold also ends if this process is killed.
        let mut hold = DropGuard::new(hold, |hold| {
            let until = world.now();
            self.results.borrow_mut().holds.push(Hold { until, ..hold });
        });
        hold.loss = timeout(turn.work, view.lost()).await.ok();
        match &hold.loss {
            Some(reason) => note(format!("LOSES {name:?}: {reason}")),
            None => note(format!("is done with {name:?}")),
        }
        drop((hold, view));

        if turn.unlocks {
            unlock.await;
        }
        Ok(())
    }
}
