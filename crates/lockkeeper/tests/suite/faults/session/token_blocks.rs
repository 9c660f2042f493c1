//! The block of tokens that each store gives to a grant, for local hand-off.

use futures_util::FutureExt;
use lockkeeper::{Keeper, Unlocked};
use lockkeeper_testkit::with_parameters;

use super::enqueue;
use crate::fixture::clock::SteeredClock;
use crate::fixture::{LASTING, RelayedNamespace, SessionStore, soon};

const NAME: &str = "turns";

#[test(multi_thread, stores = SessionStore::ALL)]
async fn the_next_grant_lies_above_the_whole_block(store: SessionStore) {
    let namespace = RelayedNamespace::on(store).await;
    // The hand-off budget never ends on a stopped clock.
    let clock = SteeredClock::running();
    let url = with_parameters(&namespace.url(), LASTING);
    clock.stop();
    let keeper = Keeper::builder().clock(clock).connect(&url).await.unwrap();
    let other = namespace.keeper().await;

    let mutex = keeper.mutex(NAME);
    let block = if store == SessionStore::Postgres { 1_024 } else { 64 };

    // A keeper hands off locally only a hold that it acquired while callers were waiting. So a first hold lets them
    // queue up: one for each token of the block, and one more. The first poll puts each into the queue.
    let direct = mutex.lock().await.unwrap();
    let mut queue: Vec<_> = (0..=block).map(|_| mutex.lock().boxed()).collect();
    assert!(queue.iter_mut().all(|locking| locking.now_or_never().is_none()));
    assert_eq!(direct.unlock().await.unwrap(), Unlocked::Freed);
    let mut guard = soon("the first of the run", queue.remove(0)).await.unwrap();

    // Another process waits meanwhile. On etcd and ZooKeeper, a block starts at a multiple of its size.
    let outsider = enqueue(&other, NAME).await;
    let first = guard.token().get();
    assert!(first % 64 == 0 || store == SessionStore::Postgres, "token {first}");

    // Each local hand-off uses the next token of the block.
    for turn in 1..block {
        assert_eq!(guard.unlock().await.unwrap(), Unlocked::HandedOff);
        guard = queue.remove(0).await.unwrap();
        assert_eq!(guard.token().get(), first + turn, "the token");
    }

    // The block is used up, so the lock goes to the other process.
    assert_eq!(guard.unlock().await.unwrap(), Unlocked::Freed);
    let outsider = soon("the other process", outsider).await.unwrap().unwrap();
    let token = outsider.token();
    assert!(token.get() >= first + block);

    drop(outsider);
    let next_token = soon("the next run", queue.remove(0)).await.unwrap().token();
    assert!(next_token > token);
}
