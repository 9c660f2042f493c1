//! Generates writes by other clients.

use std::sync::Arc;

use super::{Foreign, LARGEST_BLOCK, Move, Moves, NUMBER_NAMES, NUMBERS};
use crate::backend::recipes::stored::{NEVER, grant_field};
use crate::base::name::Name;
use crate::engine::{Acquire, SEMAPHORE, Step, Target};

impl Moves {
    /// Writes held, expired or unlimited permits, a value of a wrong type, or a counter.
    pub(super) fn write_permits(&mut self, now_ms: i64) -> Move {
        // The semaphores come just before the last target.
        let target =
            self.targets[self.targets.len() - 1 - self.random.usize(0..NUMBER_NAMES.len() * NUMBERS.len())].clone();
        let mut ids: Vec<String> = self.permits[self.random.usize(0..self.permits.len())]
            .permits()
            .map(str::to_owned)
            .collect();
        // The id of one further permit, in hex.
        ids.push("6a".repeat(16));

        let (key, value) = match self.random.u32(0..8) {
            0 => (target.permits_key(), Foreign::Text("no ids".to_owned())),
            1 | 2 => (
                target.name.as_str().to_owned(),
                Foreign::Text(["7", "-2", "0", "007", "+1", "9007199254740992"][self.random.usize(0..6)].to_owned()),
            ),
            3 => (
                target.kind_record_key(),
                Foreign::Text(["permits", "semaphore", "latch", "neither"][self.random.usize(0..4)].to_owned()),
            ),
            _ => {
                let expiries = [now_ms - 5_000, now_ms + 5_000, now_ms + 90_000, NEVER, -1];
                let permits = ids.into_iter().map(|id| (id, expiries[self.random.usize(0..5)]));
                (target.permits_key(), Foreign::Permits(permits.collect()))
            }
        };

        Move::Write {
            key,
            value,
            life: self.life(),
        }
    }

    /// Writes a number under a semaphore's name, and plans an acquire that declares the same total or another.
    ///
    /// By chance alone, a semaphore would hardly ever lack both its leased permits and its kind record.
    pub(super) fn write_number_before_a_total(&mut self) -> Move {
        let name = NUMBER_NAMES[self.random.usize(..NUMBER_NAMES.len())];
        let target = Arc::new(Target::new(&SEMAPHORE, Name::new(name).expect("a good name")));

        let lease = self.lease();
        self.planned.push(Move::Step(Step::Acquire(Acquire {
            total_permits: Some(self.random.u32(1..4)),
            ..Acquire::new(&target, &self.permits[0], lease)
        })));
        for key in [target.permits_key(), target.kind_record_key()] {
            if self.random.u32(0..4) > 0 {
                self.planned.push(Move::Remove(key));
            }
        }

        Move::Write {
            key: target.key().to_owned(),
            value: Foreign::Text(self.random.u32(0..4).to_string()),
            life: self.life(),
        }
    }

    /// Writes another client's lock, unrelated data, or one of our locks with a missing or odd grant record.
    pub(super) fn write_name(&mut self) -> Move {
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let election = |record: &str| {
            let leader = pair("somebody:17", "node\r\n9");
            Foreign::Hash(vec![
                pair("mode", "election"),
                pair("somebody:17:token", record),
                leader,
            ])
        };

        let value = match self.random.u32(0..15) {
            // Locks in the plain layout, in Redisson's, and a read lock.
            0 | 1 => Foreign::Text("a peer".to_owned()),
            2 => Foreign::Text(self.owner().as_str().to_owned()),
            3 => Foreign::Hash(vec![pair("a-java-service:17", "2")]),
            4 => Foreign::Hash(vec![pair(self.owner().as_str(), "1")]),
            5 => Foreign::Hash(vec![pair("mode", "read"), pair("a-java-service:17", "1")]),

            // A hash that may look like a barrier, a number, and a list.
            6 => Foreign::Hash(vec![pair(["colour", "mode"][self.random.usize(0..2)], "barrier")]),
            7 => Foreign::Text(self.random.i64(-3..3).to_string()),
            8 => Foreign::List,

            // Elections with a valid and an invalid grant record.
            9 => election("17 1 17"),
            10 => election("no number"),

            // Application data, some of which resembles a count of holds.
            11 => Foreign::Hash(vec![pair("colour", ["red", "0", "07"][self.random.usize(0..3)])]),
            12 => Foreign::Hash(vec![pair("a-java-service:17", "2"), pair("stock", "5")]),

            // One of our locks, with any grant record.
            _ => {
                let owner = self.owner();
                let record = self.grant_record();
                Foreign::Hash(vec![
                    pair(owner.as_str(), "1"),
                    pair(&grant_field(owner.as_str()), record),
                ])
            }
        };

        Move::Write {
            key: self.target().1.name.as_str().to_owned(),
            value,
            life: self.life(),
        }
    }

    /// Writes a yield record whose yield has ended, is in progress, or lies in the future.
    ///
    /// Random steps alone seldom lead to a yield.
    pub(super) fn write_yield(&mut self, now: i64) -> Move {
        let ends = now + [-5_000_000, -100_000, 90_000, 3_600_000_000][self.random.usize(0..4)];
        let polled = [0, now + 30_000_000][self.random.usize(0..2)];
        Move::Write {
            key: self.queue_target().yield_key().to_owned(),
            value: Foreign::Text(format!("{ends} {polled}")),
            life: None,
        }
    }

