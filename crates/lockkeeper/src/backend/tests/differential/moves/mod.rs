//! Generates random moves: our steps, and writes by other clients in between.

mod described;
mod fair;
mod peers;
mod steps;
mod tickets;

use std::collections::VecDeque;
use std::sync::{Arc, LazyLock};

use fastrand::Rng;

pub(super) use self::fair::fair_waiters;
use crate::backend::embedded::tests::Foreign;
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::base::random::HashMap;
use crate::engine::{
    BARRIER, COUNTING_SEMAPHORE, ELECTION, FAIR_MUTEX, ForceRelease, Inspect, JOB, MUTEX, ObjectSpec, PLAIN_MUTEX,
    QueueEntry, READER, SEMAPHORE, Step, Target, WRITER, all_specs,
};

/// The next event on both engines.
pub(super) enum Move {
    Step(Step),
    /// This many milliseconds pass.
    Lapse(u64),
    /// Another client writes a key, with an optional TTL in milliseconds.
    Write {
        key: String,
        value: Foreign,
        life: Option<u64>,
    },
    /// Another client deletes a key.
    Remove(String),
    /// All stored state is compared.
    CompareAll,
}

/// The objects that share each name: all held objects that have no names of their own below.
static KINDS: LazyLock<Vec<&ObjectSpec>> = LazyLock::new(|| {
    let apart = [&READER, &WRITER, &SEMAPHORE, &JOB];
    all_specs()
        .filter(|spec| spec.kind.has_holders() && !apart.contains(spec))
        .collect()
});

/// The objects that share the names of read-write locks.
const RWLOCK_KINDS: [&ObjectSpec; 3] = [&READER, &WRITER, &MUTEX];
/// The semaphores. They have their own names, or a lock would nearly always occupy the key.
const NUMBERS: [&ObjectSpec; 2] = [&SEMAPHORE, &COUNTING_SEMAPHORE];
const NUMBER_NAMES: [&str; 3] = ["slots", "{slots}:2", "pörmits\r\n"];

/// Names used only by waiting mutex callers, so that a queue forms and advances.
const QUEUE_NAMES: [(&str, &ObjectSpec); 4] = [
    ("line", &MUTEX),
    ("{line}:1", &MUTEX),
    ("plain line", &PLAIN_MUTEX),
    ("plain line:1", &PLAIN_MUTEX),
];

/// The number of barriers. The first has one participant, the second two, and so on.
const BARRIERS: u64 = 3;

/// Few names and few owners, so that steps collide.
const RWLOCK_NAMES: [&str; 4] = ["rw", "{rw}:1", "{rw}:2", "{rw}:3"];
const NAMES: [&str; 5] = ["a", "order:1", "{orders}:42", "{orders}:43", "zwölf\r\n"];
/// The prefix of all owner ids.
pub(super) const PROCESS: &str = "3f1b2c4d-0000-4000-8000-00000000beef";
const OWNERS: u64 = 5;
const LONGEST_LEASE: u64 = 60_000;
const LARGEST_BLOCK: u32 = 4_000;

/// Generates moves, biased towards those that find existing state.
pub(super) struct Moves {
    random: Rng,
    /// In this order, on which the indices rely: `KINDS` for each of `NAMES`, `RWLOCK_KINDS` for each of
    /// `RWLOCK_NAMES`, the `QUEUE_NAMES`, `NUMBERS` for each of `NUMBER_NAMES`, and the mutex of the fair waiters.
    targets: Vec<Arc<Target>>,
    barriers: Vec<Arc<Target>>,
    /// A name that every object uses.
    shared: Name,
    /// Recent participants of barriers.
    parties: VecDeque<Owner>,
    owners: Vec<Owner>,
    /// Owner ids made of permit ids.
    permits: Vec<Owner>,
    /// The last owner of each target, by index.
    granted: HashMap<usize, Owner>,
    /// The last queue entry of each name.
    queue_entries: HashMap<Name, (Owner, QueueEntry)>,
    /// The index of the queue name in use.
    queue: usize,
    /// The moves that must come next, last one first.
    planned: Vec<Move>,
}

