//! Runs one workload with each of the compared lock libraries, the *contenders*.
//!
//! They take turns in rounds, so that background load on the machine affects them equally.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use lockkeeper_testkit::RedisServer;

use crate::contender::Contender;
use crate::figure::{Figure, Figures};
use crate::line::{JVM_WARM_UP, Line};
use crate::load::Names;
use crate::server::{Deployment, Server};
use crate::shared_core::SharedCore;
use crate::worker::Worker;

/// The length of a turn that is not measured.
const WARM_UP_TURN: Duration = Duration::from_millis(250);

/// The figures of each contender in one round.
pub(crate) type Round = BTreeMap<Contender, Figures>;

/// How long a line is measured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    pub(crate) rounds: u16,
    /// The time of each contender in each round.
    pub(crate) turn: Duration,
    pub(crate) jvm_warm_up: Duration,
}

/// A server and the contenders that use it.
#[derive(Debug)]
pub(crate) struct Arena<'a> {
    /// A worker lives as long as the arena, because a JVM is slow to warm up.
    workers: BTreeMap<Contender, Vec<Worker>>,
    deployment: Deployment,
    server: &'a Server,
    pace: Pace,
    turns: u32,
}

impl<'a> Arena<'a> {
    pub(crate) fn new(deployment: Deployment, server: &'a Server, contenders: &[Contender], pace: Pace) -> Self {
        let start = |contender| (contender, vec![Worker::start(contender)]);
        Self {
            workers: contenders.iter().copied().map(start).collect(),
            deployment,
            server,
            pace,
            turns: 0,
        }
    }

    /// Lets the JVMs compile the code for these lines. ZooKeeper is one too, and sees other requests from each library.
    pub(crate) async fn warm_up_jvms(&mut self, lines: &[&Line]) {
        let mut turns = Vec::new();
        let contenders: Vec<_> = self.workers.keys().copied().collect();
        for contender in contenders {
            if contender.needs_jvm() || self.deployment.is_zookeeper() {
                self.connect(contender, &JVM_WARM_UP, &self.server.url(None)).await;
                for line in lines {
                    if line.admits(contender) && line.processes == 1 {
                        turns.push((contender, line));
                    }
                }
            }
        }

        let start = Instant::now();
        let length = self.pace.jvm_warm_up;
        for &(contender, line) in turns.iter().cycle().take_while(|_| start.elapsed() < length) {
            self.turn(contender, line, WARM_UP_TURN).await;
        }
    }

    /// Runs all rounds of a line, each starting with a different contender.
    pub(crate) async fn measure(&mut self, line: &Line) -> Vec<Round> {
        eprintln!("{:?}: {}", self.deployment, line.title);
        let mut contenders: Vec<_> = self.workers.keys().copied().collect();
        contenders.retain(|&contender| line.admits(contender));
        let _shared_core = if line.shares_core {
            self.confine_to_one_core()
        } else {
            None
        };

        let url = self.server.url(line.delay);
        let length = self.pace.turn * line.turn_factor;
        for &contender in &contenders {
            let starts_jvms = contender.needs_jvm() && self.workers[&contender].len() < line.processes;
            self.connect(contender, line, &url).await;
            if starts_jvms {
                self.turn(contender, &JVM_WARM_UP, self.pace.jvm_warm_up).await;
                self.turn(contender, line, length).await;
            }
            // The first pairs open connections and load scripts.
            self.turn(contender, line, WARM_UP_TURN).await;
        }

        let mut rounds = Vec::new();
        for first in 0..usize::from(self.pace.rounds) {
            let mut round = Round::new();
            for &contender in contenders.iter().cycle().skip(first).take(contenders.len()) {
                round.insert(contender, self.turn(contender, line, length).await);
            }
            rounds.push(round);
        }
        rounds
    }

    /// Pins all workers and Redis masters to one core, until the result is dropped.
    fn confine_to_one_core(&self) -> Option<SharedCore> {
        let workers = self.workers.values().flatten().map(Worker::pid);
        let masters = self.server.masters().into_iter().map(RedisServer::pid);
        SharedCore::confine(workers.chain(masters).collect())
    }

    /// Gives the contender exactly the workers that the line needs, each with new clients.
    async fn connect(&mut self, contender: Contender, line: &Line, url: &str) {
        let workers = self.workers.entry(contender).or_default();
        workers.resize_with(line.processes, || Worker::start(contender));
        for worker in workers {
            worker.connect(url, line.clients()).await;
        }
    }

    /// Runs the load in all workers of a contender at once, on names that were not used before.
    async fn turn(&mut self, contender: Contender, line: &Line, length: Duration) -> Figures {
        self.turns += 1;
        let name = format!("bench:{}", self.turns);
        let before = self.server.totals().await;

        let workers = self.workers.entry(contender).or_default();
        let start = Instant::now();
        for (index, worker) in workers.iter_mut().enumerate() {
            let has_own_names = index > 0 && line.load.names != Names::One;
            let suffix = if has_own_names {
                format!("-{index}")
            } else {
                String::new()
            };
            worker.start_load(&(name.clone() + &suffix), length, line.load);
        }

        let mut pairs = 0.0;
        let mut rate = 0.0;
        let mut longest_wait = 0.0;
        for worker in workers.iter_mut() {
            let outcome = worker.outcome().await;
            pairs += outcome.pairs_in_time + f64::from(line.load.tasks);
            rate += outcome.pairs_in_time / outcome.elapsed_ns * 1e9;
            longest_wait = outcome.longest_wait_ns.max(longest_wait);
        }
        // Both rates are too low. One leaves out the pairs in progress, and the other waits for the slowest task.
        let rate = f64::max(rate, pairs / start.elapsed().as_secs_f64());

        // A keeper deletes the parents of its nodes a second later, which would be in the turn of another contender.
        if contender.is_ours() && line.load.names == Names::Fresh && self.deployment.is_zookeeper() {
            for worker in workers {
                worker.reconnect().await;
            }
        }

        let mut figures = self.server.totals().await;
        for (figure, total) in &mut figures {
            *total = (*total - before[figure]).max(0.0) / pairs;
        }
        if line.load.object.opens() {
            figures.insert(Figure::WakeTime, longest_wait / 1e6);
            figures.insert(Figure::WakeTimeEach, longest_wait / 1e3 / f64::from(line.load.tasks));
        } else {
            figures.extend([(Figure::Rate, rate), (Figure::LongestWait, longest_wait / 1e6)]);
        }

        // Keys from this turn would slow the next contender down. What the flush frees also leaves out the buffers.
        if let Some(bytes) = self.server.flush().await {
            figures.insert(Figure::BytesLeft, (bytes / pairs).round());
        }
        figures
    }
}
