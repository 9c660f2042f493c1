//! Plays one run of the search, and tells the judge what happens.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use lockkeeper::simulation::{Fault, Link, Matcher};
use lockkeeper::{Error, Keeper, Refusal};
use tokio::task::{AbortHandle, spawn_local, yield_now};
use tokio::time::sleep;

use super::judge::{Id, Judge, Line};
use super::{Call, OURS, Object, TOTALS, Want};
use crate::fixture::fleet::{Fleet, Store};
use crate::fixture::{ms, secs};
use crate::world::Guard;

const NAME: &str = "a";
const KEEPERS: usize = 4;
const EPISODES: usize = 10;

/// That of our keeper, in milliseconds.
const ROUND_TRIP: u64 = 40;

/// Longer than a backoff or a revocation, and much shorter than the pause of a waiter that expects a signal.
const REST: Duration = secs(8);

fn one_of<T, const N: usize>(choices: [T; N]) -> T {
    fastrand::choice(choices).unwrap()
}

struct Run {
    object: Object,
    keepers: Vec<Keeper>,
    link: Link,
    observer: Keeper,
    judge: RefCell<Judge>,
    calls: RefCell<BTreeMap<Id, AbortHandle>>,
    guards: RefCell<BTreeMap<Id, Guard>>,
}

/// Returns the story of the run if the judge finds something.
pub(super) async fn run(store: Store, object: Object, seed: u64) -> Result<(), String> {
    let fleet = Fleet::seeded(store, seed);
    let (link, ours) = fleet.process(Keeper::builder());
    link.set_latency(ms(ROUND_TRIP / 2));
    let keepers: Vec<_> = [ours].into_iter().chain((1..KEEPERS).map(|_| fleet.keeper())).collect();

    // Without a session, the first calls would all wait for it, and so never overlap.
    let _anchor = keepers[OURS].mutex("anchor").lock().await.unwrap();
    let run = Rc::new(Run {
        object,
        keepers,
        link,
        observer: fleet.keeper(),
        judge: RefCell::new(Judge::new(store)),
        calls: RefCell::default(),
        guards: RefCell::default(),
    });

    let has_faults = fastrand::bool();
    for _ in 0..EPISODES {
        run.episode(has_faults).await;
        run.rest().await?;
    }

    // Each release lets the next callers in, so the run ends only once all that can be served have been.
    for _ in 0..1_000 {
        if run.guards.borrow().is_empty() {
            break;
        }
        run.release();
        run.rest().await?;
    }
    Ok(())
}

impl Run {
    async fn episode(self: &Rc<Self>, has_faults: bool) {
        let mut fault_at = has_faults.then(|| fastrand::usize(..6));
        if fault_at.take_if(|_| fastrand::bool()).is_some() {
            self.overlap_calls_with_fault().await;
        }

        for step in 0..fastrand::usize(1..10) {
            if fault_at.take_if(|at| *at == step).is_some() {
                self.inject_fault();
            }

            match fastrand::u8(..16) {
                0..6 => self.call(OURS).await,
                6..9 => self.call(fastrand::usize(1..KEEPERS)).await,
                9..13 => self.release(),
                13 => self.upgrade().await,
                _ => self.cancel(),
            }
            sleep(ms(one_of([
                0,
                fastrand::u64(..ROUND_TRIP),
                fastrand::u64(..4 * ROUND_TRIP),
            ])))
            .await;
        }

        // A short queue, so that callers often find it empty.
        while self.judge.borrow().waiters().len() > one_of([0, 2, 6]) {
            self.cancel();
        }
    }

    /// Starts two of our calls within a round trip with a fault between them, and then that of a rival.
    async fn overlap_calls_with_fault(self: &Rc<Self>) {
        self.call(OURS).await;
        sleep(ms(fastrand::u64(1..ROUND_TRIP))).await;
        self.inject_fault();
        self.call(OURS).await;
        sleep(ms(ROUND_TRIP)).await;
        self.call(fastrand::usize(1..KEEPERS)).await;
    }

    async fn rest(&self) -> Result<(), String> {
        sleep(REST).await;
        let last_second = self.link.network().now() - secs(1);
        let requests = Matcher::requests().named(NAME).when(move |call| call.at > last_second);
        self.judge
            .borrow_mut()
            .note_requests_at_rest(self.link.count(&requests));

        let total = match self.object {
            Object::Semaphore => self.observer.semaphore(NAME).total_permits().await.unwrap(),
            Object::Mutex | Object::RwLock => 0,
        };

        let mut judge = self.judge.borrow_mut();
        judge.rested(total.try_into().unwrap());
        judge.verdict()
    }

