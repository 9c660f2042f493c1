//! Runs a contest with each kind of contender: this library, a peer, or a command-line program.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use lockkeeper::Keeper;
use lockkeeper_interop::Peer;
use lockkeeper_interop::consensus::Library;
use lockkeeper_testkit::Ensemble;

use super::contest::{Contest, HoldTimes, pause};
use crate::client::{LEASE, Lock};
use crate::contender::Contender;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const ROOT: &str = "/bench";

/// etcdctl leaves its lease behind. If that expired during the run, a later round would pay for the write.
const PROGRAM_SESSION_SECONDS: u64 = 3_600;

/// The command under the lock. It holds for `$0` seconds, and prints when it began and ended in microseconds.
const SCRIPT: &str = "began=$EPOCHREALTIME; [ $0 = 0 ] || sleep $0; echo ${began/[.,]} ${EPOCHREALTIME/[.,]}";

/// A contender that is ready to run. All of them use the first member.
#[derive(Debug)]
pub(super) enum Entrant {
    Keepers([Keeper; 2]),
    Peer(Peer),
    /// The program, and its arguments before the name of the lock.
    Program(PathBuf, Vec<String>),
}

/// Runs a program in the repository's folder, and returns whether it succeeded.
fn succeeds(program: impl AsRef<Path>, arguments: &[&str]) -> bool {
    let mut command = Command::new(program.as_ref());
    command
        .current_dir(REPOSITORY)
        .args(arguments)
        .stdout(std::io::stderr());
    command.status().is_ok_and(|status| status.success())
}

pub(super) fn install_servers() {
    // A failure may concern only the store that is not measured. Otherwise the start of the server reports it.
    succeeds(format!("{REPOSITORY}/.ci/stores"), &[]);
}

/// Builds `lockkeeper` with the profile of this benchmark.
fn build_program() -> Option<PathBuf> {
    let profile = if cfg!(debug_assertions) { "dev" } else { "release" };
    let path = std::env::current_exe().ok()?.with_file_name("lockkeeper");
    succeeds(env!("CARGO"), &["build", "-p", "lockkeeper-cli", "--profile", profile]).then_some(path)
}

impl Entrant {
    /// Builds and connects the contender. Returns `None` if it cannot be built.
    pub(super) async fn start(contender: Contender, ensemble: &Ensemble, program: Option<&Path>) -> Option<Self> {
        let url = ensemble.url_of(&[ensemble.address(0)]) + ROOT;
        let peer = |library: Library, folder| {
            let command = library.command(ensemble, LEASE, &["-XX:+UseParallelGC", "-Xms512m", "-Xmx512m"]);
            succeeds(format!("{REPOSITORY}/dev/interop/build"), &[folder]).then(|| Self::Peer(Peer::start(command)))
        };
        match contender {
            Contender::EtcdGo => peer(Library::Go, "etcd"),
            Contender::Curator => peer(Library::Curator, "curator"),
            Contender::Etcdctl => Some(Self::Program(
                ensemble.etcdctl().get_program().into(),
                vec![
                    "lock".to_owned(),
                    format!("--endpoints={}", ensemble.address(0)),
                    format!("--ttl={PROGRAM_SESSION_SECONDS}"),
                ],
            )),
            Contender::Program => Some(Self::Program(
                program.map(Path::to_owned).or_else(build_program)?,
                vec![
                    "run".to_owned(),
                    "--quiet".to_owned(),
                    format!("--url={url}?session-timeout={PROGRAM_SESSION_SECONDS}s"),
                ],
            )),
            _ => {
                let connect = async || Keeper::connect(&url).await.expect("the server answers");
                Some(Self::Keepers([connect().await, connect().await]))
            }
        }
    }

    pub(super) async fn run(&self, contest: Contest, name: String) -> Vec<HoldTimes> {
        let Contest {
            clients,
            tasks,
            hold,
            length,
        } = contest;
        match self {
            Self::Keepers(keepers) => {
                let (mutexes, start) = (keepers.each_ref().map(|keeper| keeper.mutex(&name)), Instant::now());
                contest
                    .run(move |client| lock_once(mutexes[client].clone(), hold, start))
                    .await
            }
            Self::Peer(peer) => {
                let (hold, length) = (hold.as_millis(), length.as_millis());
                let request = format!("mutex contend {ROOT}/{name} {clients} {tasks} {hold} {length}");
                let times = durations(&peer.thread("main").ask::<String>(request).await, Duration::from_nanos);
                let holds = times.as_chunks().0.iter();
                holds
                    .map(|&[requested, granted, released]| HoldTimes {
                        requested,
                        granted,
                        released,
                    })
                    .collect()
            }
            Self::Program(program, arguments) => {
                let (program, arguments, seconds) =
                    (program.clone(), arguments.clone(), hold.as_secs_f64().to_string());
                let pair = move |_| {
                    let mut command = Command::new(&program);
                    command
                        .args(&arguments)
                        .args([&name, "--", "bash", "-c", SCRIPT, &seconds]);
                    run_once(command)
                };
                contest.run(pair).await
            }
        }
    }
}

async fn lock_once(mutex: lockkeeper::Mutex, hold: Duration, start: Instant) -> HoldTimes {
    let requested = start.elapsed();
    let guard = mutex.acquire().await;
    let granted = start.elapsed();
    pause(hold).await;
    let released = start.elapsed();
    mutex.release(guard).await;
    HoldTimes {
        requested,
        granted,
        released,
    }
}

async fn run_once(command: Command) -> HoldTimes {
    let requested = SystemTime::UNIX_EPOCH.elapsed().expect("a time after 1970");
    let output = tokio::process::Command::from(command).kill_on_drop(true).output().await;
    let output = output.expect("the program starts");
    match durations(&String::from_utf8_lossy(&output.stdout), Duration::from_micros)[..] {
        [granted, released] if output.status.success() => HoldTimes {
            requested,
            granted,
            released,
        },
        _ => panic!("the program failed, or bash is older than version 5: {output:?}"),
    }
}

fn durations(text: &str, unit: fn(u64) -> Duration) -> Vec<Duration> {
    text.split_whitespace()
        .map(|word| unit(word.parse().expect("a time")))
        .collect()
}
