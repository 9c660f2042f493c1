//! The setup that all benchmarks share: the server, the run length and the runtimes.

use std::time::Duration;

use lockkeeper_testkit::{Process, RedisServer};
use tokio::runtime::{Builder, Runtime};

use crate::arguments::Arguments;
use crate::contender::Contender;
use crate::peers::{Language, Peers};
use crate::work::Role;

/// Timeout for each reply from a child process.
pub(crate) const CHILD_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Stage {
    pub(crate) server: RedisServer,
    pub(crate) peers: Peers,
    quick: bool,
    rounds: Option<u16>,
    contenders: Vec<Contender>,
}

impl Stage {
    pub(crate) fn new(server: RedisServer, arguments: &Arguments) -> Self {
        Self {
            server,
            peers: Peers::default(),
            quick: arguments.quick,
            rounds: arguments.rounds,
            contenders: arguments.contenders.clone(),
        }
    }

    /// Those of `contenders` that `--contenders` allows and that can run on this machine.
    pub(crate) fn select(&self, contenders: &[Contender]) -> Vec<Contender> {
        let allowed = |contender: &Contender| self.contenders.is_empty() || self.contenders.contains(contender);
        let available = |contender: &Contender| {
            contender
                .language()
                .is_none_or(|language| self.peers.is_available(language))
        };
        contenders.iter().copied().filter(allowed).filter(available).collect()
    }

    /// How long a JVM runs loads before it is first measured.
    pub(crate) fn jvm_warm_up(&self) -> Duration {
        Duration::from_secs(self.choose(36, 12))
    }

    /// What the reader must know about the peers of this run.
    pub(crate) fn remarks(&self) -> String {
        let mut sentences: Vec<_> = self.peers.skipped().into_iter().map(str::to_owned).collect();
        if self.peers.has_run(Language::Java) {
            let caveat = self.choose("", ", which may be too short for Redisson's full speed");
            sentences.push(format!(
                "The JVM was warmed up for {} s{caveat}.",
                self.jvm_warm_up().as_secs()
            ));
        }
        sentences.join(" ")
    }

    /// The number of rounds: `--rounds` if given, otherwise `full`, or a fifth of it in a quick run.
    pub(crate) fn rounds(&self, full: u16) -> u16 {
        self.rounds.unwrap_or(if self.quick { full.div_ceil(5) } else { full })
    }

    /// Picks the value for a full or a quick run.
    pub(crate) fn choose<T>(&self, full: T, quick: T) -> T {
        if self.quick { quick } else { full }
    }

    /// Starts this program again in another role. Dropping the process kills it.
    pub(crate) fn child(role: &Role) -> Process {
        let program = std::env::current_exe().expect("this program knows its own path");
        let mut arguments = vec!["child".to_owned()];
        arguments.extend(role.arguments());
        Process::start(program, arguments).expect("this program can be started again")
    }

    /// Starts one child per role and waits until all are ready.
    pub(crate) async fn ready_children(roles: impl IntoIterator<Item = Role>) -> Vec<Process> {
        let mut children: Vec<Process> = roles.into_iter().map(|role| Self::child(&role)).collect();
        for child in &mut children {
            child
                .line_starting_with("ready", CHILD_TIMEOUT)
                .await
                .expect("a child gets ready");
        }
        children
    }
}

/// A multi-threaded runtime, as a typical service has.
pub(crate) fn two_workers() -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime can be made")
}

/// A single-threaded runtime, which has the least overhead.
pub(crate) fn one_thread() -> Runtime {
    Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime can be made")
}
