//! Tests that a process which returns from `main` leaves no lock and no queue entry behind, with the default settings.

use std::future::pending;
use std::sync::OnceLock;

use lockkeeper::{Keeper, Lease};
use lockkeeper_testkit::Process;
use lockkeeper_testkit::lanes::{self, Runtime};

use super::capability::Capability;
use super::{StoreSet, StoreUnderTest};
use crate::fixture::{SOON, ms, spawn, succeeding, wait_for};

const STORES: StoreSet = StoreSet::ONE_LAYOUT.needing(&[Capability::OtherObjects]);

const URL: &str = "LOCKKEEPER_TEST_URL";
const SHAPE: &str = "LOCKKEEPER_TEST_SHAPE";

/// A `main` that returns when its input ends. The lock is named after the shape of the program.
#[test(worker)]
fn program() {
    static KEEPER: OnceLock<Keeper> = OnceLock::new();
    let url = std::env::var(URL).unwrap();
    let shape = std::env::var(SHAPE).unwrap();
    let runtime = if shape.ends_with("one thread") {
        Runtime::CurrentThread
    } else {
        Runtime::MultiThread
    };

    runtime.block_on(Box::pin(async {
        let keeper = Keeper::connect(&url).await.unwrap();
        let mutex = keeper.mutex(&shape);

        // Declared after the keeper, so that it is dropped first unless the shape says otherwise.
        let _guard;
        match shape.split(',').next().unwrap() {
            "guard first" => _guard = mutex.lock().await.unwrap(),
            "keeper first" => {
                drop(keeper);
                _guard = mutex.lock().await.unwrap();
            }
            "static keeper" => {
                KEEPER.set(keeper).unwrap();
                _guard = mutex.lock().await.unwrap();
            }
            "task" => drop(spawn(mutex.lock().await.unwrap().run(|_| succeeding(pending::<()>())))),
            "left to expire" => {
                let guard = mutex.lease(Lease::fixed(ms(60_000))).lock().await.unwrap();
                guard.leave_to_expire().unwrap();
            }
            "waiter" => drop(spawn(async move { mutex.lock().await })),
            "candidate" => {
                let candidacy = keeper.election(&shape).stand().unwrap();
                spawn(async move { candidacy.next_error().await });
            }
            "participant" => drop(spawn(async move { keeper.barrier("participant", 2).wait().await })),
            other => panic!("no shape {other}"),
        }

        let input = tokio::task::spawn_blocking(|| std::io::stdin().lines().count());
        input.await.unwrap();
    }));
}

fn start(url: &str, shape: &str) -> Process {
    let mut command = lanes::worker("conformance::exit::program");
    command.env(URL, url).env(SHAPE, shape);
    Process::from_command(command).unwrap()
}

/// Lets the program's `main` return, and waits for its successful exit.
async fn wait_for_return(mut program: Process) {
    program.close_input();
    assert!(program.wait(SOON).await.unwrap().success());
}

#[test(on = STORES.timed())]
async fn returning_from_main_frees_the_lock(store: StoreUnderTest) {
    let Some(url) = store.url() else { return };
    let keeper = store.keeper().await;

    let mut still_held = Vec::new();
    for shape in [
        "guard first",
        "guard first, one thread",
        "keeper first",
        "static keeper",
        "task",
        "task, one thread",
        "candidate",
    ] {
        let program = start(url, shape);
        let is_held = async || keeper.inspect(shape).await.unwrap().is_held();
        wait_for("the hold", is_held).await;

        wait_for_return(program).await;
        if is_held().await {
            still_held.push(shape);
        }
    }

    assert_eq!(still_held, [""; 0]);
}

#[test(on = STORES.timed())]
async fn returning_from_main_keeps_a_lock_that_is_left_to_expire(store: StoreUnderTest) {
    let Some(url) = store.url() else { return };
    let mutex = store.keeper().await.mutex("left to expire");
    wait_for_return(start(url, "left to expire")).await;
    assert!(mutex.is_locked().await.unwrap());
}

#[test(on = STORES.timed())]
async fn returning_from_main_leaves_the_queue(store: StoreUnderTest) {
    // Redis skips a waiter whose connection has closed.
    let Some(url) = store.url().filter(|_| store.has_sessions()) else {
        return;
    };

    let keeper = store.keeper().await;
    for shape in ["waiter", "waiter, one thread", "candidate"] {
        let _guard = match shape {
            "candidate" => keeper.election(shape).campaign().await.unwrap(),
            _ => keeper.mutex(shape).lock().await.unwrap(),
        };
        let program = start(url, shape);
        let waiters = async || keeper.inspect(shape).await.unwrap().waiting.len();
        wait_for("the waiter", async || waiters().await == 1).await;

        wait_for_return(program).await;
        assert_eq!(waiters().await, 0, "{shape}");
    }
}

#[test(on = STORES.timed())]
async fn returning_from_main_leaves_a_barrier(store: StoreUnderTest) {
    let Some(url) = store.url() else { return };
    let program = start(url, "participant");
    let barrier = store.keeper().await.barrier("participant", 2);
    wait_for("the participant", async || matches!(barrier.waiting().await, Ok(1))).await;

    wait_for_return(program).await;
    assert_eq!(barrier.waiting().await.unwrap(), 0);
}
