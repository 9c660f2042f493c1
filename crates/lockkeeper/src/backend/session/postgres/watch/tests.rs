use futures_util::FutureExt;

use super::*;
use crate::backend::session::postgres::rows::EntryRow;

/// The watch of the entry `id` of the session 7, which waits behind a holder.
fn waiter(
    watches: &Arc<PolledWatches>,
    name: &str,
    id: i64,
) -> impl Future<Output = Result<WatchEvent, StepError>> + use<> {
    Arc::clone(watches).watch(name.to_owned(), 1, vec![entry(name, 1), entry(name, id)])
}

fn entry(name: &str, id: i64) -> Entry {
    let row = json!([7, id, "owner", "mutex", id, id, 1, null, null]);
    serde_json::from_value::<EntryRow>(row).unwrap().into_entry(name)
}

#[test]
async fn a_grant_that_overtakes_its_watch_is_kept() {
    let watches = Arc::new(PolledWatches::new(7));
    watches.deliver("a\n2\nowner");
    watches.deliver("b\n2\nowner");
    let event = waiter(&watches, "a", 2).now_or_never();
    assert!(matches!(
        event,
        Some(Ok(WatchEvent::FirstRemoved { none_ahead: true, .. }))
    ));
    assert!(waiter(&watches, "b", 3).now_or_never().is_none());
}

#[test(paused)]
async fn a_holder_is_polled_however_many_callers_wait() {
    let watches = Arc::new(PolledWatches::new(7));
    let mut holder = Box::pin(Arc::clone(&watches).watch("held".to_owned(), 1, vec![entry("held", 1)]));
    let mut waiters = Vec::from_iter((0..ROWS_PER_POLL).map(|name| Box::pin(waiter(&watches, &name.to_string(), 2))));
    assert!((&mut holder).now_or_never().is_none());
    assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));
    sleep(HOLDER_INTERVAL).await;
    assert!(watches.take_due().0.iter().any(|(name, _)| name == "held"));
}
