//! A session exists only while something depends on it, and costs little more than its heartbeats.
//!
//! A keeper closes a session after ten seconds without use. It also *sweeps* now and then: it lists the names, and
//! removes the expired records that any keeper has left.

use lockkeeper::simulation::{CallKind, Matcher};
use lockkeeper::{HoldState, Keeper, Lease};
use tokio::time::sleep;

use super::simulated_store::Process;
use super::*;
use crate::fixture::{ROUND_TRIP, duration_of, hour, hourly, locking, ms, runs, secs, spawn, timed};

/// A process that has sent nothing.
fn new_process(store: &SimulatedSessionStore) -> Process {
    let link = store.network.link();
    let keeper = store.model.keeper(&link, Keeper::builder());
    Process { keeper, link }
}

#[test(paused, model = Flavour::ALL)]
async fn reading_writes_nothing_and_needs_no_session(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let writer = store.process().await;
    let leader = store.process().await;
    let reader = new_process(&store);
    let expiring = writer.semaphore("expired");
    expiring.try_set_permits_for(3, secs(1)).await.unwrap();
    writer.latch("latch").try_set_count(2).await.unwrap();
    writer.close().await;
    sleep(secs(2)).await;

    // An inspection, queries and an observer all work, even on an expired record.
    assert_eq!(reader.inspect("expired").await.unwrap().kind, None);
    assert_eq!(reader.semaphore("expired").available_permits().await.unwrap(), 0);
    assert_eq!(reader.latch("latch").count().await.unwrap(), 2);

    let mut observer = reader.election("leader").observe();
    assert!(observer.changed().await.unwrap().is_none());

    let campaign = async {
        sleep(secs(15)).await;
        leader.election("leader").campaign().await.unwrap()
    };
    let ((seen, took), _leadership) = tokio::join!(timed(observer.changed()), campaign);
    assert!(seen.unwrap().is_some(), "{took:?}");
    assert!(took < ms(15_050), "{took:?}");

    reader.close().await;
    let writes = Matcher::kinds([CallKind::Commit, CallKind::Remove]);
    assert_eq!(reader.link.count(&writes), 0);
    // On ZooKeeper, a connection is a session.
    let opened = reader.link.count(&Matcher::kind(CallKind::Open));
    assert_eq!(opened, usize::from(flavour == ZooKeeper));
}

#[test(paused, model = Flavour::ALL)]
async fn a_first_try_waits_for_its_session(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let process = new_process(&store);
    process.link.set_latency(ms(900));
    drop(process.mutex("a").try_lock().await.unwrap());
}

#[test(paused, model = Flavour::ALL)]
async fn an_idle_keeper_closes_its_session_and_sends_nothing(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let process = new_process(&store);

    assert!(runs(&hourly(&process, "job")).await.unwrap());
    process
        .semaphore("permits")
        .try_set_permits_for(1, secs(90))
        .await
        .unwrap();

    sleep(secs(9)).await;
    assert!(store.model.session_time_left(&process.link).is_some());
    sleep(secs(2)).await;
    assert_eq!(store.model.session_time_left(&process.link), None);

    store.network.clear_log();
    sleep(secs(600)).await;
    assert_eq!(store.network.trace(), [""; 0]);
}

#[test(paused, model = Flavour::ALL)]
async fn a_caller_never_gets_a_session_that_is_closing(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let mutex = new_process(&store).mutex("a");

    // The next call comes in each millisecond around the closing of the idle session.
    for idle_ms in 9_995..10_010 {
        let guard = mutex.try_lock().await.unwrap();
        sleep(secs(25)).await;
        assert_eq!(guard.state(), HoldState::Held);
        guard.unlock().await.unwrap();
        sleep(ms(idle_ms)).await;
    }
}

