//! Tests that a process which returns from `main` leaves no lock and no queue entry behind, with the default settings.
//!
//! Each case starts [`program`] as a second process, which can reach only a real server.

use std::fmt::Debug;
use std::future::pending;
use std::sync::OnceLock;

use lockkeeper::{HoldState, Keeper, Lease};
use lockkeeper_testkit::Process;
use lockkeeper_testkit::lanes::Runtime::{CurrentThread, MultiThread};
use lockkeeper_testkit::lanes::{self, Runtime};

use super::capability::Capability;
use super::{StoreSet, StoreUnderTest};
use crate::fixture::deployment::Topology;
use crate::fixture::{SOON, ms, spawn, succeeding, wait_for};

const STORES: StoreSet = StoreSet::ONE_LAYOUT
    .needing(&[Capability::OtherObjects])
    .only_on(Topology::is_real);

const URL: &str = "LOCKKEEPER_TEST_URL";
const SHAPE: &str = "LOCKKEEPER_TEST_SHAPE";
const RUNTIME: &str = "LOCKKEEPER_TEST_RUNTIME";

/// What the program has when its `main` returns.
#[derive(Clone, Copy, Debug)]
enum Shape {
    /// A guard that is dropped before its keeper.
    GuardFirst,
    /// A guard whose keeper was dropped before.
    KeeperFirst,
    /// A guard whose keeper is never dropped.
    StaticKeeper,
    /// A guard that is dropped only after its keeper has closed.
    AfterClose,
    /// A task that works under the lock for ever.
    Task,
    /// A task whose work has given its view to a thread, which needs longer than the margin to stop.
    SlowThread,
    /// A lock that was left to expire.
    LeftToExpire,
    /// A task that waits for the lock.
    Waiter,
    /// A task with a candidacy.
    Candidate,
    /// A task that waits at a barrier.
    Participant,
}

impl Shape {
    const ALL: [Self; 10] = [
        Self::GuardFirst,
        Self::KeeperFirst,
        Self::StaticKeeper,
        Self::AfterClose,
        Self::Task,
        Self::SlowThread,
        Self::LeftToExpire,
        Self::Waiter,
        Self::Candidate,
        Self::Participant,
    ];
}

/// The name of the object that the program uses.
fn object_name(shape: Shape, runtime: Runtime) -> String {
    format!("{shape:?}, {runtime:?}")
}

/// The one of `choices` whose `Debug` text is in this environment variable.
fn chosen_by<T: Debug>(variable: &str, choices: impl IntoIterator<Item = T>) -> T {
    let text = std::env::var(variable).unwrap();
    choices
        .into_iter()
        .find(|choice| format!("{choice:?}") == text)
        .unwrap()
}

/// A `main` that returns when its input ends.
#[test(worker)]
fn program() {
    static KEEPER: OnceLock<Keeper> = OnceLock::new();
    let url = std::env::var(URL).unwrap();
    let shape = chosen_by(SHAPE, Shape::ALL);
    let runtime = chosen_by(RUNTIME, [CurrentThread, MultiThread]);
    let name = object_name(shape, runtime);

    runtime.block_on(Box::pin(async {
        let keeper = Keeper::connect(&url).await.unwrap();
        let mutex = keeper.mutex(&name);

        // Declared after the keeper, so that it is dropped first unless the shape says otherwise.
        let _guard;
        match shape {
            Shape::GuardFirst => _guard = mutex.lock().await.unwrap(),
            Shape::KeeperFirst => {
                drop(keeper);
                _guard = mutex.lock().await.unwrap();
            }
            Shape::StaticKeeper => {
                KEEPER.set(keeper).unwrap();
                _guard = mutex.lock().await.unwrap();
            }
            Shape::AfterClose => {
                _guard = mutex.margin(ms(20)).lock().await.unwrap();
                keeper.close().await;
            }
            Shape::Task => {
                let guard = mutex.lock().await.unwrap();
                let endless_work = |_| succeeding(pending::<()>());
                spawn(guard.run(endless_work));
            }
            Shape::SlowThread => {
                let guard = mutex.margin(ms(20)).lock().await.unwrap();
                spawn(guard.run(|hold| {
                    succeeding(tokio::task::spawn_blocking(move || {
                        while !matches!(hold.state(), HoldState::Lost(_)) {
                            std::thread::sleep(ms(10));
                        }
                        std::thread::sleep(ms(200));
                    }))
                }));
            }
            Shape::LeftToExpire => {
                let guard = mutex.lease(Lease::fixed(ms(60_000))).lock().await.unwrap();
                guard.leave_to_expire().unwrap();
            }
            Shape::Waiter => {
                spawn(async move { mutex.lock().await });
            }
            Shape::Candidate => {
                let candidacy = keeper.election(&name).stand().unwrap();
                spawn(async move { candidacy.next_error().await });
            }
            Shape::Participant => {
                spawn(async move { keeper.barrier(&name, 2).wait().await });
            }
        }

        let input = tokio::task::spawn_blocking(|| std::io::stdin().lines().count());
        input.await.unwrap();
    }));
}

