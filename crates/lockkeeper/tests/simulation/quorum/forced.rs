//! Forced unlocks of a name under which a node stores the application's data.
//!
//! One server is the reference: a quorum must keep all data that a single server keeps.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::simulation::{CallKind, Matcher, ModelServer};
use lockkeeper::{Error, Keeper, Layout, Lease, ObjectKind};
use tokio::time::sleep;

use self::Node::{Data, DownWithData, DownWithLock, Empty, Frozen, FrozenWithData, Lock};
use super::{Nodes, THREE, TWO_ROUNDS, forget};
use crate::fixture::{Client, LAYOUTS, SimulatedRedis, secs};

/// Outlasts each case.
const TTL: Duration = Duration::from_mins(10);

#[derive(Clone, Copy, Debug)]
enum Value {
    Text(&'static str),
    Hash(&'static [(&'static str, &'static str)]),
}

/// The replacement character stands for bytes that are not UTF-8, which an inspection reads in that way.
const VALUES: [Value; 8] = [
    Value::Text("5000"),
    Value::Text("b5d1c9c04c0f11ef"),
    Value::Text("two words"),
    Value::Text("\u{fffd}rrrr"),
    Value::Text("\u{fffd}PNG and the rest of a picture"),
    Value::Hash(&[("apples", "3")]),
    Value::Hash(&[("apples", "3"), ("pears", "1")]),
    Value::Hash(&[("name", "ann")]),
];

/// What the application stores under the name "a".
#[derive(Clone, Copy, Debug)]
struct Entry {
    value: Value,
    ttl: Option<Duration>,
}

impl Entry {
    /// Each value, with and without an expiry.
    fn all() -> impl Iterator<Item = Self> {
        let variants = |value| [None, Some(TTL)].map(|ttl| Self { value, ttl });
        VALUES.into_iter().flat_map(variants)
    }

    fn write_to(self, server: &ModelServer) {
        match self.value {
            Value::Text(text) => server.set_text("a", text, None),
            Value::Hash(fields) => {
                for (field, value) in fields {
                    server.set_field("a", field, value);
                }
            }
        }
        server.expire("a", self.ttl);
    }

    fn is_intact_on(self, server: &ModelServer) -> bool {
        match self.value {
            Value::Text(text) => server.text("a").as_deref() == Some(text),
            Value::Hash(fields) => server.fields("a").len() == fields.len(),
        }
    }

    async fn is_data_that_looks_like_a_lock(self) -> bool {
        let reference = self.on_one_server();
        let operator = operator_in(Layout::Plain, &reference);
        reference.server().holder("a").is_some() && operator.force_unlock("a").await.is_err()
    }

    fn on_one_server(self) -> SimulatedRedis {
        let redis = SimulatedRedis::new(Layout::Redisson);
        self.write_to(redis.server());
        redis
    }

    async fn on_a_quorum(self, placement: Placement, layout: Layout) -> SimulatedRedis {
        let redis = Nodes(placement.len(), layout).redis();
        let mutex = redis.client().mutex("a").lease(Lease::fixed(TTL));
        mutex.lock().await.unwrap().leave_to_expire().unwrap();
        sleep(TWO_ROUNDS).await;

        for (index, node) in placement.iter().enumerate() {
            if !matches!(node, Lock | DownWithLock) {
                forget(&redis, index, "a");
            }
            if node.has_data() {
                self.write_to(redis.node(index));
            }
            match node {
                Frozen | FrozenWithData => redis.network.freeze(index),
                DownWithLock | DownWithData => redis.network.stop(index),
                Empty | Data | Lock => {}
            }
        }
        redis
    }
}

/// A process whose keeper has this layout.
fn operator_in(layout: Layout, redis: &SimulatedRedis) -> Client {
    redis.client_from(Keeper::builder().layout(layout))
}

/// The state of one node.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Node {
    Empty,
    Data,
    /// It has the key of a Lockkeeper mutex.
    Lock,
    Frozen,
    FrozenWithData,
    DownWithLock,
    DownWithData,
}

impl Node {
    fn has_data(self) -> bool {
        matches!(self, Data | FrozenWithData | DownWithData)
    }
}

type Placement = &'static [Node];

/// A frozen node's data beside a lock is missing, because `force_unlock` does not promise to keep it.
const PLACEMENTS: [Placement; 13] = [
    &[Data, Empty, Empty],
    &[Empty, Empty, Data],
    &[Data, Data, Empty],
    &[Data, Data, Empty, Empty, Empty],
    &[Data, Lock, Lock],
    &[Data, Lock, Empty],
    &[Lock, Data, Empty],
    &[Data, Empty, Frozen],
    &[Data, Empty, DownWithLock],
    &[Data, Lock, DownWithLock],
    &[FrozenWithData, Empty, Empty],
    &[DownWithData, Empty, Empty],
    &[DownWithData, Lock, Lock],
];

#[derive(Clone, Copy, Debug)]
enum ForcedCall {
    /// `force_unlock`, by a keeper with this layout.
    ForceUnlock(Layout),
    /// `force_unlock_holder`, with each owner id that any server has.
    ForceUnlockHolder,
    /// What `lockkeeper unlock --force` asks of the library.
    Cli,
    /// The same with `--foreign`.
    CliWithForeign,
}

const FORCED_CALLS: [ForcedCall; 5] = [
    ForcedCall::ForceUnlock(Layout::Redisson),
    ForcedCall::ForceUnlock(Layout::Plain),
    ForcedCall::ForceUnlockHolder,
    ForcedCall::Cli,
    ForcedCall::CliWithForeign,
];

impl ForcedCall {
    /// Makes the call, whatever its result, and then lets the silent nodes run the requests that they have received.
    async fn make(self, redis: &SimulatedRedis) {
        let operator = redis.client();
        match self {
            Self::ForceUnlock(layout) => drop(operator_in(layout, redis).force_unlock("a").await),
            Self::ForceUnlockHolder => {
                for owner in redis.model.servers().iter().filter_map(|server| server.holder("a")) {
                    drop(operator.force_unlock_holder("a", &owner).await);
                }
            }
            Self::Cli if operator.inspect("a").await.unwrap().is_foreign() => {}
            Self::Cli | Self::CliWithForeign => unlock_inspected(&operator).await,
        }

        redis.network.heal_all();
        sleep(secs(1)).await;
    }
}

async fn unlock_inspected(operator: &Keeper) {
    let found = operator.inspect("a").await.unwrap();
    if found.kind.is_none_or(ObjectKind::has_holders) {
        drop(operator.force_unlock_inspected(&found).await);
    }
}

#[test(paused, model = PLACEMENTS)]
async fn a_quorum_keeps_the_data_that_one_server_keeps(placement: Placement) {
    let mut losses = Vec::new();

    for entry in Entry::all() {
        for call in FORCED_CALLS {
            let reference = entry.on_one_server();
            call.make(&reference).await;
            if !entry.is_intact_on(reference.server()) {
                continue;
            }

            for layout in LAYOUTS {
                let redis = entry.on_a_quorum(placement, layout).await;
                call.make(&redis).await;

                let mut nodes = placement.iter().zip(redis.model.servers());
                if nodes.any(|(node, server)| node.has_data() && !entry.is_intact_on(server)) {
                    losses.push(format!("{call:?} in {layout:?}: {entry:?}"));
                }
            }
        }
    }

    assert!(losses.is_empty(), "{losses:#?}");
}

#[test(paused, model = PLACEMENTS.into_iter().filter(|placement| placement.contains(&Data)))]
async fn force_unlock_rejects_on_any_node_what_it_rejects_on_one_server(placement: Placement) {
    // Three entries are short strings with an expiry, which a keeper with the plain layout takes for locks.
    for (of_keeper, accepted) in [(Layout::Redisson, 0), (Layout::Plain, 3)] {
        let mut rejected = 0;

        for entry in Entry::all() {
            let Err(expected) = operator_in(of_keeper, &entry.on_one_server()).force_unlock("a").await else {
                continue;
            };
            assert_matches!(expected, Error::WrongKind { .. });
            rejected += 1;

            for layout in LAYOUTS {
                let redis = entry.on_a_quorum(placement, layout).await;
                let result = operator_in(of_keeper, &redis).force_unlock("a").await;

                let case = format!("{of_keeper:?} keeper, {layout:?} lock: {entry:?}");
                assert_eq!(result.expect_err(&case).to_string(), expected.to_string(), "{case}");
            }
        }

        assert_eq!(rejected, Entry::all().count() - accepted, "{of_keeper:?}");
    }
}

/// The values are a rate counter, a session, and a lock of rslock.
#[test(paused, model = [1_usize, 3])]
async fn only_a_plain_keeper_and_the_cli_release_another_programs_string(nodes: usize) {
    for text in ["17", "b5d1c9c04c0f11ef", "\u{fffd}rrrr"] {
        for release in [ForcedCall::ForceUnlock(Layout::Plain), ForcedCall::CliWithForeign] {
            let redis = match nodes {
                1 => SimulatedRedis::new(Layout::Plain),
                _ => SimulatedRedis::quorum(nodes, Layout::Plain),
            };
            for server in redis.model.servers() {
                server.set_text("a", text, Some(TTL));
            }

            let result = redis.client().force_unlock("a").await;
            assert_matches!(result, Err(Error::WrongKind { .. }), "{text}");
            assert_eq!(redis.nodes_with("a"), nodes, "{text}");

            release.make(&redis).await;
            assert_eq!(redis.nodes_with("a"), 0, "{release:?}: {text}");
        }
    }
}

#[test(paused, model = LAYOUTS)]
async fn force_unlock_spares_a_hash_that_looks_like_a_read_write_lock(of_keeper: Layout) {
    for fields in [
        &[("mode", "read"), ("page", "42")][..],
        &[("mode", "write"), ("offset", "4096")],
        &[("mode", "read")],
        &[("mode", "write")],
    ] {
        for ttl in [None, Some(TTL)] {
            let value = Value::Hash(fields);
            let entry = Entry { value, ttl };
            let redis = entry.on_one_server();

            let result = operator_in(of_keeper, &redis).force_unlock("a").await;

            assert_matches!(result, Err(Error::WrongKind { .. }), "{entry:?}");
            assert!(entry.is_intact_on(redis.server()), "{entry:?}");
        }
    }
}

#[test(paused, model = LAYOUTS)]
async fn a_keeper_of_either_layout_releases_lockkeepers_own_lock(layout: Layout) {
    for of_keeper in LAYOUTS {
        for redis in [SimulatedRedis::new(layout), SimulatedRedis::quorum(3, layout)] {
            let _stuck = redis.client().mutex("a").lock().await.unwrap();
            sleep(TWO_ROUNDS).await;

            assert!(operator_in(of_keeper, &redis).force_unlock("a").await.unwrap());

            assert_eq!(redis.nodes_with("a"), 0, "{of_keeper:?}");
        }
    }
}

#[test(paused, model = [[Data, Lock, Lock].as_slice(), &[FrozenWithData, Lock, Lock]])]
async fn a_held_lock_beside_data_is_released_by_its_owner_id(placement: Placement) {
    for entry in Entry::all() {
        for layout in LAYOUTS {
            for call in [ForcedCall::ForceUnlockHolder, ForcedCall::Cli] {
                let redis = entry.on_a_quorum(placement, layout).await;

                call.make(&redis).await;

                assert!(entry.is_intact_on(redis.node(0)), "{call:?} in {layout:?}: {entry:?}");
                assert_eq!(redis.nodes_with("a"), 1, "{call:?} in {layout:?}: {entry:?}");
            }
        }
    }
}

/// The keys are those of a failed attempt, or of an undecided lock.
#[test(paused, model = [
    [Data, Lock, Empty].as_slice(),
    &[Lock, Empty, Data],
    &[Data, Lock, Lock, Empty, Empty],
    &[Data, Lock, Lock, Empty, DownWithLock],
])]
async fn the_cli_removes_the_keys_of_a_lock_and_not_the_data_beside_them(placement: Placement) {
    for entry in Entry::all() {
        if !entry.is_data_that_looks_like_a_lock().await {
            continue;
        }

        for layout in LAYOUTS {
            let redis = entry.on_a_quorum(placement, layout).await;

            ForcedCall::CliWithForeign.make(&redis).await;

            for (node, server) in placement.iter().zip(redis.model.servers()) {
                match node {
                    Data => assert!(entry.is_intact_on(server), "{layout:?}: {entry:?}"),
                    Lock => assert!(!server.exists("a"), "{layout:?}: {entry:?}"),
                    _ => {}
                }
            }
        }
    }
}

#[test(paused)]
async fn force_unlock_sends_no_release_for_a_name_without_keys() {
    let redis = THREE.redis();

    assert!(!redis.client().force_unlock("a").await.unwrap());

    assert_eq!(redis.network.count(&Matcher::kind(CallKind::ForceRelease)), 0);
}
