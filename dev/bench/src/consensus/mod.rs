//! Compares Lockkeeper on etcd with the Go client and etcdctl, and on ZooKeeper with Curator.

mod contest;
mod entrant;
mod server;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use lockkeeper_testkit::{Ensemble, Store};

use self::contest::{Contest, History};
use self::entrant::Entrant;
use crate::contender::Contender;
use crate::load::unused_name;
use crate::race::Race;
use crate::report::Goal::{AtLeast, AtMost};
use crate::report::{Table, Unit, markdown, summary, terminal};

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Compare only with these peers, separated by commas.
    #[arg(
        long,
        value_name = "NAMES",
        value_delimiter = ',',
        default_value = "go,etcdctl,curator"
    )]
    peers: Vec<Comparison>,

    /// Run only these benchmarks, separated by commas.
    #[arg(
        long,
        value_name = "NAMES",
        value_delimiter = ',',
        default_value = "uncontended,one-name,handoff"
    )]
    only: Vec<Line>,

    /// Number of rounds; each result is their median.
    #[arg(long, value_name = "N", default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..=100))]
    rounds: u16,

    /// Number of servers.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=7))]
    members: u8,

    /// Warm the JVMs up for 15 s instead of 60 s, which may be too short for Curator's full speed.
    #[arg(long)]
    quick: bool,

    /// Measure this `lockkeeper` program instead of building it.
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,

    /// Print the text for dev/bench/consensus.md instead of tables.
    #[arg(long)]
    markdown: bool,
}