fn start(url: &str, shape: Shape, runtime: Runtime) -> Process {
    let mut command = lanes::worker("conformance::exit::program");
    command.env(URL, url);
    command.env(SHAPE, format!("{shape:?}"));
    command.env(RUNTIME, format!("{runtime:?}"));
    Process::from_command(command).unwrap()
}

/// Lets the program's `main` return, and waits for its successful exit.
async fn wait_for_return(mut program: Process) {
    program.close_input();
    assert!(program.wait(SOON).await.unwrap().success());
}

#[test(on = STORES.timed())]
async fn returning_from_main_frees_the_lock(store: StoreUnderTest) {
    let url = store.url().unwrap();
    let keeper = store.keeper().await;

    let mut still_held = Vec::new();
    for (shape, runtime) in [
        (Shape::GuardFirst, MultiThread),
        (Shape::GuardFirst, CurrentThread),
        (Shape::KeeperFirst, MultiThread),
        (Shape::StaticKeeper, MultiThread),
        (Shape::AfterClose, MultiThread),
        (Shape::Task, MultiThread),
        (Shape::Task, CurrentThread),
        (Shape::SlowThread, MultiThread),
        (Shape::Candidate, MultiThread),
    ] {
        let name = object_name(shape, runtime);
        let program = start(url, shape, runtime);
        let is_held = async || keeper.inspect(&name).await.unwrap().is_held();
        wait_for("the hold", is_held).await;

        wait_for_return(program).await;
        if is_held().await {
            still_held.push(name);
        }
    }

    assert_eq!(still_held, [""; 0]);
}

#[test(on = STORES.timed())]
async fn returning_from_main_keeps_a_lock_that_is_left_to_expire(store: StoreUnderTest) {
    let url = store.url().unwrap();
    let name = object_name(Shape::LeftToExpire, MultiThread);
    let mutex = store.keeper().await.mutex(&name);

    wait_for_return(start(url, Shape::LeftToExpire, MultiThread)).await;
    assert!(mutex.is_locked().await.unwrap());
}

/// On Redis the entry may stay, because the server skips a waiter whose connection has closed.
#[test(on = STORES.timed().only_on(|topology| topology.is_real() && topology.has_sessions()))]
async fn returning_from_main_leaves_the_queue(store: StoreUnderTest) {
    let url = store.url().unwrap();
    let keeper = store.keeper().await;
    for (shape, runtime) in [
        (Shape::Waiter, MultiThread),
        (Shape::Waiter, CurrentThread),
        (Shape::Candidate, MultiThread),
    ] {
        let name = object_name(shape, runtime);
        let _guard = match shape {
            Shape::Candidate => keeper.election(&name).campaign().await.unwrap(),
            _ => keeper.mutex(&name).lock().await.unwrap(),
        };

        let program = start(url, shape, runtime);
        let waiters = async || keeper.inspect(&name).await.unwrap().waiting.len();
        wait_for("the waiter", async || waiters().await == 1).await;

        wait_for_return(program).await;
        assert_eq!(waiters().await, 0, "{name}");
    }
}

#[test(on = STORES.timed())]
async fn returning_from_main_leaves_a_barrier(store: StoreUnderTest) {
    let url = store.url().unwrap();
    let name = object_name(Shape::Participant, MultiThread);
    let program = start(url, Shape::Participant, MultiThread);
    let barrier = store.keeper().await.barrier(&name, 2);
    wait_for("the participant", async || matches!(barrier.waiting().await, Ok(1))).await;

    wait_for_return(program).await;
    assert_eq!(barrier.waiting().await.unwrap(), 0);
}
