//! Measures whether locking a name gets slower after that name has been locked many times.

use std::time::Duration;

use crate::contender::Contender;
use crate::figure::median;
use crate::load::{Load, Names, Section};
use crate::server::Server;
use crate::worker::{Outcome, Worker};

const ONE_TASK: Load = Load::new(1, Names::One, Section::Empty);
const USED_NAME: &str = "used";

/// The turns are short, so that they add few holds and the new name stays new.
const TURN: Duration = Duration::from_millis(50);
const ROUNDS: usize = 21;

/// One keeper that locks and unlocks one name again and again.
#[derive(Debug)]
pub(crate) struct History {
    worker: Worker,
    holds: f64,
    new_names: u32,
}

impl History {
    pub(crate) async fn begin(server: &Server) -> Self {
        let mut worker = Worker::start(Contender::Lockkeeper);
        worker.connect(&server.url(None), 1).await;
        Self {
            worker,
            holds: 0.0,
            new_names: 0,
        }
    }

    /// Goes on until the name has had `holds`. Returns the time of a pair then, in percent of that on a new name.
    pub(crate) async fn cost_after(&mut self, holds: u32) -> Option<f64> {
        while self.holds < holds.into() {
            self.used_name().await;
        }

        let mut ratios = Vec::new();
        for _ in 0..ROUNDS {
            self.new_names += 1;
            let new = self.turn(&format!("new:{}", self.new_names)).await;
            ratios.push(100.0 * pair_time(self.used_name().await) / pair_time(new));
        }
        median(ratios)
    }

    async fn used_name(&mut self) -> Outcome {
        let outcome = self.turn(USED_NAME).await;
        self.holds += outcome.pairs_in_time + 1.0;
        outcome
    }

    async fn turn(&mut self, name: &str) -> Outcome {
        self.worker.start_load(name, TURN, ONE_TASK);
        self.worker.outcome().await
    }
}

fn pair_time(outcome: Outcome) -> f64 {
    outcome.elapsed_ns / outcome.pairs_in_time.max(1.0)
}