    /// Writes fair waiters with future, past or missing timeouts, or a value of a wrong type.
    pub(super) fn write_fair_queue(&mut self, now_ms: i64) -> Move {
        let target = self.target().1;
        let mut waiters = vec!["a-java-service:17".to_owned(), self.owner().as_str().to_owned()];
        if self.random.bool() {
            waiters.reverse();
        }

        let value = match self.random.u32(0..6) {
            0 => Foreign::Text("no line".to_owned()),
            1 | 2 => Foreign::Queue(waiters),
            _ => Foreign::Scores(
                waiters
                    .into_iter()
                    .map(|waiter| (waiter, now_ms + [-5_000, 30_000, 300_000][self.random.usize(0..3)]))
                    .collect(),
            ),
        };

        let key = match (&value, self.random.bool()) {
            (Foreign::Queue(_), _) | (Foreign::Text(_), true) => target.fair_queue_key().to_owned(),
            (Foreign::Text(_), false) => [target.queue_key(), target.yield_key()][self.random.usize(0..2)].to_owned(),
            _ => target.timeout_key(),
        };
        Move::Write { key, value, life: None }
    }

    /// Writes Redisson holders with several holds each, crashed readers, or other data in place of tickets.
    pub(super) fn write_rwlock(&mut self) -> Move {
        let target = self.side().1;
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        let java = "a-java-service:17";
        let ours = self.owner();

        // The last two exceed what one step examines.
        let holds = ["2", "3", "1001", "99999999999999999999"][self.random.usize(0..4)];
        let hold = |number: u32| format!("{}{java}:rwlock_timeout:{number}", target.hold_key_prefix());

        let (key, value) = match self.random.u32(0..14) {
            0 => (
                target.name.as_str().to_owned(),
                Foreign::Hash(vec![pair("mode", "read"), pair(java, holds), pair(ours.as_str(), "1")]),
            ),
            1 => {
                let writer = ours.writing();
                // A writer's field does not count in read mode.
                let mode = if self.random.bool() { "write" } else { "read" };
                let fields = vec![pair("mode", mode), pair(writer.as_str(), "1"), pair(java, holds)];
                (target.name.as_str().to_owned(), Foreign::Hash(fields))
            }
            2 => (
                target.name.as_str().to_owned(),
                Foreign::Hash(vec![pair("mode", "sleep")]),
            ),

            // The keys of single read holds.
            3 => (hold(1), Foreign::Text("1".to_owned())),
            4 | 5 => (hold(self.random.u32(1..=3)), Foreign::Text("1".to_owned())),
            6 => (target.hold_key(&ours), Foreign::Text("1".to_owned())),

            // Values of a wrong type in place of tickets.
            7 => (target.readers_key(), Foreign::Text("1".to_owned())),
            8 => (target.tickets_key().to_owned(), Foreign::Text("no tickets".to_owned())),
            9 => (target.tickets_key().to_owned(), Foreign::List),

            // Crashed readers: their fields remain, but they have no keys.
            _ => {
                let crashed = (0..self.random.u32(6..12)).map(|number| pair(&format!("crashed:{number}"), "1"));
                let fields = crashed.chain([pair("mode", "read")]).collect();
                (target.name.as_str().to_owned(), Foreign::Hash(fields))
            }
        };

        Move::Write {
            key,
            value,
            life: Some(self.lease()),
        }
    }

    /// A valid or an invalid grant record. A valid one is `<first token> <number of tokens> <time of the grant>`.
    fn grant_record(&mut self) -> &'static str {
        let records = [
            "no record",
            "",
            "7",
            "7 0 0",
            "7 3 5",
            "4000000000000000 1 4000000000000000",
            "9007199254740991 2 5",
        ];
        records[self.random.usize(0..records.len())]
    }

    /// Writes the clock key as after a step of the server's clock, with or without a block, or with another type.
    pub(super) fn write_clock(&mut self, now: i64) -> Move {
        let high_water_mark = now + [-5_000_000, 2_000, 5_000_000][self.random.usize(0..3)];
        let target = self.target().1;
        let block = (target.key().to_owned(), high_water_mark + self.random.i64(-2..3_000));

        let (value, life) = match self.random.u32(0..8) {
            0 => (Foreign::List, Some(1_000)),
            1 => (Foreign::Scores(vec![(String::new(), (1 << 53) - 3)]), Some(1_000)),
            2 => (Foreign::Scores(vec![block]), None),
            _ => (Foreign::Scores(vec![(String::new(), high_water_mark), block]), None),
        };

        let key = target.clock_key().to_owned();
        Move::Write { key, value, life }
    }

    /// Writes Redisson's token (low, far ahead, at the limit or invalid), or a grant record.
    pub(super) fn write_tokens(&mut self) -> Move {
        let target = self.target().1;
        if self.random.u32(0..8) == 0 {
            let value = if self.random.bool() {
                Foreign::List
            } else {
                Foreign::Text(self.grant_record().to_owned())
            };
            return Move::Write {
                key: target.grant_key().to_owned(),
                value,
                life: Some(self.lease()),
            };
        }

        let max_distance = [3, 2 * u64::from(LARGEST_BLOCK)][self.random.usize(0..2)];
        let near_the_limit = (1_u64 << 53) - self.random.u64(0..max_distance);
        let value = match self.random.u32(0..8) {
            0 | 1 => Foreign::Text(self.random.u64(0..1_000).to_string()),
            2 | 3 => Foreign::Text(
                self.random
                    .u64(4_000_000_000_000_000..5_000_000_000_000_000)
                    .to_string(),
            ),
            4 | 5 => Foreign::Text(near_the_limit.to_string()),
            6 => Foreign::Text(["", "+5", "-5", "1e3", "18446744073709551616"][self.random.usize(0..5)].to_owned()),
            _ => Foreign::List,
        };

        Move::Write {
            key: target.peer_token_key().to_owned(),
            value,
            life: self.life(),
        }
    }
}
