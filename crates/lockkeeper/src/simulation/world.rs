use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::network::{Link, Network, Plan, Traffic};
use crate::base::clock::Moment;
use crate::base::lease::Lease;
use crate::base::name::Name;
use crate::engine::embedded::EmbeddedEngine;
use crate::engine::{Action, Engine, Inspect, ObjectSpec, Operation, SEMAPHORE};
use crate::object::options::Options;
use crate::service::core::{Core, Settings};
use crate::service::executor::Executor;
use crate::service::guard::GuardInner;
use crate::service::hold::{Hold, HoldState};

/// What must never be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flaw {
    TwoHolders,
    TokenFell,
    /// A caller never had its turn.
    StillWaiting,
    /// Everybody has given it up, and it is not free.
    HeldByNobody,
}

/// Three clients that want one object, again and again.
#[derive(Debug)]
pub(super) struct Scene {
    kind: &'static ObjectSpec,
    pub(super) network: Network,
    pub(super) settings: Settings,
}

const LEASE: Duration = Duration::from_secs(3);

/// The longest time that one fault may cost: a lease, and what it takes to find out.
const PRICE: Duration = Duration::from_secs(20);

impl Scene {
    pub(super) fn new(kind: &'static ObjectSpec) -> Self {
        Self {
            kind,
            network: Network::default(),
            settings: Settings {
                response_limit: Duration::from_millis(500),
                unreachable_after: Duration::from_secs(3600),
                ..Settings::default()
            },
        }
    }

    /// Plays the scene with these faults, and tells how many requests there were.
    pub(super) fn run(&self, plan: &Plan) -> Result<usize, Flaw> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(self.play(plan))
    }

    async fn play(&self, plan: &Plan) -> Result<usize, Flaw> {
        let server = Arc::new(EmbeddedEngine::new());
        let traffic = Traffic::new(&server, plan, self.network);
        let name = Name::new("seat").unwrap();
        let judge = Arc::new(Judge::default());
        if self.kind == &SEMAPHORE {
            give_one_permit(&server, &name);
        }
        let mut clients = JoinSet::new();
        for number in 0..3 {
            let link = Arc::new(Link::new(&server, &traffic));
            let engine: Arc<dyn Engine> = Arc::<Link>::clone(&link);
            let core = Core::new(engine, Executor::shared(Handle::current()), self.settings.clone());
            core.executor.spawn(Arc::clone(&core.renewal).drive());
            let client = Client {
                number,
                core,
                link,
                kind: self.kind,
                name: name.clone(),
                judge: Arc::clone(&judge),
            };
            clients.spawn(client.live());
        }
        let patience = PRICE * u32::try_from(plan.len() + 1).unwrap();
        let all = timeout(patience, async { while clients.join_next().await.is_some() {} }).await;
        let flaw = *judge.flaw.lock().unwrap();
        if let Some(flaw) = flaw {
            return Err(flaw);
        }
        if all.is_err() {
            return Err(Flaw::StillWaiting);
        }
        traffic.ends().await;
        if plan.has_crash() {
            sleep(LEASE * 2).await;
        }
        if is_held(&server, &name) {
            return Err(Flaw::HeldByNobody);
        }
        Ok(traffic.sent())
    }
}

fn give_one_permit(server: &EmbeddedEngine, name: &Name) {
    let target = Arc::new(crate::engine::Target::new(&SEMAPHORE, name.clone()));
    let mark = crate::base::owner::OwnerSource::new().next();
    let permits = Action::TrySetPermits { permits: 1, life: None };
    server.perform_now(Operation::new(&target, permits, &mark)).unwrap();
}

fn is_held(server: &EmbeddedEngine, name: &Name) -> bool {
    let seen = server.perform_now(Inspect(name.clone())).unwrap().reply;
    !seen.holders.is_empty()
}

/// Who believes to hold the object, and the last token.
#[derive(Debug, Default)]
struct Judge {
    holds: Mutex<Vec<Arc<Hold>>>,
    last_token: Mutex<u64>,
    flaw: Mutex<Option<Flaw>>,
}

impl Judge {
    fn granted(&self, turn: &GuardInner, now: Moment) {
        let mut holds = self.holds.lock().unwrap();
        if holds
            .iter()
            .any(|other| !matches!(other.state(now), HoldState::Lost(_)))
        {
            self.blame(Flaw::TwoHolders);
        }
        holds.push(Arc::clone(&turn.hold));
        let mut last = self.last_token.lock().unwrap();
        let token = turn.token.get();
        if token <= *last && token > 0 {
            self.blame(Flaw::TokenFell);
        }
        *last = token;
    }

    fn gives_up(&self, turn: &GuardInner) {
        let mut holds = self.holds.lock().unwrap();
        holds.retain(|hold| !Arc::ptr_eq(hold, &turn.hold));
    }

    fn blame(&self, flaw: Flaw) {
        self.flaw.lock().unwrap().get_or_insert(flaw);
    }
}

/// One process.
struct Client {
    number: u64,
    core: Arc<Core>,
    link: Arc<Link>,
    kind: &'static ObjectSpec,
    name: Name,
    judge: Arc<Judge>,
}

impl Client {
    /// Takes a few turns, each given up in another way, and in between a wait that is cancelled. Two of its tasks do so at once.
    async fn live(self) {
        let client = Arc::new(self);
        let tasks = [0, 1].map(|task| {
            let client = Arc::clone(&client);
            tokio::spawn(async move {
                for round in 0..3 {
                    client.take_a_turn(round + task).await;
                }
            })
        });
        for mut task in tasks {
            tokio::select! {
                _ = &mut task => {}
                () = client.link.process().dies() => task.abort(),
            }
        }
        tokio::select! {
            () = client.core.pending.settled() => {}
            () = client.link.process().dies() => {}
        }
    }

    async fn take_a_turn(&self, round: u64) {
        let queue = self.core.queue(self.kind, self.name.clone());
        let options = Options {
            lease: Lease::renewed(LEASE),
            ..Options::default()
        };
        let request = options.waiting().unwrap();
        if round == 1 {
            let patience = Duration::from_millis(7 * (self.number + 1));
            if let Ok(Ok(turn)) = timeout(patience, queue.acquire(&request)).await {
                drop(turn);
            }
        }
        let Ok(turn) = queue.acquire(&request).await else {
            return self.judge.blame(Flaw::StillWaiting);
        };
        self.judge.granted(&turn, self.core.now());
        // The last turn takes more than one lease.
        sleep(if round == 3 {
            LEASE * 2
        } else {
            Duration::from_millis(5 * self.number)
        })
        .await;
        self.judge.gives_up(&turn);
        if round.is_multiple_of(2) {
            drop(turn.unlock().await);
        }
    }
}