    /// Disturbs our keeper's next requests, too briefly for a lead to become overdue.
    fn inject_fault(&self) {
        let length = ms(fastrand::u64(1..8 * ROUND_TRIP));
        let requests = self.link.on(Matcher::requests().named(NAME));
        let fault = one_of([
            Fault::DelayRequest(length),
            Fault::DelayReply(length),
            Fault::LoseReply,
            Fault::RefuseConnection,
            Fault::Refuse(Refusal::NotReady),
        ]);
        let rule = match fault {
            Fault::RefuseConnection | Fault::Refuse(_) => requests.inject(fault),
            _ => requests.times(1).inject(fault),
        };

        self.judge.borrow_mut().faulted(fault, length);
        spawn_local(async move {
            sleep(length).await;
            rule.remove();
        });
    }

    fn random_call(&self, keeper: usize) -> Call {
        let want = match self.object {
            Object::Mutex => Want::Lock,
            Object::RwLock => one_of([Want::Read, Want::Write, Want::Write]),
            Object::Semaphore if keeper == OURS => Want::Permits {
                count: one_of([1, 2]),
                total: one_of([None, Some(TOTALS[0]), Some(TOTALS[1])]),
            },
            // A rival that wanted more might notice a raised total late, which is a known limitation.
            Object::Semaphore => Want::Permits { count: 1, total: None },
        };

        let short = ms(fastrand::u64(1..3 * ROUND_TRIP));
        let max_wait = one_of([None, None, None, None, Some(Duration::ZERO), Some(short)]);
        Call { keeper, want, max_wait }
    }

    async fn call(self: &Rc<Self>, keeper: usize) {
        let queued = if keeper == OURS {
            Vec::new()
        } else {
            self.queued_lines().await
        };
        let call = self.random_call(keeper);
        let id = self.judge.borrow_mut().called(call, &queued);

        let run = Rc::clone(self);
        let task = spawn_local(async move {
            match acquire(&run.keepers[keeper], call).await {
                Ok(guard) => {
                    run.judge.borrow_mut().granted(id);
                    run.guards.borrow_mut().insert(id, guard);
                }
                Err(error) => run.judge.borrow_mut().failed(id, &error),
            }
        });
        self.calls.borrow_mut().insert(id, task.abort_handle());
        yield_now().await;
    }

    /// Those of our lines that the server lists as waiting.
    async fn queued_lines(&self) -> Vec<Line> {
        let waiting = self.observer.inspect(NAME).await.unwrap().waiting;
        let ours = waiting.iter().filter(|entry| self.keepers[OURS].is_own_holder(entry));
        let lines = ours.map(|entry| Line {
            keeper: OURS,
            reads: self.object == Object::RwLock && !entry.writes,
        });
        lines.collect()
    }

    fn take_guard(&self) -> Option<(Id, Guard)> {
        let mut guards = self.guards.borrow_mut();
        let id = fastrand::choice(guards.keys().copied())?;
        guards.remove_entry(&id)
    }

    fn release(&self) {
        if let Some((id, _guard)) = self.take_guard() {
            self.judge.borrow_mut().ended(id, "releases");
        }
    }

    async fn upgrade(&self) {
        let Some((id, guard)) = self.take_guard() else { return };
        let guard = match guard {
            Guard::Read(reader) => match reader.try_upgrade().await {
                Ok(writer) => {
                    self.judge.borrow_mut().upgraded(id);
                    Guard::Write(writer)
                }
                Err(failed) => Guard::Read(failed.guard),
            },
            other => other,
        };
        self.guards.borrow_mut().insert(id, guard);
    }

    fn cancel(&self) {
        let waiters = self.judge.borrow().waiters();
        if let Some(id) = fastrand::choice(waiters) {
            self.calls.borrow()[&id].abort();
            self.judge.borrow_mut().ended(id, "is cancelled");
        }
    }
}

async fn acquire(keeper: &Keeper, call: Call) -> Result<Guard, Error> {
    macro_rules! limited {
        ($handle:expr) => {
            match call.max_wait {
                Some(max_wait) => $handle.max_wait(max_wait),
                None => $handle,
            }
        };
    }

    Ok(match call.want {
        Want::Lock => Guard::Mutex(limited!(keeper.mutex(NAME)).lock().await?),
        Want::Read => Guard::Read(limited!(keeper.rwlock(NAME)).read().await?),
        Want::Write => Guard::Write(limited!(keeper.rwlock(NAME)).write().await?),
        Want::Permits { count, total } => {
            let semaphore = limited!(keeper.semaphore(NAME));
            let semaphore = match total {
                Some(total) => semaphore.permits(total),
                None => semaphore,
            };
            Guard::Permits(semaphore.acquire_many(count).await?)
        }
    })
}
