//! The simulated clients, and the checks on their behaviour.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::network::{CLOCK_STEPS, FaultyConnection, Network, Plan, Traffic};
use crate::backend::embedded::EmbeddedEngine;
use crate::base::clock::Moment;
use crate::base::lease::Lease;
use crate::base::name::Name;
use crate::base::process::ProcessId;
use crate::engine::{Action, Engine, Inspect, ObjectSpec, Operation, SEMAPHORE};
use crate::object::options::Options;
use crate::service::executor::Executor;
use crate::service::hold::Hold;
use crate::service::wait_queue::GuardInner;
use crate::service::{Core, Settings};

/// A broken guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Violation {
    TwoHolders,
    TokenFell,
    /// A caller never acquired the lock.
    StillWaiting,
    /// The lock is still taken after all clients have released it.
    Leaked,
}

/// Three clients that repeatedly acquire one object.
#[derive(Debug)]
pub(super) struct Scenario {
    kind: &'static ObjectSpec,
    pub(super) network: Network,
    pub(super) settings: Settings,
    /// Whether the clients start one after another and make many short holds, which they hand off locally.
    pub(super) has_bursts: bool,
}

const LEASE: Duration = Duration::from_secs(3);

/// The longest delay that one fault may cause: a lease, plus the time to detect the fault.
const MAX_DELAY_PER_FAULT: Duration = Duration::from_secs(20);

impl Scenario {
    pub(super) fn new(kind: &'static ObjectSpec) -> Self {
        Self {
            kind,
            has_bursts: false,
            network: Network::default(),
            settings: Settings {
                response_limit: Duration::from_millis(500),
                unreachable_after: Duration::from_secs(3600),
                ..Settings::default()
            },
        }
    }

    /// Runs the scenario with the planned faults, and returns the number of requests.
    pub(super) fn run(&self, plan: &Plan) -> Result<usize, Violation> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(self.play(plan))
    }

    async fn play(&self, plan: &Plan) -> Result<usize, Violation> {
        let server = Arc::new(EmbeddedEngine::new());
        let traffic = Traffic::new(&server, plan, self.network);
        let name = Name::new("seat").unwrap();
        let checker = Arc::new(Checker::default());
        if self.kind == &SEMAPHORE {
            give_one_permit(&server, &name);
        }
        let mut clients = JoinSet::new();
        for number in 0..3 {
            let connection = Arc::new(FaultyConnection::new(&server, &traffic));
            let engine: Arc<dyn Engine> = Arc::<FaultyConnection>::clone(&connection);
            let core = Core::new(
                ProcessId::random(),
                engine,
                Executor::shared(Handle::current()),
                self.settings.clone(),
            );
            core.executor.spawn(Arc::clone(&core.renewal).drive());
            let client = Client {
                number,
                core,
                connection,
                kind: self.kind,
                name: name.clone(),
                checker: Arc::clone(&checker),
            };
            clients.spawn(client.live(self.has_bursts));
        }
        let limit = MAX_DELAY_PER_FAULT * u32::try_from(plan.len() + 1).unwrap();
        let all = timeout(limit, async { while clients.join_next().await.is_some() {} }).await;
        let violation = *checker.violation.lock().unwrap();
        if let Some(violation) = violation {
            return Err(violation);
        }
        if all.is_err() {
            return Err(Violation::StillWaiting);
        }
        traffic.ends().await;
        if plan.has_crash() {
            // A permit expires by the server's clock.
            sleep(LEASE * 2 + CLOCK_STEPS[2] * u32::try_from(plan.len()).unwrap()).await;
        }
        if is_held(&server, &name) {
            return Err(Violation::Leaked);
        }
        Ok(traffic.sent())
    }
}

fn give_one_permit(server: &EmbeddedEngine, name: &Name) {
    let target = Arc::new(crate::engine::Target::new(&SEMAPHORE, name.clone()));
    let idempotency_key = crate::base::owner::OwnerSource::new().next();
    let permits = Action::TrySetPermits { permits: 1, life: None };
    server
        .perform_now(Operation::new(&target, permits, &idempotency_key))
        .unwrap();
}

fn is_held(server: &EmbeddedEngine, name: &Name) -> bool {
    let seen = server.perform_now(Inspect(name.clone())).unwrap().reply;
    !seen.holders.is_empty()
}

/// Checks each grant against the current holders and the last token.
#[derive(Debug, Default)]
struct Checker {
    holds: Mutex<Vec<Arc<Hold>>>,
    last_token: Mutex<u64>,
    violation: Mutex<Option<Violation>>,
}

impl Checker {
    fn granted(&self, guard: &GuardInner, now: Moment) {
        let mut holds = self.holds.lock().unwrap();
        if holds.iter().any(|other| !other.is_lost(now)) {
            self.report(Violation::TwoHolders);
        }
        holds.push(Arc::clone(&guard.hold));
        let mut last = self.last_token.lock().unwrap();
        let token = guard.token.get();
        if token <= *last && token > 0 {
            self.report(Violation::TokenFell);
        }
        *last = token;
    }

    fn released(&self, guard: &GuardInner) {
        let mut holds = self.holds.lock().unwrap();
        holds.retain(|hold| !Arc::ptr_eq(hold, &guard.hold));
    }

    fn report(&self, violation: Violation) {
        self.violation.lock().unwrap().get_or_insert(violation);
    }
}

/// One process.
struct Client {
    number: u64,
    core: Arc<Core>,
    connection: Arc<FaultyConnection>,
    kind: &'static ObjectSpec,
    name: Name,
    checker: Arc<Checker>,
}

impl Client {
    /// Runs two tasks that each make a burst, or acquire three times with a mix of unlocks, drops and a cancelled wait.
    async fn live(self, has_bursts: bool) {
        let client = Arc::new(self);
        let tasks = [0, 1].map(|task| {
            let client = Arc::clone(&client);
            tokio::spawn(async move {
                if has_bursts {
                    return client.burst().await;
                }
                for round in 0..3 {
                    let work = Duration::from_millis(5 * client.number);
                    client.acquire_and_release(round + task, work).await;
                }
            })
        });
        for mut task in tasks {
            tokio::select! {
                _ = &mut task => {}
                () = client.connection.process().dies() => task.abort(),
            }
        }
        tokio::select! {
            () = client.core.revocations.settled() => {}
            () = client.connection.process().dies() => {}
        }
    }

    async fn burst(&self) {
        sleep(Duration::from_millis(45 * self.number)).await;
        for _ in 0..20 {
            self.acquire_and_release(0, Duration::from_millis(1)).await;
        }
    }

    async fn acquire_and_release(&self, round: u64, work: Duration) {
        let queue = self.core.queue(self.kind, self.name.clone());
        let options = Options {
            lease: Some(Lease::renewed(LEASE)),
            ..Options::default()
        };
        let request = options.waiting().unwrap();
        if round == 1 {
            let limit = Duration::from_millis(7 * (self.number + 1));
            if let Ok(Ok(guard)) = timeout(limit, queue.acquire(&request)).await {
                drop(guard);
            }
        }
        let Ok(guard) = queue.acquire(&request).await else {
            return self.checker.report(Violation::StillWaiting);
        };
        self.checker.granted(&guard, self.core.now());
        // The last hold outlasts its lease, so it needs renewals.
        sleep(if round == 3 { LEASE * 2 } else { work }).await;
        self.checker.released(&guard);
        if round.is_multiple_of(2) {
            drop(guard.unlock().await);
        }
    }
}
