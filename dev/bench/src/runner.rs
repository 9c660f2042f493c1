//! Runs a load with any contender.

use std::pin::Pin;
use std::sync::Arc;

use crate::client::{Client, LEASE};
use crate::contender::{Contender, with_client};
use crate::load::{Load, Outcome, unused_name};
use crate::peers::Peer;
use crate::race::Race;
use crate::server_cost::{DirectCommands, ServerCost};
use crate::stage::Stage;

/// A warm-up needs no more tasks than this, and a long queue is slow to drain.
const MAX_WARM_UP_TASKS: usize = 64;

pub(crate) type Running<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// A connected contender.
pub(crate) trait Runner {
    fn run<'a>(&'a mut self, load: Load, name: &'a str) -> Running<'a, Outcome>;

    /// Disconnects, and keeps a peer's process for its next round.
    fn close<'a>(self: Box<Self>) -> Running<'a, ()>
    where
        Self: 'a,
    {
        Box::pin(async {})
    }
}

struct InProcess<C> {
    client: Arc<C>,
    url: String,
}

impl<C: Client> Runner for InProcess<C> {
    fn run<'a>(&'a mut self, load: Load, name: &'a str) -> Running<'a, Outcome> {
        Box::pin(load.run(&self.client, &self.url, name))
    }
}

/// Connects a contender that runs in this process.
pub(crate) async fn in_process(contender: Contender, url: &str) -> Box<dyn Runner> {
    with_client!(contender, url, client => Box::new(InProcess { client: Arc::new(client), url: url.to_owned() }))
}

/// Connects any contender.
pub(crate) async fn connect(stage: &Stage, contender: Contender) -> Box<dyn Runner + '_> {
    match contender.language() {
        Some(_) => Box::new(Peer::connect(stage, contender, LEASE).await),
        None => in_process(contender, &stage.server.url()).await,
    }
}

/// One contender's result in one round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round {
    pub(crate) client: Outcome,
    /// The server's cost per pair.
    pub(crate) server: ServerCost,
}

/// Runs `load` with each selected contender, for `rounds` rounds in a full run.
pub(crate) async fn race(stage: &Stage, contenders: &[Contender], rounds: u16, load: Load) -> Race<Round> {
    Race::run(&stage.select(contenders), stage.rounds(rounds), async |contender, _| {
        round(stage, contender, load).await
    })
    .await
}

async fn round(stage: &Stage, contender: Contender, load: Load) -> Round {
    let server = &stage.server;
    // Keys from earlier rounds would slow the later contenders down.
    let () = server.query(&redis::cmd("FLUSHALL")).await;
    let mut runner = connect(stage, contender).await;
    let warm_up = Load {
        tasks: load.tasks.min(MAX_WARM_UP_TASKS),
        time: load.time / 8,
        ..load
    };
    // The first pairs open connections and load scripts, which would distort the sample.
    runner
        .run(
            Load {
                tasks: 1,
                time: warm_up.time / 2,
                ..load
            },
            &unused_name(),
        )
        .await;
    let direct = DirectCommands::sample(server, runner.run(warm_up, &unused_name())).await;
    let (client, cost) = direct.cost_of(server, runner.run(load, &unused_name())).await;
    runner.close().await;
    Round {
        client,
        server: cost.per(client.pairs),
    }
}
