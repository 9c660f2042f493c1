//! The workloads that compare each object on Redis with its peer. All clients of a library share one process.

use crate::contender::Contender::{Redisson, Rslock};
use crate::figure::Figure::{LongestWait, MedianWait, Rate, Scripts, ServerTime, WakeTime, WakeTimeEach};
use crate::line::{Line, MANY_NAMES, NEW_NAMES, USUAL};
use crate::load::{Load, Names, Object, Section};
use crate::server::Deployment::{Cluster, DistantSentinel, Quorum, Redis, Replicated, Sentinel};

const CLIENT_PER_TASK: u32 = u32::MAX;

const ONE_CALLER: Load = Load { tasks: 1, ..NEW_NAMES };
const READERS: Load = one_name(800, Object::ReadLock, Section::Sleep);
const WRITERS: Load = one_name(32, Object::WriteLock, Section::Work);
const FOUR_PERMITS: Load = one_name(32, Object::SmallSemaphore, Section::Sleep);
const LATCH: Load = one_name(100, Object::Latch, Section::Empty);
const BARRIER: Load = LATCH.on(Object::Barrier);

const fn one_name(tasks: u32, object: Object, section: Section) -> Load {
    Load::new(tasks, Names::One, section).on(object)
}

const UNCONTENDED: Line = Line {
    deployments: &[Redis, Cluster, Sentinel, DistantSentinel],
    load: MANY_NAMES,
    peers: Some(&[Redisson]),
    figures: &[Rate, Scripts],
    ..USUAL
};

/// Their turns are longer, because the end of a turn cuts the longest wait short.
const CONTENDED: Line = Line {
    load: one_name(32, Object::Mutex, Section::Work),
    max_clients: CLIENT_PER_TASK,
    turn_factor: 2,
    figures: &[Rate, LongestWait, Scripts],
    ..UNCONTENDED
};

const OPENING: Line = Line {
    load: LATCH,
    turn_factor: 1,
    figures: &[WakeTime],
    ..CONTENDED
};

/// The usual work of a mutex, where replicas confirm by default.
const CONFIRMED: Line = Line {
    deployments: &[Sentinel, DistantSentinel],
    load: NEW_NAMES,
    figures: &[Rate, Scripts, ServerTime],
    ..UNCONTENDED
};

const GROWING: Line = Line {
    deployments: &[Redis, Cluster],
    peers: Some(&[]),
    sizes: &[8, 32, 100],
    turn_factor: 1,
    figures: &[Rate, LongestWait, Scripts, ServerTime],
    ..CONTENDED
};

