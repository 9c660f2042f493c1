//! Cases for Curator's objects with several holders: the read-write lock and the semaphore.

use crate::shared_object::Side::{Ours, Theirs};
use crate::shared_object::{SharedObject, assert_served_in_order, assert_still_waiting, soon};

pub(crate) async fn readers_share_but_do_not_overtake_a_writer(write: SharedObject) {
    let read = write.with("read");
    for (side, other) in [(Ours, Theirs), (Theirs, Ours)] {
        // Two readers hold. A writer waits for them, and two more readers wait behind the writer.
        let first = read.acquire(other, 0).await;
        let second = read.acquire(side, 0).await;
        let writer = write.enqueue(side, 1).await;
        let readers = [read.enqueue(other, 2).await, read.enqueue(other, 3).await];

        // The later readers stay behind the waiting writer.
        second.release().await;
        assert_still_waiting(readers.iter().chain([&writer])).await;
        first.release().await;

        let writer = writer.wait_for_grant().await;
        assert_still_waiting(&readers).await;
        writer.release().await;

        let [third, fourth] = readers;
        for reader in [third.wait_for_grant().await, fourth.wait_for_grant().await] {
            reader.release().await;
        }
    }
}

pub(crate) async fn our_downgrade_admits_only_readers(write: SharedObject) {
    let guard = write.keeper().await.rwlock(write.name).write().await.unwrap();
    let reader = write.with("read").enqueue(Theirs, 1).await;
    let writer = write.enqueue(Theirs, 2).await;

    let guard = guard.downgrade().await.unwrap();
    reader.wait_for_grant().await.release().await;
    assert_still_waiting([&writer]).await;

    guard.unlock().await.unwrap();
    writer.wait_for_grant().await.release().await;
}

pub(crate) async fn their_downgrade_admits_only_readers(write: SharedObject) {
    let read = write.with("read");
    // Without a reader in between, our writer watches the very node that the downgrade removes.
    for has_reader in [true, false] {
        let held = write.acquire(Theirs, 0).await;
        let reader = if has_reader {
            Some(read.enqueue(Ours, 1).await)
        } else {
            None
        };
        let writer = write.enqueue(Ours, 1 + usize::from(has_reader)).await;

        // A holder of Curator's downgrades by acquiring the read lock and then releasing the write lock.
        let downgraded = read.acquire(Theirs, 0).await;
        assert_still_waiting(&reader).await;

        held.release().await;
        if let Some(reader) = reader {
            reader.wait_for_grant().await.release().await;
        }
        assert_served_in_order(downgraded, vec![writer]).await;
    }
}

pub(crate) async fn an_upgrade_respects_their_readers(write: SharedObject) {
    let read = write.with("read");
    let guard = write.keeper().await.rwlock(write.name).read().await.unwrap();
    let reader = read.acquire(Theirs, 0).await;

    let (guard, busy) = guard.try_upgrade().await.unwrap_err().into_parts();
    assert!(busy.is_busy(), "{busy:?}");
    reader.release().await;

    let guard = guard.try_upgrade().await.unwrap();
    let reader = read.enqueue(Theirs, 1).await;
    let writer = write.enqueue(Theirs, 2).await;
    assert_still_waiting([&reader, &writer]).await;

    guard.unlock().await.unwrap();
    assert_served_in_order(reader.wait_for_grant().await, vec![writer]).await;
}

pub(crate) async fn both_sides_count_the_same_permits(shared: SharedObject) {
    let stored = shared.keeper().await.semaphore(shared.name);
    let semaphore = stored.clone().permits(3);

    // Each of the peer's requests ends with the semaphore's total number of permits.
    let start = |caller, method| {
        shared
            .peer()
            .thread(shared.caller(caller))
            .start(shared.request(method) + " 3")
    };

    // The peer holds one permit and we hold two, so neither side gets a fourth.
    soon(start(0, "acquire").answer()).await.unwrap();
    let two = semaphore.try_acquire_many(2).await.unwrap();
    assert_eq!(stored.available_permits().await.unwrap(), 0);
    assert!(semaphore.try_acquire().await.unwrap_err().is_busy());
    assert!(!start(1, "try").value::<bool>().await);

    // Our release serves two waiters of the peer.
    let waiters = [start(1, "acquire"), start(2, "acquire")];
    shared.wait_for_waiters(2).await;
    two.unlock().await.unwrap();
    for waiter in waiters {
        soon(waiter.answer()).await.unwrap();
    }
    assert_eq!(semaphore.acquired_permits().await.unwrap(), 3);

    // We need two permits, and the peer releases the second only once we wait.
    shared.ask(2, "release").await;
    let release_when_awaited = async {
        shared.wait_for_waiters(1).await;
        shared.ask(0, "release").await
    };
    let (two, _) = tokio::join!(soon(semaphore.acquire_many(2)), release_when_awaited);
    two.unwrap().unlock().await.unwrap();
    assert_eq!(stored.available_permits().await.unwrap(), 2);
}

/// Curator's first waiter creates its lease node before it has the permit.
pub(crate) async fn a_waiting_peer_holds_no_permit(shared: SharedObject) {
    let keeper = shared.keeper().await;
    let stored = keeper.semaphore(shared.name);
    let _stuck = shared.acquire(Ours, 0).await;
    let waiter = shared.enqueue(Theirs, 1).await;
    assert_still_waiting([&waiter]).await;

    assert_eq!(keeper.inspect(shared.name).await.unwrap().holders.len(), 1);
    assert_eq!(stored.available_permits().await.unwrap(), 0);

    assert!(keeper.force_unlock(shared.name).await.unwrap());
    waiter.wait_for_grant().await.release().await;
}