impl Options {
    const fn jvm_warm_up(&self) -> Duration {
        Duration::from_secs(if self.quick { 15 } else { 60 })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Comparison {
    Go,
    Etcdctl,
    Curator,
}

impl Comparison {
    /// The title, the server, Lockkeeper's contender and the peer.
    const fn parts(self) -> (&'static str, Store, Contender, Contender) {
        match self {
            Self::Go => ("etcd", Store::Etcd, Contender::Consensus, Contender::EtcdGo),
            Self::Etcdctl => (
                "etcd, command line",
                Store::Etcd,
                Contender::Program,
                Contender::Etcdctl,
            ),
            Self::Curator => ("ZooKeeper", Store::ZooKeeper, Contender::Consensus, Contender::Curator),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Line {
    Uncontended,
    OneName,
    Handoff,
}

impl Line {
    const fn contest(self, comparison: Comparison) -> Contest {
        let (clients, tasks, hold_ms, length_ms) = match (self, comparison) {
            (Self::Uncontended, _) => (1, 1, 0, 1_000),
            (Self::OneName, _) => (1, 32, 0, 2_000),
            (Self::Handoff, Comparison::Curator) => (2, 2, 20, 1_000),
            // etcd can take 100 ms to activate a watch, and a shorter hold would measure only that.
            (Self::Handoff, _) => (2, 2, 200, 2_500),
        };
        Contest {
            clients,
            tasks,
            hold: Duration::from_millis(hold_ms),
            length: Duration::from_millis(length_ms),
        }
    }

    fn table(self, comparison: Comparison, race: &Race<Round>) -> Table {
        let (place, _, ours, theirs) = comparison.parts();
        let rate = race.figure("pairs", Unit::PerSecond, |round| round.history.rate());
        let rate = rate.ratio_goal(&[ours], AtLeast(1.0), theirs);
        let time = |what, of: fn(&History) -> f64| race.figure(what, Unit::Milliseconds, |round| of(&round.history));
        let (title, note, mut figures) = match self {
            Self::Uncontended => ("one task, one name", "One task locks and unlocks.", vec![rate]),
            Self::OneName => (
                "32 tasks on one name",
                "Each task locks again as soon as it has unlocked. The rate includes filling and draining the queue.",
                vec![rate, time("worst wait", History::worst_wait_ms).against(theirs)],
            ),
            Self::Handoff => (
                "hand-off between two clients",
                "The time from the end of one client's work until the other has the lock, as the median of each round.",
                vec![time("hand-off", History::handoff_ms).ratio_goal(&[ours], AtMost(1.0), theirs)],
            ),
        };
        figures.push(race.figure("requests", Unit::Count, |round| round.requests));
        figures.push(race.figure("writes", Unit::Count, |round| round.writes));
        Table::of_figures(format!("{place}: {title}"), note, figures)
    }
}

/// One contender's result in one round. The counts are per pair.
#[derive(Debug)]
struct Round {
    history: History,
    requests: f64,
    writes: f64,
}

/// The servers and the contenders of one comparison.
struct Arena {
    entrants: BTreeMap<Contender, Entrant>,
    ensemble: Ensemble,
}

impl Arena {
    async fn round(&self, contender: Contender, contest: Contest) -> Round {
        let before = server::counters(&self.ensemble).await;
        let holds = self.entrants[&contender].run(contest, unused_name()).await;
        let after = server::counters(&self.ensemble).await;
        let history = History::checked(holds).unwrap_or_else(|| panic!("{} had two holders", contender.title()));
        let [requests, writes] = [0, 1].map(|index| (after[index] - before[index]) / history.pairs());
        Round {
            history,
            requests,
            writes,
        }
    }

    async fn race(&self, contest: Contest, rounds: u16) -> Race<Round> {
        let contenders: Vec<_> = self.entrants.keys().copied().collect();
        // The warm-up opens the sessions. Its holds are long enough to overlap if a lock does not exclude.
        let warm_up = Contest {
            hold: Duration::from_millis(2),
            length: contest.length / 4,
            ..contest
        };
        Race::run(&contenders, 1, async |contender, _| {
            self.round(contender, warm_up).await
        })
        .await;
        Race::run(&contenders, rounds, async |contender, _| {
            self.round(contender, contest).await
        })
        .await
    }

    /// Lets Curator's JVM and the server's compile the code for the requests of both contenders.
    async fn warm_up_jvms(&self, length: Duration) {
        let start = Instant::now();
        while start.elapsed() < length {
            for (contender, tasks) in self
                .entrants
                .keys()
                .flat_map(|contender| [1, 8].map(|tasks| (*contender, tasks)))
            {
                let length = Duration::from_millis(if contender == Contender::Curator { 1_000 } else { 500 });
                self.round(
                    contender,
                    Contest {
                        clients: 2,
                        tasks,
                        hold: Duration::ZERO,
                        length,
                    },
                )
                .await;
            }
        }
    }
}

pub(crate) async fn run(options: &Options) {
    entrant::install_servers();
    let (mut tables, mut versions, mut remarks) = (Vec::new(), Vec::new(), String::new());
    for &comparison in &options.peers {
        let (place, store, ours, theirs) = comparison.parts();
        eprintln!("measuring: {place}");
        let ensemble = Ensemble::builder(store)
            .members(options.members.into())
            .durable()
            .start()
            .await;
        versions.push(server::version(&ensemble).await);
        let mut entrants = BTreeMap::new();
        for contender in [theirs, ours] {
            match Entrant::start(contender, &ensemble, options.program.as_deref()).await {
                Some(entrant) => drop(entrants.insert(contender, entrant)),
                None => remarks += &format!(" {} was skipped, because it could not be built.", contender.title()),
            }
        }
        let arena = Arena { entrants, ensemble };
        if store == Store::ZooKeeper {
            arena.warm_up_jvms(options.jvm_warm_up()).await;
            remarks += &format!(" The JVMs were warmed up for {} s.", options.jvm_warm_up().as_secs());
        }
        for line in &options.only {
            let table = line.table(comparison, &arena.race(line.contest(comparison), options.rounds).await);
            if !options.markdown {
                println!("{}", terminal::render(&table));
            }
            tables.push(table);
        }
    }
    versions.dedup();
    let members = match options.members {
        1 => "a single server".to_owned(),
        members => format!("{members} members"),
    };
    let setting = format!("It ran on {}, with {members}.{remarks}", versions.join(" and "));
    if options.markdown {
        print!("{}", markdown::render_consensus(&setting, &tables));
    } else {
        println!("{} {setting}", summary::sentence(&tables));
    }
}