pub(crate) const OBJECT_LINES: &[Line] = &[
    Line {
        name: "mutex",
        title: "mutex: 32 clients, 5 ms",
        deployments: &[Redis, Cluster, Replicated, Sentinel, DistantSentinel],
        ..CONTENDED
    },
    Line {
        name: "mutex-pauses",
        title: "mutex: 8 clients, 5 ms, pauses of 40 ms",
        deployments: CONFIRMED.deployments,
        load: one_name(8, Object::Mutex, Section::WorkThenPause),
        ..CONTENDED
    },
    Line {
        name: "redlock",
        title: "Redlock: 32 clients, 5 ms",
        deployments: &[Quorum],
        peers: Some(&[Rslock]),
        ..CONTENDED
    },
    Line {
        name: "fair-mutex",
        title: "fair mutex: 32 clients, 5 ms",
        load: one_name(32, Object::FairMutex, Section::Work),
        turn_factor: 1,
        ..CONTENDED
    },
    Line {
        name: "readers",
        title: "read lock: 800 readers in 4 clients, 20 ms",
        load: READERS,
        max_clients: 4,
        figures: &[Rate, LongestWait, Scripts, ServerTime],
        ..CONTENDED
    },
    Line {
        name: "writers",
        title: "write lock: 32 clients, 5 ms",
        load: WRITERS,
        ..CONTENDED
    },
    Line {
        name: "one-reader",
        title: "read-write lock: one reader's wait beside 7 writers, 5 ms, pauses of 10 ms",
        load: one_name(8, Object::OneReader, Section::WorkThenShortPause),
        ..CONTENDED
    },
    Line {
        name: "mostly-read",
        title: "read-write lock: 32 clients, nine reads to one write, 5 ms",
        load: one_name(32, Object::MostlyRead, Section::Work),
        ..CONTENDED
    },
    Line {
        name: "multi-lock",
        title: "multi lock: 128 callers in 8 clients lock 2 of 10 names, 5 ms",
        load: one_name(128, Object::TwoOfTen, Section::Work),
        max_clients: 8,
        ..CONTENDED
    },
    Line {
        name: "4-permits",
        title: "semaphore: 32 clients share 4 permits, 20 ms",
        load: FOUR_PERMITS,
        ..CONTENDED
    },
    Line {
        name: "128-permits",
        title: "semaphore: 256 callers in one client share 128 permits, 20 ms",
        load: one_name(256, Object::Semaphore, Section::Sleep),
        max_clients: 1,
        turn_factor: 1,
        ..CONTENDED
    },
    Line {
        name: "counting",
        title: "counting semaphore: 32 clients share 4 permits, 20 ms",
        load: FOUR_PERMITS.on(Object::CountingSemaphore),
        ..CONTENDED
    },
    Line {
        name: "latch",
        title: "latch: 100 clients wait",
        ..OPENING
    },
    Line {
        name: "barrier",
        title: "barrier: 100 clients wait",
        load: BARRIER,
        ..OPENING
    },
    Line {
        name: "free-mutex",
        title: "uncontended mutex: 64 callers on 64 names",
        deployments: &[Redis, Cluster, Replicated, Sentinel, DistantSentinel],
        peers: Some(&[Rslock, Redisson]),
        ..UNCONTENDED
    },
    Line {
        name: "new-mutexes",
        title: "uncontended mutex: 64 callers, always new names",
        ..CONFIRMED
    },
    Line {
        name: "8-callers",
        title: "uncontended mutex: 8 callers, always new names",
        load: Load { tasks: 8, ..NEW_NAMES },
        figures: &[Rate, MedianWait, Scripts, ServerTime],
        ..CONFIRMED
    },
    Line {
        name: "one-caller",
        title: "uncontended mutex: one caller, always new names",
        load: ONE_CALLER,
        ..CONFIRMED
    },
    Line {
        name: "blocking",
        title: "blocking calls: 64 threads, always new names",
        load: NEW_NAMES.on(Object::BlockingMutex),
        ..CONFIRMED
    },
    Line {
        name: "one-blocking",
        title: "blocking calls: one thread, always new names",
        load: ONE_CALLER.on(Object::BlockingMutex),
        ..CONFIRMED
    },
    Line {
        name: "free-redlock",
        title: "uncontended Redlock: 64 callers, always new names",
        deployments: &[Quorum],
        load: NEW_NAMES,
        peers: Some(&[Rslock]),
        ..UNCONTENDED
    },
    Line {
        name: "free-fair-mutex",
        title: "uncontended fair mutex",
        load: MANY_NAMES.on(Object::FairMutex),
        ..UNCONTENDED
    },
    Line {
        name: "free-read",
        title: "uncontended read lock",
        load: MANY_NAMES.on(Object::ReadLock),
        ..UNCONTENDED
    },
    Line {
        name: "free-write",
        title: "uncontended write lock",
        load: MANY_NAMES.on(Object::WriteLock),
        ..UNCONTENDED
    },
    Line {
        name: "free-multi-lock",
        title: "uncontended multi lock of two names",
        load: MANY_NAMES.on(Object::TwoOfTen),
        ..UNCONTENDED
    },
    Line {
        name: "free-semaphore",
        title: "uncontended semaphore",
        load: MANY_NAMES.on(Object::SmallSemaphore),
        ..UNCONTENDED
    },
    Line {
        name: "free-counting",
        title: "uncontended counting semaphore",
        load: MANY_NAMES.on(Object::CountingSemaphore),
        ..UNCONTENDED
    },
    Line {
        name: "readers-growth",
        title: "readers in 4 clients, 20 ms",
        load: READERS,
        max_clients: 4,
        sizes: &[10, 100, 1_000],
        ..GROWING
    },
    Line {
        name: "mutex-growth",
        title: "clients of a mutex, 5 ms",
        deployments: &[Redis, Cluster, Replicated, Quorum],
        ..GROWING
    },
    Line {
        name: "writers-growth",
        title: "clients that write, 5 ms",
        load: WRITERS,
        ..GROWING
    },
    Line {
        name: "permits-growth",
        title: "clients that share 4 permits, 20 ms",
        load: FOUR_PERMITS,
        ..GROWING
    },
    Line {
        name: "latch-growth",
        title: "clients of a latch",
        load: LATCH,
        figures: &[WakeTime, WakeTimeEach, Scripts, ServerTime],
        ..GROWING
    },
    Line {
        name: "barrier-growth",
        title: "clients of a barrier",
        load: BARRIER,
        figures: &[WakeTime, WakeTimeEach, Scripts, ServerTime],
        ..GROWING
    },
];
