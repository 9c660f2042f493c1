//! A steady load on one object. Calls arrive at random times, whatever has become of earlier ones.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use lockkeeper::simulation::{self, CallKind, Link, Matcher, Network};
use lockkeeper::{Error, Keeper, Lease, Polling, Refusal};
use tokio::task::spawn_local;
use tokio::time::{Instant, sleep, sleep_until};

use crate::fixture::in_virtual_time;
use crate::fixture::{ms, secs};
use crate::world::{Guard, Object, Servers, Store, Turn, Wait};

const WARM_UP: Duration = secs(1);
const DISTURBANCE_LENGTH: Duration = secs(3);

/// At the highest load, an object works off the backlog of a disturbance in about 2 s.
const SETTLING_TIME: Duration = secs(15);

const MEASURED_TIME: Duration = secs(10);

/// A measured call that still waits this long after the last arrival counts as not served.
const GRACE: Duration = secs(5);

/// How a process learns that the object is free.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Waiting {
    Subscribes,
    PollsEvery(Duration),
    /// It tries to subscribe, but its ACL has no channels.
    LacksChannels,
}

/// What a call asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Demand {
    /// Whether a read-write lock is acquired for reading.
    pub(super) reads: bool,
    pub(super) max_wait: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Disturbance {
    /// No holder finishes its work.
    LongHold,
    /// The calls of [`DISTURBANCE_LENGTH`] arrive at once, besides the usual ones.
    Burst,
    /// Further processes begin to wait during a long hold, and are killed.
    KilledWaiters,
    /// No process reaches the store.
    Outage,
}

/// Each call comes from a random process, and has a random one of the demands.
#[derive(Clone, Debug)]
pub(super) struct Workload {
    pub(super) store: Store,
    pub(super) object: Object,
    pub(super) processes: Vec<Waiting>,
    pub(super) demands: Vec<Demand>,
    /// The mean time between two calls of all processes together.
    pub(super) interval: Duration,
    pub(super) work: Duration,
    pub(super) lease: Duration,
}

/// The callers that should fare alike.
pub(super) type Group = (Waiting, Demand);

/// How the measured calls of one group have fared.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Service {
    calls: u32,
    served: u32,
    total_wait: Duration,
}

impl Service {
    fn served_share(&self) -> f64 {
        f64::from(self.served) / f64::from(self.calls)
    }

    fn mean_wait(&self) -> Duration {
        self.total_wait / self.served.max(1)
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.served_share() >= 0.9 && self.mean_wait() <= ms(500)
    }

    /// Both runs have the same arrivals, but the jitter of their pauses differs.
    fn is_about_as_good_as(&self, other: &Self) -> bool {
        self.served_share() >= other.served_share() - 0.25 && self.mean_wait() <= other.mean_wait() * 3 + ms(200)
    }
}

/// The same calls, once without and once with a disturbance.
#[derive(Debug)]
pub(super) struct Comparison {
    undisturbed: BTreeMap<Group, Service>,
    disturbed: BTreeMap<Group, Service>,
}

impl Comparison {
    /// Returns `None` if the workload is too much for the object even without the disturbance.
    pub(super) fn of(workload: &Workload, disturbance: Disturbance, seed: u64) -> Option<Self> {
        // A killed waiter can keep its place until its lease or its session ends, and the backlog grows meanwhile.
        let settling_time = match disturbance {
            Disturbance::KilledWaiters => SETTLING_TIME + workload.lease * 2,
            _ => SETTLING_TIME,
        };

        let undisturbed = run(workload, None, settling_time, seed);
        if !undisturbed.values().all(Service::is_healthy) {
            return None;
        }

        let disturbed = run(workload, Some(disturbance), settling_time, seed);
        Some(Self { undisturbed, disturbed })
    }

    pub(super) fn has_recovered(&self) -> bool {
        let mut groups = self.undisturbed.iter();
        groups.all(|(group, usual)| self.disturbed[group].is_about_as_good_as(usual))
    }
}

/// Runs a workload, and measures the calls that arrive from `settling_time` after the disturbance on.
fn run(
    workload: &Workload,
    disturbance: Option<Disturbance>,
    settling_time: Duration,
    seed: u64,
) -> BTreeMap<Group, Service> {
    let _seeded = simulation::seed(seed);
    in_virtual_time(async {
        let deployment = Rc::new(Deployment::start(workload.clone()).await);
        if let Some(disturbance) = disturbance {
            spawn_local(Rc::clone(&deployment).disturb(disturbance));
        }

        // The arrivals have a generator of their own, so that a disturbance does not change them.
        let mut random = fastrand::Rng::with_seed(seed);
        let mut arrival = Instant::now();
        let measured_from = arrival + WARM_UP + DISTURBANCE_LENGTH + settling_time;
        while arrival < measured_from + MEASURED_TIME {
            sleep_until(arrival).await;
            let call = deployment.draw_call(&mut random);
            if arrival < measured_from {
                deployment.start_call(call);
            } else {
                spawn_local(Rc::clone(&deployment).measure_call(call));
            }

            // Exponentially distributed gaps make the arrivals independent of each other.
            arrival += workload.interval.mul_f64(-(1.0 - random.f64()).ln());
        }

        sleep(GRACE).await;
        deployment.service.take()
    })
}

