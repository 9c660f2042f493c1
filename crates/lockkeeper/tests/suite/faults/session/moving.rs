//! Tests migrating a lock from Redis to another store, in the stages that the guide describes.

use std::sync::Mutex;

use futures_util::future::{OptionFuture, join_all};
use lockkeeper::{Keeper, MultiLock, Token};
use lockkeeper_testkit::{RedisServer, with_parameters};

use super::{ETCD, LONG_TIMEOUT, ZOOKEEPER};
use crate::fixture::{LASTING, RelayedNamespace, SessionStore};

/// A row with one fence for each store.
#[derive(Default)]
struct Row {
    fences: [Option<Token>; 2],
    count: u32,
}

#[test(multi_thread, stores = [ETCD], long = [ZOOKEEPER, SessionStore::Postgres])]
async fn neighbouring_stages_of_a_move_exclude_and_fence_each_other(store: SessionStore) {
    let redis = RedisServer::start();
    let old = redis.url();
    let new = with_parameters(&RelayedNamespace::on(store).await.url(), LASTING);
    let row = Mutex::<Row>::default();
    let process = async |urls: [Option<&String>; 2]| {
        let keepers = join_all(urls.map(|url| OptionFuture::from(url.map(|url| Keeper::connect(url))))).await;
        let mutexes = keepers
            .iter()
            .flatten()
            .map(|keeper| keeper.as_ref().unwrap().mutex("order"));
        let all = mutexes.fold(MultiLock::new(), MultiLock::mutex).max_wait(LONG_TIMEOUT);
        for _ in 0..20 {
            let guard = all.lock().await.unwrap();
            let count = row.lock().unwrap().count;
            // A second holder would have time to get in.
            redis.keys().await;
            let mut row = row.lock().unwrap();
            let mut tokens = guard.tokens().map(|(_, token)| token.unwrap());
            for (fence, url) in row.fences.iter_mut().zip(urls) {
                let token = url.and_then(|_| tokens.next());
                assert!(token.is_none() || token > *fence);
                *fence = token.or(*fence);
            }
            row.count = count + 1;
        }
    };

    let stores = [[Some(&old), None], [Some(&old), Some(&new)], [None, Some(&new)]];
    for pair in stores.windows(2) {
        join_all([pair[0], pair[0], pair[1], pair[1]].map(process)).await;
    }
    let Row { fences, count } = row.into_inner().unwrap();
    assert_eq!(count, 2 * 4 * 20, "holds have overlapped");
    // A single fence would have rejected every new token, except those of PostgreSQL, which also follow the clock.
    assert!(fences[1] < fences[0] || store == SessionStore::Postgres);
}
