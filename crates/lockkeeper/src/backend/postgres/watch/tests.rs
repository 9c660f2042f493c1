use futures_util::FutureExt;

use super::*;
use crate::backend::postgres::rows::{EntryRow, SnapshotRow};
use crate::base::name::Name;

/// The watch of the entry `id` of the session 7, which waits behind a holder.
fn waiter(
    watches: &Arc<PolledWatches>,
    name: &str,
    id: i64,
) -> impl Future<Output = Result<WatchEvent, StepError>> + use<> {
    Arc::clone(watches).watch(name.to_owned(), 1, vec![entry(name, 1), entry(name, id)])
}

fn entry(name: &str, id: i64) -> Entry {
    let row = json!([7, id, "owner", "mutex", id, id, 1, null, null, null]);
    serde_json::from_value::<EntryRow>(row).unwrap().into_entry(name)
}

#[test(paused)]
async fn a_notification_that_overtakes_its_watch_starts_a_poll() {
    let watches = Arc::new(PolledWatches::new(7));
    watches.deliver("2 newer");
    watches.deliver("1 seen");
    let mut waiters = ["newer", "seen"].map(|name| Box::pin(waiter(&watches, name, 2)));
    assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
    assert_eq!(watches.take_due().0, [PolledKey::Waiters("newer".to_owned())]);
}

#[test(paused)]
async fn only_the_next_waiter_of_a_quiet_queue_polls_often_and_only_without_notifications() {
    for (is_listening, holder, expected_ms) in [(true, 1, 1_000), (false, 1, 100), (false, 9, 1_000)] {
        let watches = Arc::new(PolledWatches::new(7));
        let keys = [PolledKey::Waiters("a".to_owned())];
        watches.set_listening(is_listening);
        let mut watch = Box::pin(waiter(&watches, "a", 2));
        assert!((&mut watch).now_or_never().is_none());

        watches.apply(
            &keys,
            &[],
            &Ok(serde_json::from_value(json!([[[1, [7, holder]]], []])).unwrap()),
        );
        sleep(Duration::from_secs(25)).await;

        // The session ahead may have expired, so the waiter reads and watches again.
        watch.set(waiter(&watches, "a", 2));
        assert!((&mut watch).now_or_never().is_none());
        assert_eq!(lock(&watches.table).interval(&keys[0]).as_millis(), expected_ms);
    }
}

#[test(paused)]
async fn a_holder_is_polled_however_many_callers_wait() {
    let watches = Arc::new(PolledWatches::new(7));
    let mut holder = Box::pin(Arc::clone(&watches).watch("held".to_owned(), 1, vec![entry("held", 1)]));
    let mut waiters: Vec<_> = (0..ROWS_PER_POLL)
        .map(|name| Box::pin(waiter(&watches, &name.to_string(), 2)))
        .collect();
    assert!((&mut holder).now_or_never().is_none());
    assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));

    sleep(QUIET_INTERVAL).await;
    assert!(watches.take_due().0.iter().any(|key| key.name() == "held"));
}

#[test]
fn the_waiters_of_a_semaphore_read_it_less_often_the_further_back_they_are() {
    let applicant = |id| json!([id, id, "owner", "applicant", id, null, null, "1", 3_000, null]);
    let row = json!([1, null, (1..=500).map(applicant).collect::<Vec<_>>(), 0]);
    let seen = (serde_json::from_value::<SnapshotRow>(row).unwrap()).into_snapshot(&Name::new("a").unwrap());

    let timeouts: Vec<_> = seen
        .entries
        .windows(2)
        .map(|pair| watch_timeout(&seen, pair).unwrap())
        .collect();
    assert_eq!(timeouts[..SHORT_QUEUE], [Duration::from_secs(3); SHORT_QUEUE]);
    let reads_per_second: f64 = timeouts.iter().map(|timeout| timeout.as_secs_f64().recip()).sum();
    assert!(reads_per_second < 50.0, "{reads_per_second}");
}
