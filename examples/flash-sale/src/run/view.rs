//! The data that the page shows for a run.

use super::RunOrder;
use crate::load::Figures;
use crate::sale::Strategy;
use crate::waiting_room::Present;
use serde::Serialize;
use utoipa::ToSchema;

/// The limit on a curve's points. Above it, every second point is dropped.
const MAX_POINTS: usize = 160;

/// The state of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum RunState {
    /// No run has started.
    Idle,
    /// The run is in progress.
    Running,
    /// All sales have finished.
    Done,
    /// The run was stopped early.
    Stopped,
    /// The run ended with an error.
    Failed,
}

/// The state of one strategy's sale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum LapState {
    /// The sale has not started.
    Waiting,
    /// The sale is in progress.
    Running,
    /// The sale has finished.
    Done,
    /// The run has ended during this sale.
    Stopped,
    /// The sale has ended without a final count, so the database may hold more sales than the figures show.
    Incomplete,
    /// The run has ended before this sale.
    Skipped,
}

/// A snapshot of a run.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct RunView {
    /// The run's unique id.
    pub(crate) id: String,
    /// The run's state.
    pub(crate) state: RunState,
    /// Why it failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    /// Which of the database and the lock server was unreachable at the latest check, which follows each request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) outage: Option<&'static str>,
    /// Where the locks are kept: `embedded`, `postgres`, `redis`, `sentinel`, `cluster` or `quorum`.
    pub(crate) engine: &'static str,
    /// Strategies that this deployment does not support. A run that includes one is rejected.
    pub(crate) unsupported: Vec<Strategy>,
    /// Which database keeps the stock: `sqlite`, `mysql` or `postgres`.
    pub(crate) database: &'static str,
    /// The run's parameters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) order: Option<RunOrder>,
    /// Whether the order's concurrency was lowered to fit the process's limit on open files.
    pub(crate) short_of_files: bool,
    /// A sale for each strategy, in order.
    pub(crate) laps: Vec<Lap>,
    /// The current holders and waiters.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) counter: Option<Counter>,
}

/// One strategy's sale.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct Lap {
    /// The sale's state.
    pub(crate) state: LapState,
    /// The results so far.
    pub(crate) figures: Figures,
    /// The progress over time.
    pub(crate) curve: Vec<Point>,
    /// Samples per point of the curve.
    #[serde(skip)]
    stride: usize,
    #[serde(skip)]
    samples: usize,
}

/// A point on a sale's progress curve.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, ToSchema)]
pub(crate) struct Point {
    /// Milliseconds since the sale started.
    ms: u64,
    /// Sales, as counted in the database.
    sold: u64,
    /// Finished requests.
    answered: u64,
}

/// The sales counter: the buyers being served and those waiting.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct Counter {
    /// The current strategy.
    pub(crate) strategy: Strategy,
    /// The lock's name, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lock: Option<&'static str>,
    /// The buyers in this process.
    #[serde(flatten)]
    pub(crate) present: Present,
    /// The lock's state on the server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) engine: Option<EngineView>,
}

/// A lock's state on the server.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct EngineView {
    /// The kind of object; absent if the key does not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) kind: Option<String>,
    /// The number of holders.
    pub(crate) holders: usize,
    /// The number of entries in the server's queue.
    pub(crate) waiting: usize,
    /// The longest remaining lease, in milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) time_left_ms: Option<u64>,
    /// The last fencing token on record.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    pub(crate) token: Option<lockkeeper::Token>,
}

impl Lap {
    pub(super) fn waiting(strategy: Strategy, order: &RunOrder) -> Self {
        Self {
            state: LapState::Waiting,
            figures: Figures::none_yet(strategy, order.requests, order.stock),
            curve: Vec::new(),
            stride: 1,
            samples: 0,
        }
    }

    /// Updates the results, and adds a point to the curve for every `stride` samples.
    pub(super) fn note(&mut self, figures: Figures, ms: u64, last: bool) {
        let point = Point {
            ms,
            sold: figures.books.sold,
            answered: figures.answered,
        };
        self.figures = figures;

        if last || self.samples.is_multiple_of(self.stride) {
            self.curve.push(point);
        }
        self.samples += 1;

        if self.curve.len() > MAX_POINTS {
            let mut keep = false;
            self.curve.retain(|_| {
                keep = !keep;
                keep
            });
            self.stride *= 2;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_curve_keeps_its_shape_and_stays_short() {
        let order = RunOrder {
            stock: 10,
            requests: 20_000,
            concurrency: 1,
            strategies: vec![Strategy::Mutex],
        };
        let mut lap = Lap::waiting(Strategy::Mutex, &order);

        for sample in 0..10_000 {
            let mut figures = lap.figures.clone();
            figures.answered = sample;
            lap.note(figures, sample, sample == 9_999);
        }

        assert!((60..=MAX_POINTS + 1).contains(&lap.curve.len()), "{}", lap.curve.len());
        assert!(lap.curve.windows(2).all(|pair| pair[0].ms < pair[1].ms));
        assert_eq!(lap.curve.last().map(|point| point.answered), Some(9_999));
        assert_eq!(lap.curve.first().map(|point| point.answered), Some(0));
    }
}
