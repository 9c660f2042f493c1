//! Plays one seed, on a runtime of its own.

use std::rc::Rc;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::{join, join_all};
use tokio::task::spawn_local;

use super::context::RunContext;
use super::scenario::{Chance, Scenario};
use super::{callers, incidents, recovery};
use crate::fixture::story::{Detail, tell};
use crate::fixture::{Client, in_virtual_time, ms, panics};
use crate::oracle::{self, Finding, Verdict};

pub(super) struct Outcome {
    pub(super) scenario: Scenario,
    pub(super) findings: Vec<Finding>,
    pub(super) holds: usize,
    pub(super) length: Duration,
    /// Empty unless it was asked for.
    pub(super) story: String,
}

impl Outcome {
    pub(super) fn violation(&self) -> Option<&Finding> {
        (self.findings.iter()).find(|finding| finding.verdict == Verdict::Violation)
    }
}

/// The scenario of a seed, and the generator for the rest.
///
/// The scenario, the callers and the faults have generators of their own. So a change of the library, which shifts its
/// own draws, leaves most of what a seed does.
pub(super) fn draw(seed: u64) -> (Scenario, Rng) {
    let mut chance = Rng::with_seed(seed).fork();
    (Scenario::random(&mut chance), chance)
}

pub(super) fn run(seed: u64, story: Option<Detail>) -> Outcome {
    let (scenario, chance) = draw(seed);
    let panics_before = panics();

    in_virtual_time(async {
        let context = Rc::new(RunContext::new(scenario.clone(), seed));
        let clients = play(&context, chance).await;
        let recovered = recovery::check(&context, &clients).await;

        let results = context.journal.results.take();
        let mut findings = context
            .model
            .history(|history| oracle::judge(&scenario, history, &results));
        findings.extend(recovered.err());
        if panics() > panics_before {
            findings.push(Finding::violation("a task has panicked".to_owned()));
        }

        let tell = |detail| {
            context
                .model
                .history(|history| tell(history, context.journal.lines.take(), detail))
        };
        Outcome {
            story: story.map(tell).unwrap_or_default(),
            length: context.model.now(),
            holds: results.holds.len(),
            findings,
            scenario,
        }
    })
}

/// Runs the callers and the faults until the calm. Returns the keepers whose processes still run.
async fn play(context: &Rc<RunContext>, mut chance: Rng) -> Vec<Client> {
    let mut processes = Vec::new();
    for process in context.processes() {
        for node in context.scenario.deployment.nodes() {
            context
                .model
                .set_latency(process, node, ms(chance.one_of(&[1, 1, 2, 3, 10])));
        }

        let task = spawn_local(callers::live(Rc::clone(context), process, chance.fork()));
        context.tasks.borrow_mut().push(task.abort_handle());
        processes.push(task);
    }

    let (clients, ()) = join(join_all(processes), incidents::inject(context, chance)).await;
    clients.into_iter().filter_map(Result::ok).flatten().collect()
}
