//! Calls that together run every script, alone and against a second keeper.

use std::time::Duration;

use lockkeeper::{Error, Keeper, Layout, Lease, Mutex};
use tokio::time::{sleep, timeout};
use tokio::{join, try_join};

use crate::fixture::{ms, secs};

/// Long enough for a renewal of the default lease.
const LONG_WORK: Duration = secs(11);

pub(super) async fn use_every_object(one: &Keeper, other: &Keeper) {
    let mutexes: [fn(&Keeper) -> Mutex; 4] = [
        |keeper| keeper.mutex("mutex"),
        |keeper| keeper.mutex("plain").layout(Layout::Plain),
        |keeper| keeper.fair_mutex("fair"),
        |keeper| keeper.redisson_fenced_mutex("fenced"),
    ];
    for mutex in mutexes {
        use_mutex(one, &mutex(one), &mutex(other)).await;
    }

    use_rwlock(one, other).await;
    use_election(one, other).await;
    use_semaphore(one, other).await;
    use_counting_semaphore(one, other).await;
    use_latch(one, other).await;
    use_barrier(one, other).await;
    use_job(one, other).await;
}

async fn use_mutex(keeper: &Keeper, mutex: &Mutex, rival: &Mutex) {
    let hold = async |mutex: &Mutex, work| {
        let guard = mutex.lock().await.unwrap();
        sleep(work).await;
        guard.unlock().await.unwrap();
    };
    let give_up = async { timeout(secs(1), rival.lock()).await.unwrap_err() };
    join!(biased; hold(mutex, LONG_WORK), hold(mutex, ms(1)), hold(rival, ms(1)), hold(rival, ms(1)), give_up);
    join!(biased; hold(mutex, ms(1)), hold(mutex, ms(1)), hold(mutex, ms(1)));

    let guard = mutex.lock().await.unwrap();
    let detached = guard.detach_with_note(secs(20), "a note").await.unwrap();
    rival.extend(&detached, secs(40)).await.unwrap();
    let detached_again = rival.resume(&detached).await.unwrap().detach(secs(20)).await.unwrap();
    mutex.resume(&detached).await.unwrap_err();
    mutex.release(&detached_again).await.unwrap();

    let expiring = mutex.clone().lease(Lease::fixed(secs(5))).lock().await.unwrap();
    expiring.extend(secs(6)).await.unwrap();
    rival.try_lock().await.unwrap_err();
    let _guard = rival.lock().await.unwrap();
    force_open(keeper, mutex.name()).await;
}

async fn force_open(keeper: &Keeper, name: &str) {
    keeper.inspect(name).await.unwrap();
    assert!(keeper.force_unlock(name).await.unwrap());
}

async fn use_rwlock(one: &Keeper, other: &Keeper) {
    let [lock, rival] = [one, other].map(|keeper| keeper.rwlock("rwlock"));
    let reader = lock.read().await.unwrap();
    let change_modes = async {
        sleep(LONG_WORK).await;
        let writer = reader.try_upgrade().await.unwrap();
        sleep(LONG_WORK).await;
        writer.downgrade().await.unwrap().unlock().await.unwrap();
    };
    let write = async { rival.write().await.unwrap().unlock().await.unwrap() };
    join!(biased; change_modes, write);

    let _reader = rival.read().await.unwrap();
    timeout(secs(1), lock.write()).await.unwrap_err();
    force_open(one, "rwlock").await;
}

async fn use_election(one: &Keeper, other: &Keeper) {
    let [election, rival] = [one, other].map(|keeper| keeper.election("election"));
    let term = election.campaign().await.unwrap();
    let resign = async {
        sleep(LONG_WORK).await;
        rival.leader().await.unwrap();
        term.unlock().await.unwrap();
    };
    let (_, next_term) = join!(biased; resign, rival.campaign());

    let _term = next_term.unwrap();
    force_open(one, "election").await;
}

async fn use_semaphore(one: &Keeper, other: &Keeper) {
    let [semaphore, rival] = [one, other].map(|keeper| keeper.semaphore("semaphore"));
    semaphore.try_set_permits(2).await.unwrap();
    let permits = semaphore.acquire_many(2).await.unwrap();
    timeout(secs(1), rival.acquire()).await.unwrap_err();
    let release = async {
        sleep(LONG_WORK).await;
        permits.unlock().await.unwrap();
    };
    let (_, permit) = join!(biased; release, rival.acquire());
    permit.unwrap().unlock().await.unwrap();

    semaphore.set_permits(3).await.unwrap();
    semaphore.add_permits(1).await.unwrap();
    semaphore.available_permits().await.unwrap();
    semaphore.drain_permits().await.unwrap();

    let declare = async {
        sleep(secs(1)).await;
        semaphore.clone().permits(2).acquire().await
    };
    let (first, second) = try_join!(biased; semaphore.acquire(), declare).unwrap();
    first.unlock().await.unwrap();
    second.unlock().await.unwrap();
    semaphore.remove().await.unwrap();
}

async fn use_counting_semaphore(one: &Keeper, other: &Keeper) {
    let [semaphore, rival] = [one, other].map(|keeper| keeper.counting_semaphore("counting"));
    semaphore.try_set_permits(1).await.unwrap();
    let release = async {
        sleep(secs(1)).await;
        semaphore.release(1).await
    };
    try_join!(biased; release, rival.acquire_many(2)).unwrap();

    semaphore.add_permits(2).await.unwrap();
    // The request has reached the server, and its reply has not come back.
    timeout(ms(1), rival.acquire()).await.unwrap_err();
    sleep(secs(1)).await;
    semaphore.available_permits().await.unwrap();
    semaphore.drain_permits().await.unwrap();
    semaphore.remove().await.unwrap();
}

async fn use_latch(one: &Keeper, other: &Keeper) {
    let [latch, waiter] = [one, other].map(|keeper| keeper.latch("latch"));
    latch.try_set_count(1).await.unwrap();
    let open = async {
        sleep(secs(1)).await;
        latch.count().await.unwrap();
        latch.count_down().await.unwrap();
    };
    let _end = join!(biased; open, waiter.wait()).1.unwrap();

    latch.try_set_count(1).await.unwrap();
    latch.remove().await.unwrap();
}

async fn use_barrier(one: &Keeper, other: &Keeper) {
    let [barrier, late] = [one, other].map(|keeper| keeper.barrier("barrier", 2));
    let arrive_late = async {
        sleep(LONG_WORK).await;
        late.waiting().await.unwrap();
        late.wait_with(async || Ok::<_, Error>(())).await.unwrap();
    };
    join!(biased; arrive_late, barrier.wait()).1.unwrap();

    timeout(secs(1), barrier.wait()).await.unwrap_err();
    sleep(secs(1)).await;
    barrier.reset().await.unwrap();
}

async fn use_job(one: &Keeper, other: &Keeper) {
    for keeper in [one, other] {
        let job = keeper.job("job").once_per(Duration::from_hours(1));
        job.run(async |_| Ok::<_, Error>(())).await.unwrap();
    }
    one.clear_mark("job").await.unwrap();
}
