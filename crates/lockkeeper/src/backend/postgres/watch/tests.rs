//! When a keeper polls PostgreSQL for the names that it watches. The tests supply the server's replies themselves.

use futures_util::FutureExt;

use super::*;
use crate::backend::postgres::rows::{EntryRow, SnapshotRow};
use crate::base::name::Name;

/// The session of all entries that [`entry`] makes.
const SESSION: i64 = 7;

/// The number of the keeper's notification channel.
const CHANNEL: i64 = 7;

/// The watch of the entry `id`, which waits behind the entry 1 and has seen the revision 1 of the name.
fn waiter(
    watches: &Arc<PolledWatches>,
    name: &str,
    id: i64,
) -> impl Future<Output = Result<WatchEvent, StepError>> + use<> {
    Arc::clone(watches).watch(name.to_owned(), 1, vec![entry(name, 1), entry(name, id)])
}

/// An entry of a mutex, whose position and token equal its id.
fn entry(name: &str, id: i64) -> Entry {
    // The fields of `EntryRow`: session, id, owner, role, position, token, number of tokens, and optional ones.
    let row = json!([SESSION, id, "owner", "mutex", id, id, 1, null, null, null]);
    serde_json::from_value::<EntryRow>(row).unwrap().into_entry(name)
}

/// Polls a watch once, which registers it, and asserts that it has no event yet.
#[track_caller]
fn assert_starts_pending(watch: &mut (impl Future + Unpin)) {
    assert!(watch.now_or_never().is_none());
}

#[test(paused)]
async fn a_notification_that_overtakes_its_watch_starts_a_poll() {
    let watches = Arc::new(PolledWatches::new(CHANNEL));

    // A notification is a revision and a name. Only the first has a revision that the waiters have not seen.
    watches.deliver("2 newer");
    watches.deliver("1 seen");

    let mut waiters = ["newer", "seen"].map(|name| Box::pin(waiter(&watches, name, 2)));
    for waiter in &mut waiters {
        assert_starts_pending(waiter);
    }

    let (due, ..) = watches.take_due();
    assert_eq!(due, [PolledKey::Waiters("newer".to_owned())]);
}

/// The waiter is the entry 2, directly behind the entry 1. In a queue that stands still, it polls every 100 ms if it is
/// next and the keeper gets no notifications. Otherwise it polls once a second.
#[test(paused)]
async fn only_the_next_waiter_of_a_quiet_queue_polls_often_and_only_without_notifications() {
    const ENTRY_AHEAD: i64 = 1;
    const ANOTHER_ENTRY: i64 = 9;

    for (is_listening, holder, expected_ms) in [
        (true, ENTRY_AHEAD, 1_000),
        (false, ENTRY_AHEAD, 100),
        (false, ANOTHER_ENTRY, 1_000),
    ] {
        let watches = Arc::new(PolledWatches::new(CHANNEL));
        let keys = [PolledKey::Waiters("a".to_owned())];
        watches.set_listening(is_listening);
        let mut watch = Box::pin(waiter(&watches, "a", 2));
        assert_starts_pending(&mut watch);

        // A poll reports the revision 1, the holder, and no entries that are gone.
        let state_of_name = json!([1, [SESSION, holder]]);
        let reply = serde_json::from_value(json!([[state_of_name], []])).unwrap();
        watches.apply(&keys, &[], &Ok(reply));

        // The interval is an eighth of the time since the queue has moved, so it now grows to its upper bound.
        sleep(Duration::from_secs(25)).await;

        // The waiter starts a new watch, as it does after a timeout. That must not shorten the interval.
        watch.set(waiter(&watches, "a", 2));
        assert_starts_pending(&mut watch);
        assert_eq!(lock(&watches.table).interval(&keys[0]).as_millis(), expected_ms);
    }
}

/// The waiters alone have more rows than one poll takes.
#[test(paused)]
async fn a_holder_is_polled_however_many_callers_wait() {
    let watches = Arc::new(PolledWatches::new(CHANNEL));
    let mut holder = Box::pin(Arc::clone(&watches).watch("held".to_owned(), 1, vec![entry("held", 1)]));
    let mut waiters: Vec<_> = (0..ROWS_PER_POLL)
        .map(|name| Box::pin(waiter(&watches, &name.to_string(), 2)))
        .collect();
    assert_starts_pending(&mut holder);
    for waiter in &mut waiters {
        assert_starts_pending(waiter);
    }

    sleep(QUIET_INTERVAL).await;
    let (due, ..) = watches.take_due();
    assert!(due.iter().any(|key| key.name() == "held"));
}

/// A waiter reads the semaphore again when the session ahead of it may have expired, here after 3 s. But it waits at
/// least 100 ms for each waiter ahead of it beyond the first `SHORT_QUEUE`.
#[test]
fn the_waiters_of_a_semaphore_read_it_less_often_the_further_back_they_are() {
    // 500 waiters, each with a session of its own that has 3,000 ms left. See `EntryRow` and `SnapshotRow`.
    let applicant = |id| json!([id, id, "owner", "applicant", id, null, null, "1", 3_000, null]);
    let row = json!([1, null, (1..=500).map(applicant).collect::<Vec<_>>(), 0]);
    let seen = (serde_json::from_value::<SnapshotRow>(row).unwrap()).into_snapshot(&Name::new("a").unwrap());

    let timeouts: Vec<_> = seen
        .entries
        .windows(2)
        .map(|pair| watch_timeout(&seen, pair).unwrap())
        .collect();
    assert_eq!(timeouts[..SHORT_QUEUE], [Duration::from_secs(3); SHORT_QUEUE]);

    // With 3 s for all of them, they would make 166 reads a second.
    let reads_per_second: f64 = timeouts.iter().map(|timeout| timeout.as_secs_f64().recip()).sum();
    assert!(reads_per_second < 50.0, "{reads_per_second}");
}
