//! Tests migrating a lock from Redis to another store, in the stages that the guide describes.

use std::sync::Mutex;

use futures_util::future::join_all;
use lockkeeper::{Keeper, MultiLock, Token};
use lockkeeper_testkit::{RedisServer, with_parameters};

use super::{ETCD, LONG_TIMEOUT, ZOOKEEPER};
use crate::fixture::{LASTING, RelayedNamespace, SessionStore};

const ROUNDS: u32 = 20;

/// The URLs of the old and of the new store. A process locks on each store that is not `None`.
type Stage<'a> = [Option<&'a str>; 2];

/// A row with one fence for each store: the old one, and then the new one.
#[derive(Default)]
struct Row {
    fences: [Option<Token>; 2],
    count: u32,
}

impl Row {
    /// Asserts that each token is above the fence of its store, and raises that fence.
    fn pass_fences(&mut self, stage: Stage<'_>, mut tokens: impl Iterator<Item = Token>) {
        for (fence, url) in self.fences.iter_mut().zip(stage) {
            if url.is_some()
                && let Some(token) = tokens.next()
            {
                assert!(Some(token) > *fence);
                *fence = Some(token);
            }
        }
    }
}

/// Acts as one process, which increments the row's count under the locks of all stores of its stage.
async fn run_process(stage: Stage<'_>, row: &Mutex<Row>, redis: &RedisServer) {
    let keepers = join_all(stage.into_iter().flatten().map(Keeper::connect)).await;
    let mutexes = keepers.iter().map(|keeper| keeper.as_ref().unwrap().mutex("order"));
    let all = mutexes.fold(MultiLock::new(), MultiLock::mutex).max_wait(LONG_TIMEOUT);

    for _ in 0..ROUNDS {
        let guard = all.lock().await.unwrap();
        let count = row.lock().unwrap().count;
        // This request only takes time, in which a second holder could get in.
        redis.keys().await;

        let mut row = row.lock().unwrap();
        row.pass_fences(stage, guard.tokens().map(|(_, token)| token.unwrap()));
        row.count = count + 1;
    }
}

#[test(multi_thread, stores = [ETCD], long = [ZOOKEEPER, SessionStore::Postgres])]
async fn neighbouring_stages_of_a_move_exclude_and_fence_each_other(store: SessionStore) {
    let redis = RedisServer::start();
    let old = redis.url();
    let new = with_parameters(&RelayedNamespace::on(store).await.url(), LASTING);
    let row = Mutex::<Row>::default();

    let only_old = [Some(&*old), None];
    let both = [Some(&*old), Some(&*new)];
    let only_new = [None, Some(&*new)];

    // In each of two phases, two processes of one stage run beside two of the next.
    for (earlier, later) in [(only_old, both), (both, only_new)] {
        let processes = [earlier, earlier, later, later].map(|stage| run_process(stage, &row, &redis));
        join_all(processes).await;
    }

    let Row { fences, count } = row.into_inner().unwrap();
    assert_eq!(count, 2 * 4 * ROUNDS, "holds have overlapped");

    // A single fence would have rejected every new token, except those of PostgreSQL, which also follow the clock.
    let [old_fence, new_fence] = fences;
    assert!(new_fence < old_fence || store == SessionStore::Postgres);
}