#[test(paused, model = Flavour::ALL)]
async fn holders_and_waiters_keep_their_session_and_send_little_else(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let [holder, locker, runner, searcher, latched] = store.processes().await;
    let _held = holder.multi_lock(["a", "b"]).lock().await.unwrap();
    locker.latch("latch").try_set_count(1).await.unwrap();

    let job = hourly(&runner, "a");
    let any = searcher.any_mutex(["a", "b"]);
    let latch = latched.latch("latch");
    locking(&locker.mutex("a"));
    spawn(async move { drop(runs(&job).await) });
    spawn(async move { drop(any.lock().await) });
    spawn(async move { drop(latch.wait().await) });
    sleep(secs(35)).await;

    store.network.clear_log();
    sleep(secs(600)).await;

    let others = Matcher::any().when(|call| !matches!(call.kind, CallKind::Heartbeat | CallKind::Entries));
    assert_eq!(holder.link.count(&others), 0);
    // A waiter reads and watches each of its names again twice a minute. For two names and ten minutes, that is 80.
    let counts = [locker, runner, searcher, latched].map(|waiter| waiter.link.count(&others));
    assert!(counts.iter().all(|count| *count <= 80), "{counts:?}");
    assert_eq!(store.network.count(&Matcher::kind(CallKind::Close)), 0);
}

#[test(paused, model = Flavour::ALL)]
async fn short_processes_and_short_sessions_sweep_what_earlier_ones_have_left(flavour: Flavour) {
    for exits in [true, false] {
        let store = SimulatedSessionStore::on(flavour);

        for run in 0..40 {
            let process = new_process(&store);
            let job = process.job(format!("old:job{run}")).once_per(secs(1)).due(hour(0));
            assert!(runs(&job).await.unwrap());
            process
                .semaphore(format!("old:permits{run}"))
                .try_set_permits_for(1, secs(30))
                .await
                .unwrap();

            if exits {
                let took = duration_of(process.close()).await;
                assert!(took <= ROUND_TRIP * 10, "{took:?}");
            }

            // The mark of a job lasts ten minutes.
            sleep(secs(630)).await;
        }

        // Only what the last run has left may remain: its mark, its tries and its permits.
        let left = store.model.names();
        assert!(left.len() <= 3, "{left:?}");
    }
}

#[test(paused, model = Flavour::ALL)]
async fn a_keeper_sweeps_once_in_five_minutes_however_many_sessions_it_opens(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let process = new_process(&store);
    let count = |kind: CallKind| process.link.count(&Matcher::kind(kind));

    let mut sweeping_runs = Vec::new();
    for run in 0..10 {
        let before = count(CallKind::List);
        process.latch(format!("latch{run}")).try_set_count(1).await.unwrap();
        sleep(secs(40)).await;
        if count(CallKind::List) > before {
            sweeping_runs.push(run);
        }
    }

    // Each run opened a new session. The runs are 40 seconds apart, so run 8 is the first after five minutes.
    assert_eq!(count(CallKind::Open), 10);
    assert_eq!(sweeping_runs, [0, 8]);
}

#[test(paused, model = Flavour::ALL)]
async fn a_session_that_was_slow_to_open_keeps_its_first_hold(flavour: Flavour) {
    for delay in (100..2_000).step_by(100).map(ms) {
        let store = SimulatedSessionStore::on(flavour);
        let process = new_process(&store);
        let _slow = process.link.on(Matcher::kind(CallKind::Open)).delay_requests(delay);
        let guard = process.mutex("a").lease(Lease::renewed(secs(2))).lock().await.unwrap();

        sleep(secs(10)).await;
        assert_eq!(guard.state(), HoldState::Held, "{delay:?}");
    }
}

/// A task that is left would keep the keeper's thread and its connections.
#[test(paused, model = Flavour::ALL)]
async fn guards_that_outlive_their_closed_keeper_leave_no_task(flavour: Flavour) {
    let store = SimulatedSessionStore::on(flavour);
    let process = new_process(&store);
    let expired = process
        .mutex("expired")
        .lease(Lease::fixed(secs(30)))
        .lock()
        .await
        .unwrap();
    sleep(secs(31)).await;

    let guards = (
        expired,
        process.mutex("mutex").lock().await.unwrap(),
        process.rwlock("read").read().await.unwrap(),
        process.semaphore("permits").permits(1).acquire().await.unwrap(),
    );

    // The keeper gives them up meanwhile.
    assert!(!process.close().await.timed_out);
    sleep(secs(302)).await;

    // If a task had stayed alive for one of the guards, dropping them would end it.
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let before = tasks();
    drop(guards);
    sleep(ROUND_TRIP).await;
    assert_eq!(tasks(), before);
    assert!(!process.close().await.timed_out);
}