impl Moves {
    pub(super) fn new(seed: u64) -> Self {
        let target = |name: &str, kind| {
            let name = Name::new(name).expect("these are good names");
            Arc::new(Target::new(kind, name))
        };

        let targets = NAMES
            .iter()
            .flat_map(|name| KINDS.iter().map(move |&kind| target(name, kind)));
        let rwlocks = RWLOCK_NAMES
            .iter()
            .flat_map(|name| RWLOCK_KINDS.map(|kind| target(name, kind)));
        let queues = QUEUE_NAMES.map(|(name, kind)| target(name, kind));
        let numbers = NUMBER_NAMES
            .iter()
            .flat_map(|name| NUMBERS.map(|kind| target(name, kind)));

        Self {
            random: Rng::with_seed(seed),
            targets: targets
                .chain(rwlocks)
                .chain(queues)
                .chain(numbers)
                .chain([target("fair", &FAIR_MUTEX)])
                .collect(),
            barriers: (1..=BARRIERS)
                .map(|number| target(&format!("barrier:{number}"), &BARRIER))
                .collect(),
            shared: target("shared", &MUTEX).name.clone(),
            parties: VecDeque::new(),
            owners: (1..=OWNERS)
                .map(|number| Owner::from_text(&format!("{PROCESS}:{number}")))
                .collect(),
            permits: (0..OWNERS).map(permits).collect(),
            granted: HashMap::default(),
            queue_entries: HashMap::default(),
            queue: 0,
            planned: Vec::new(),
        }
    }

    pub(super) fn targets(&self) -> &[Arc<Target>] {
        &self.targets
    }

    /// Records a grant, so that later steps can use its owner.
    pub(super) fn note_granted(&mut self, target: &Arc<Target>, owner: &Owner) {
        let mut known = self.targets.iter();
        let index = known.position(|known| known.spec == target.spec && known.name == target.name);
        self.granted
            .insert(index.expect("only known targets are asked for"), owner.clone());
    }

    /// The milliseconds before the next move. Without any, a token cannot come from the clock.
    pub(super) fn pause(&mut self) -> u64 {
        [0, 0, 0, 1, 1, 1, 1, 5][self.random.usize(0..8)]
    }

    /// The next move, at the server time `now` in microseconds.
    pub(super) fn next(&mut self, now: u64) -> Move {
        let now = i64::try_from(now).expect("a plausible time");

        if self.planned.is_empty() && self.random.u32(0..120) == 0 {
            self.planned = self.ticket_moves();
        }
        if let Some(planned) = self.planned.pop() {
            return planned;
        }

        // The width of each range is the weight of its move.
        match self.random.u32(0..1164) {
            0..240 => Move::Step(self.acquire()),
            240..316 => Move::Step(self.queue_step()),
            316..320 => self.write_yield(now),
            320..370 => self.barrier(),
            370..420 => Move::Step(self.convert()),
            420..570 => Move::Step(self.release()),
            570..630 => self.mark(),
            630..760 => Move::Step(Step::Renew(self.renewals())),
            760..775 => Move::Step(Step::ForceRelease(ForceRelease(self.lock().1))),
            775..830 => Move::Step(self.operate()),
            830..840 => Move::Step(Step::Inspect(Inspect::of(self.target().1.name.clone()))),
            840..860 => Move::Step(Step::Inspect(Inspect::holders_of(self.target().1.name.clone()))),
            860..910 => Move::Lapse(self.lapse()),
            910..935 => self.write_name(),
            935..940 => self.write_fair_queue(now / 1_000),
            940..945 => self.write_rwlock(),
            945..949 => self.write_permits(now / 1_000),
            949..955 => self.write_tokens(),
            955..975 => Move::Remove(self.target().1.name.as_str().to_owned()),
            975..980 => {
                let target = self.target().1;
                Move::Remove(match self.random.u32(0..4) {
                    0 => target.fair_queue_key().to_owned(),
                    1 => target.timeout_key(),
                    2 => target.queue_key().to_owned(),
                    _ => target.yield_key().to_owned(),
                })
            }
            980..983 => self.write_clock(now),
            983..985 => Move::Remove(self.targets[0].clock_key().to_owned()),
            985..995 => {
                let target = self.target().1;
                Move::Remove(if self.random.bool() {
                    target.grant_key().to_owned()
                } else {
                    target.peer_token_key().to_owned()
                })
            }
            995..1000 => Move::CompareAll,
            1000..1004 => self.write_number_before_a_total(),
            1004..1044 => Move::Step(self.transfer()),
            _ => Move::Step(self.fair_step()),
        }
    }

