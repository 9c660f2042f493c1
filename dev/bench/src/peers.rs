//! Runs the contenders in other languages, whose programs are in `dev/bench/peers`.
//!
//! A program reads one request per line, and replies with a line that starts with `ok`:
//!
//! - `connect CONTENDER HOST:PORT LEASE_MS` creates a client, and `close` closes it.
//! - `load NAME TASKS NAMES SECTION MILLISECONDS` runs a [`Load`]. The reply has the number of pairs that ended in time,
//!   then the elapsed time, the processor time and the worst wait in nanoseconds.
//! - `hold NAME COUNT` acquires that many locks and keeps renewing them (Java only).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use lockkeeper_testkit::Process;

use crate::contender::Contender;
use crate::load::{Load, Names, Outcome, Section, unused_name};
use crate::runner::{Runner, Running};
use crate::stage::{CHILD_TIMEOUT, Stage};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/peers/run");

/// The loads that a new JVM repeats, so that it compiles the code of all benchmarks.
const JVM_WARM_UP: [Load; 4] = [
    Load::new(16, Names::Fresh, Section::Empty, 600),
    Load::new(16, Names::PerTask, Section::TwoRoundTrips, 300),
    Load::new(8, Names::One, Section::Yield, 600),
    Load::new(1, Names::One, Section::Empty, 500),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Language {
    Java,
    Go,
}

impl Language {
    const fn argument(self) -> &'static str {
        match self {
            Self::Java => "java",
            Self::Go => "go",
        }
    }

    const fn why_skipped(self) -> &'static str {
        match self {
            Self::Java => {
                "Redisson was skipped, because `dev/bench/peers/run build java` failed. It needs JDK 17 and Maven."
            }
            Self::Go => {
                "redsync and rueidislock were skipped, because `dev/bench/peers/run build go` failed. It needs Go."
            }
        }
    }
}

/// The peer programs. A process lives for the whole run, because a JVM is slow to warm up.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    built: RefCell<BTreeMap<Language, bool>>,
    /// Idle processes are frozen, so that their compilers and collectors do not slow the other contenders down.
    idle: RefCell<BTreeMap<Language, Vec<Process>>>,
}

impl Peers {
    /// Builds the program on the first call.
    pub(crate) fn is_available(&self, language: Language) -> bool {
        *self.built.borrow_mut().entry(language).or_insert_with(|| {
            let status = Command::new(SCRIPT).args(["build", language.argument()]).status();
            status.is_ok_and(|status| status.success())
        })
    }

    /// One sentence for each program that was needed but could not be built.
    pub(crate) fn skipped(&self) -> Vec<&'static str> {
        let built = self.built.borrow();
        built
            .iter()
            .filter(|(_, built)| !**built)
            .map(|(language, _)| language.why_skipped())
            .collect()
    }

    pub(crate) fn has_run(&self, language: Language) -> bool {
        self.idle.borrow().contains_key(&language)
    }

    pub(crate) fn idle_pids(&self) -> Vec<u32> {
        self.idle.borrow().values().flatten().map(Process::pid).collect()
    }
}

/// A peer process with a connected client.
pub(crate) struct Peer<'a> {
    peers: &'a Peers,
    language: Language,
    process: Process,
}

impl<'a> Peer<'a> {
    pub(crate) async fn connect(stage: &'a Stage, contender: Contender, lease: Duration) -> Self {
        let peers = &stage.peers;
        let language = contender.language().expect("the contender is a peer");
        let idle = peers.idle.borrow_mut().entry(language).or_default().pop();
        let is_cold = idle.is_none() && language == Language::Java;
        let process =
            idle.unwrap_or_else(|| Process::start(SCRIPT, ["start", language.argument()]).expect("a peer starts"));
        process.thaw();
        let mut peer = Self {
            peers,
            language,
            process,
        };
        let connect = |contender: Contender| {
            format!(
                "connect {} {} {}",
                contender.argument(),
                stage.server.address(),
                lease.as_millis()
            )
        };
        let start = Instant::now();
        while is_cold && start.elapsed() < stage.jvm_warm_up() {
            for kind in [Contender::Java, Contender::JavaFair] {
                peer.request(&connect(kind)).await;
                for load in JVM_WARM_UP {
                    peer.run(load, &unused_name()).await;
                }
                peer.request("close").await;
            }
        }
        peer.request(&connect(contender)).await;
        peer
    }

    /// Sends the request at once, and returns a future for the reply.
    pub(crate) fn request(&mut self, line: &str) -> Running<'_, String> {
        self.process.write_line(line).expect("a peer listens");
        Box::pin(async {
            self.process
                .line_starting_with("ok", CHILD_TIMEOUT)
                .await
                .expect("a peer replies")
        })
    }
}

impl Runner for Peer<'_> {
    fn run<'a>(&'a mut self, load: Load, name: &'a str) -> Running<'a, Outcome> {
        let Load {
            tasks, names, section, ..
        } = load;
        let reply = self.request(&format!(
            "load {name} {tasks} {names:?} {section:?} {}",
            load.time.as_millis()
        ));
        Box::pin(async move {
            let reply = reply.await;
            let numbers: Vec<u64> = reply.split(' ').filter_map(|word| word.parse().ok()).collect();
            let [in_time, elapsed, processor, worst] = numbers[..] else {
                panic!("unexpected reply from a peer: {reply:?}");
            };
            let [elapsed, processor, worst] = [elapsed, processor, worst].map(Duration::from_nanos);
            load.outcome(in_time, elapsed, processor, worst)
        })
    }

    fn close<'a>(mut self: Box<Self>) -> Running<'a, ()>
    where
        Self: 'a,
    {
        Box::pin(async move {
            self.request("close").await;
            self.process.freeze();
            self.peers
                .idle
                .borrow_mut()
                .entry(self.language)
                .or_default()
                .push(self.process);
        })
    }
}