#[derive(Clone)]
struct Process {
    keeper: Keeper,
    link: Link,
    waiting: Waiting,
}

impl Process {
    fn start(network: &Network, servers: &Servers, waiting: Waiting) -> Self {
        let link = network.link();
        if waiting == Waiting::LacksChannels {
            link.on(Matcher::kind(CallKind::Subscribe)).refuse(Refusal::Permission);
        }
        Self {
            keeper: servers.keeper(&link, Keeper::builder()),
            link,
            waiting,
        }
    }
}

struct Call {
    process: Process,
    demand: Demand,
    /// Chooses the call's permits or names. If those differed between two runs, calls could collide in only one.
    seed: u64,
}

/// The servers and the processes of one run, all with the default settings.
struct Deployment {
    workload: Workload,
    network: Network,
    servers: Servers,
    processes: Vec<Process>,
    /// No work ends before this time.
    stalled_until: Cell<Instant>,
    service: RefCell<BTreeMap<Group, Service>>,
}

impl Deployment {
    async fn start(workload: Workload) -> Self {
        let network = Network::new();
        network.keep_log(false);
        let servers = Servers::with_defaults(&network, workload.store);

        let start = |waiting: &Waiting| Process::start(&network, &servers, *waiting);
        let processes: Vec<_> = workload.processes.iter().map(start).collect();
        Guard::prepare(&processes[0].keeper, workload.object).await;

        Self {
            workload,
            network,
            servers,
            processes,
            stalled_until: Cell::new(Instant::now()),
            service: RefCell::default(),
        }
    }

    fn draw_call(&self, random: &mut fastrand::Rng) -> Call {
        let process = random.choice(&self.processes).unwrap();
        let demand = random.choice(&self.workload.demands).unwrap();
        Call {
            process: process.clone(),
            demand: *demand,
            seed: random.u64(..),
        }
    }

    fn start_call(self: &Rc<Self>, call: Call) {
        let deployment = Rc::clone(self);
        spawn_local(async move {
            if let Ok(guard) = deployment.acquire(&call).await {
                deployment.work(guard).await;
            }
        });
    }

    async fn measure_call(self: Rc<Self>, call: Call) {
        let group = (call.process.waiting, call.demand);
        let called = Instant::now();
        self.service.borrow_mut().entry(group).or_default().calls += 1;

        let Ok(guard) = self.acquire(&call).await else {
            return;
        };

        if let Some(service) = self.service.borrow_mut().get_mut(&group) {
            service.served += 1;
            service.total_wait += called.elapsed();
        }
        self.work(guard).await;
    }

    async fn acquire(&self, call: &Call) -> Result<Guard, Error> {
        let workload = &self.workload;
        let turn = Turn {
            wait: call.demand.max_wait.map_or(Wait::Unlimited, Wait::Within),
            polling: match call.process.waiting {
                Waiting::PollsEvery(pause) => Some(Polling::every(pause)),
                Waiting::Subscribes | Waiting::LacksChannels => None,
            },
            lease: Lease::renewed(workload.lease),
            reads: call.demand.reads,
            ..Turn::working(workload.work)
        };

        fastrand::seed(call.seed);
        Guard::acquire(&call.process.keeper, workload.store, workload.object, &turn).await
    }

    async fn work(&self, guard: Guard) {
        sleep(self.workload.work).await;
        sleep_until(self.stalled_until.get()).await;

        // An outage can fail the release, which the keeper then retries.
        drop(guard.unlock().await);
    }

    async fn disturb(self: Rc<Self>, disturbance: Disturbance) {
        sleep(WARM_UP).await;
        let end = Instant::now() + DISTURBANCE_LENGTH;

        match disturbance {
            Disturbance::LongHold => self.stalled_until.set(end),
            Disturbance::Burst => {
                let mut random = fastrand::Rng::new();
                for _ in 0..DISTURBANCE_LENGTH.as_micros() / self.workload.interval.as_micros() {
                    let call = self.draw_call(&mut random);
                    self.start_call(call);
                }
            }
            Disturbance::KilledWaiters => {
                self.stalled_until.set(end);
                sleep(DISTURBANCE_LENGTH / 3).await;
                for demand in &self.workload.demands {
                    spawn_local(Rc::clone(&self).wait_until_killed(*demand));
                }
            }
            Disturbance::Outage => {
                for process in &self.processes {
                    process.link.partition_for(DISTURBANCE_LENGTH);
                }
            }
        }
    }

    async fn wait_until_killed(self: Rc<Self>, demand: Demand) {
        let process = Process::start(&self.network, &self.servers, Waiting::Subscribes);
        let call = Call {
            process,
            demand: Demand {
                max_wait: None,
                ..demand
            },
            seed: fastrand::u64(..),
        };

        tokio::select! {
            biased;
            Ok(guard) = self.acquire(&call) => drop(guard.unlock().await),
            () = async {
                sleep(DISTURBANCE_LENGTH / 3).await;
                call.process.link.crash();
            } => {}
        }
    }
}
