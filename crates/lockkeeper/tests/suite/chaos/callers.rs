//! A workload for failover tests: callers of several keepers contend for a few names.
//!
//! Their holds are recorded in a history, and their writes are checked by fencing tokens.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lockkeeper::{HoldState, Keeper, Lease, MutexGuard};
use lockkeeper_testkit::history::{History, Recorder, Sharing};
use lockkeeper_testkit::{boot_time_ns, wait_until};
use tokio::task::JoinSet;

/// How many callers each process has.
const TASKS: usize = 2;
pub(crate) const LEASE: Duration = Duration::from_secs(2);
const WAIT: Duration = Duration::from_secs(4);

/// The fenced resource. It refuses a write whose token is lower than the highest seen.
#[derive(Debug, Default)]
struct Resource {
    /// For each name, the highest token and the acquisition that used it.
    seen: Mutex<HashMap<String, (u64, u64)>>,
    turns: AtomicU64,
    refused: AtomicU64,
}

impl Resource {
    /// Returns a unique number for one acquisition.
    fn next_turn(&self) -> u64 {
        self.turns.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns whether the write was accepted.
    fn write(&self, name: &str, token: u64, turn: u64) -> bool {
        let mut seen = self.seen.lock().unwrap();
        let (highest, whose) = seen.entry(name.to_owned()).or_default();
        if token < *highest {
            self.refused.fetch_add(1, Ordering::Relaxed);
            return false;
        }
        assert!(
            token > *highest || *whose == turn,
            "{name}: two holders wrote with the token {token}"
        );
        (*highest, *whose) = (token, turn);
        true
    }
}

pub(crate) struct Callers {
    over: Arc<AtomicBool>,
    names: Vec<String>,
    files: Vec<PathBuf>,
    callers: JoinSet<()>,
    resource: Arc<Resource>,
}

impl Callers {
    /// Starts the callers. Each keeper acts as one process and records its history in `folder`.
    pub(crate) fn start(keepers: Vec<Keeper>, names: &[String], folder: &Path) -> Self {
        let (over, resource) = (Arc::new(AtomicBool::new(false)), Arc::new(Resource::default()));
        let (mut files, mut callers) = (Vec::new(), JoinSet::new());
        for (number, keeper) in keepers.into_iter().enumerate() {
            let name = format!("keeper-{number}");
            let file = folder.join(format!("{name}.jsonl"));
            let recorder = Recorder::open(&file, &name).unwrap();
            files.push(file);
            for _ in 0..TASKS {
                let caller = Caller {
                    keeper: keeper.clone(),
                    names: names.to_vec(),
                    recorder: recorder.clone(),
                    resource: Arc::clone(&resource),
                };
                callers.spawn(caller.work(Arc::clone(&over)));
            }
        }
        Self {
            over,
            names: names.to_vec(),
            files,
            callers,
            resource,
        }
    }

    /// Waits until each name is acquired again and its holder's write is accepted.
    ///
    /// After a failover all callers are waiting for the name on the failed server. They then pick names at random, so
    /// no fixed pause is enough.
    pub(crate) async fn all_names_served(&self) {
        let before = self.resource.next_turn();
        for name in &self.names {
            wait_until(&format!("a new holder of {name}"), 5 * LEASE, async || {
                let seen = self.resource.seen.lock().unwrap();
                seen.get(name).is_some_and(|(_, turn)| *turn > before)
            })
            .await;
        }
    }

    /// Stops the callers and returns their history.
    pub(crate) async fn end(mut self) -> History {
        self.over.store(true, Ordering::Relaxed);
        while let Some(caller) = self.callers.join_next().await {
            caller.unwrap();
        }
        let history = History::read(&self.files).unwrap();
        let refused = self.resource.refused.load(Ordering::Relaxed);
        println!("{} grants, {refused} late writes refused", history.grants());
        history
    }
}

struct Caller {
    keeper: Keeper,
    names: Vec<String>,
    recorder: Recorder,
    resource: Arc<Resource>,
}

impl Caller {
    async fn work(self, over: Arc<AtomicBool>) {
        while !over.load(Ordering::Relaxed) {
            let name = &self.names[fastrand::usize(..self.names.len())];
            let mutex = self.keeper.mutex(name).lease(Lease::renewed(LEASE)).wait(WAIT);
            let attempt = self.recorder.call(name, Sharing::Exclusive);
            let guard = match mutex.lock().await {
                Ok(guard) => guard,
                Err(error) => {
                    let text = format!("{error:?}");
                    attempt.refused(text.split([' ', '(']).next().unwrap_or_default());
                    if !error.is_contention() {
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                    continue;
                }
            };
            let token = guard.token().get();
            let hold = attempt.granted(guard.owner(), Some(token), Some(deadline(&guard)));
            let turn = self.resource.next_turn();
            for _ in 0..fastrand::u32(0..20) {
                tokio::time::sleep(Duration::from_millis(10)).await;
                // Write without checking the guard, because the resource must refuse late writes.
                let was_taken = self.resource.write(name, token, turn);
                if is_lost(&guard) || !was_taken {
                    break;
                }
                hold.renewed(deadline(&guard));
            }
            if is_lost(&guard) {
                hold.lost();
            }
            hold.release_called();
            // A lost hold or an unreachable server is expected here, and shows in the history.
            let _ = guard.unlock().await;
        }
    }
}

fn is_lost(guard: &MutexGuard) -> bool {
    matches!(guard.state(), HoldState::Lost(_))
}

fn deadline(guard: &MutexGuard) -> u64 {
    // Read the clock first, so that the recorded deadline is never too late.
    let now = boot_time_ns();
    now + u64::try_from(guard.remaining().as_nanos()).unwrap()
}
