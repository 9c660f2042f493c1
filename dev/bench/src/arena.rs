//! Runs one workload with each of the compared lock libraries, the *contenders*.
//!
//! They take turns in rounds, so that background load on the machine affects them equally.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use lockkeeper_testkit::RedisServer;

use crate::contender::Contender;
use crate::figure::{Figure, Figures, median};
use crate::line::Line;
use crate::load::Names;
use crate::server::{Deployment, Server};
use crate::shared_core::SharedCore;
use crate::worker::Worker;

/// The length of a contender's first turn on a line, which is not measured.
const FIRST_TURN: Duration = Duration::from_millis(250);

/// The length of each turn that warms a JVM up.
const WARM_UP_TURN: Duration = Duration::from_secs(2);

/// The longest warm-up of a JVM for one line.
const MAX_WARM_UP: Duration = Duration::from_mins(3);

/// The factor by which a rate must exceed all earlier ones to count as rising.
const MIN_RISE: f64 = 1.02;

/// The figures of each contender in one round.
pub(crate) type Round = BTreeMap<Contender, Figures>;

/// How long a line is measured.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    pub(crate) rounds: u16,
    /// The time of each contender in each round.
    pub(crate) turn: Duration,
    /// A JVM is warm once its rate has not risen for this long.
    pub(crate) jvm_plateau: Duration,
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
            self.connect(contender, line, &url).await;
            // ZooKeeper is a JVM too, and sees other requests from each library.
            if contender.needs_jvm() || self.deployment.is_zookeeper() {
                self.warm_up(contender, line).await;
            }
            // The first pairs open connections and load scripts.
            self.turn(contender, line, FIRST_TURN).await;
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

    /// Runs a line until its rate stops rising, so that a JVM has compiled the code for it.
    ///
    /// The holders do no work meanwhile. With work, the JVM would see too few pairs to compile anything soon.
    async fn warm_up(&mut self, contender: Contender, line: &Line) {
        let without_work = Line {
            load: line.load.without_work(),
            ..*line
        };

        let start = Instant::now();
        let mut last_rise = start;
        let mut best_rate = 0.0;
        while last_rise.elapsed() < self.pace.jvm_plateau && start.elapsed() < MAX_WARM_UP {
            let figures = self.turn(contender, &without_work, WARM_UP_TURN).await;
            if let Some(&rate) = figures.get(&Figure::Rate)
                && rate > best_rate * MIN_RISE
            {
                best_rate = rate;
                last_rise = Instant::now();
            }
        }

        self.turn(contender, line, WARM_UP_TURN).await;
        eprintln!("  {} has warmed up for {:.0?}", contender.title(), start.elapsed());
    }

    /// Pins all workers and Redis masters to one core, until the result is dropped.
    fn confine_to_one_core(&self) -> Option<SharedCore> {
        let workers = self.workers.values().flatten().map(Worker::pid);
        let masters = self.server.masters().into_iter().map(RedisServer::pid);
        SharedCore::confine(workers.chain(masters).collect())
    }

    /// Gives the contender exactly the workers that the line needs, each with new clients.
    async fn connect(&mut self, contender: Contender, line: &Line, url: &str) {
        let line = line.arranged_for(contender);
        let workers = self.workers.entry(contender).or_default();
        workers.resize_with(line.processes, || Worker::start(contender));
        for worker in workers {
            worker.connect(url, line.clients()).await;
        }
    }

    /// Runs the load in all workers of a contender at once, on names that were not used before.
    async fn turn(&mut self, contender: Contender, line: &Line, length: Duration) -> Figures {
        let line = line.arranged_for(contender);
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
        let mut median_waits = Vec::new();
        for worker in workers.iter_mut() {
            let outcome = worker.outcome().await;
            pairs += outcome.pairs_in_time + f64::from(line.load.tasks);
            rate += outcome.pairs_in_time / outcome.elapsed_ns * 1e9;
            longest_wait = outcome.longest_wait_ns.max(longest_wait);
            median_waits.extend(outcome.median_wait_ns);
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
            figures.extend(median(median_waits).map(|wait| (Figure::MedianWait, wait / 1e6)));
        }

        // Keys from this turn would slow the next contender down. What the flush frees also leaves out the buffers.
        if let Some(bytes) = self.server.flush().await {
            figures.insert(Figure::BytesLeft, (bytes / pairs).round());
        }
        figures
    }
}