    /// Any target, with its index.
    fn target(&mut self) -> (usize, Arc<Target>) {
        // Readers and writers must meet each other more often than they meet a mutex.
        if self.random.u32(0..3) == 0 {
            return self.side();
        }
        let index = self.random.usize(0..self.targets.len());
        (index, Arc::clone(&self.targets[index]))
    }

    /// A target that supports a forced release.
    fn lock(&mut self) -> (usize, Arc<Target>) {
        loop {
            let (index, target) = self.target();
            if ![&SEMAPHORE, &COUNTING_SEMAPHORE].contains(&target.spec) {
                return (index, target);
            }
        }
    }

    fn owner(&mut self) -> Owner {
        self.owners[self.random.usize(0..self.owners.len())].clone()
    }

    /// Elections have their own owner ids, because a mutex that found its id in an election's hash would corrupt it.
    fn owner_for(&mut self, kind: &'static ObjectSpec) -> Owner {
        let owner = self.owner();
        match kind {
            spec if spec == &ELECTION => Owner::from_text(&format!("{}:leads", owner.as_str())),
            spec if spec == &WRITER => owner.writing(),
            spec if spec == &SEMAPHORE => self.permits[self.random.usize(0..self.permits.len())].clone(),
            _ => owner,
        }
    }

    /// A target and, two times in three, the owner who probably holds it.
    fn target_and_owner(&mut self) -> (Arc<Target>, Owner) {
        let (index, target) = self.target();
        let likely = self.granted.get(&index).filter(|_| self.random.u32(0..3) > 0).cloned();
        let owner = likely.unwrap_or_else(|| match target.spec {
            // Two kinds of holders must not share an owner id in one hash.
            spec if spec.kind == ObjectKind::Mutex && self.follows_common_names(index) => {
                Owner::from_text(&format!("{}0", self.owner().as_str()))
            }
            kind => self.owner_for(kind),
        });
        (target, owner)
    }

    /// Whether this target comes after those of `NAMES`. That includes each mutex on the name of a read-write lock.
    fn follows_common_names(&self, index: usize) -> bool {
        index >= NAMES.len() * KINDS.len()
    }

    /// A reader or, less often, a writer, with its index.
    fn side(&mut self) -> (usize, Arc<Target>) {
        let name = self.random.usize(0..RWLOCK_NAMES.len());
        // The reader is the first of `RWLOCK_KINDS`, and the writer the second.
        let kind = [0, 1, 0][self.random.usize(0..3)];
        let index = NAMES.len() * KINDS.len() + name * RWLOCK_KINDS.len() + kind;
        (index, Arc::clone(&self.targets[index]))
    }

    /// Usually shorter than a lease, sometimes longer than the TTL of a queue.
    fn lapse(&mut self) -> u64 {
        let longest = [2_000, 20_000, 100_000, 800_000][self.random.usize(0..4)];
        self.random.u64(1..=longest)
    }

    /// The TTL of another client's key. One in four has none.
    fn life(&mut self) -> Option<u64> {
        if self.random.u32(0..4) > 0 {
            Some(self.lease())
        } else {
            None
        }
    }
}

/// One to three permit ids. Each repeats one ASCII letter 16 times, so that its bytes are valid UTF-8.
fn permits(number: u64) -> Owner {
    let letter = |place: u64| char::from(b'a' + u8::try_from(number * 3 + place).unwrap_or(0));
    let id = |place| format!("{:02x}", u32::from(letter(place))).repeat(16);
    Owner::from_text(&(0..=number % 3).map(id).collect::<String>())
}
