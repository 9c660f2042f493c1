//! A wait that is too short for a reply times out. It does not report an outage.

use std::pin::Pin;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Error, Keeper, Layout};
use lockkeeper_testkit::Matcher;

use crate::fixture::{Bed, assert_unreachable, soon};

type Call = Pin<Box<dyn Future<Output = Result<(), Error>>>>;

/// One wait for each kind of object, all of them free.
fn calls(keeper: &Keeper, wait: Duration) -> Vec<(&'static str, Call)> {
    macro_rules! call {
        ($what:literal, $handle:expr, |$held:ident| $wait:expr) => {{
            let $held = $handle;
            ($what, Box::pin(async move { $wait.await.map(drop) }) as Call)
        }};
    }
    vec![
        call!("mutex", keeper.mutex("a").wait(wait), |one| one.lock()),
        call!("plain", keeper.mutex("b").layout(Layout::Plain).wait(wait), |one| one
            .lock()),
        call!("fair", keeper.fair_mutex("c").wait(wait), |one| one.lock()),
        call!("several", keeper.multi_mutex(["d", "e"]).wait(wait), |one| one.lock()),
        call!("reader", keeper.rwlock("f").wait(wait), |one| one.read()),
        call!("writer", keeper.rwlock("g").wait(wait), |one| one.write()),
        call!("permit", keeper.semaphore("h").wait(wait), |one| one.acquire()),
        call!("leader", keeper.election("i").wait(wait), |one| one.campaign()),
        call!("latch", keeper.latch("j"), |one| one.limit(wait).wait()),
    ]
}

/// From leandromoreira/redlock-rb#108.
#[test(wire, multi_thread)]
async fn a_wait_without_time_for_an_answer_is_no_outage() {
    let bed = Bed::new(Layout::Redisson);
    let keeper = bed.behind_proxy().await;
    let slow = bed.proxy().on(Matcher::any()).delay_replies(Duration::from_millis(100));
    for (what, call) in calls(&keeper, Duration::from_millis(10)) {
        let ended = soon(what, call).await;
        assert!(matches!(ended, Err(Error::TimedOut { .. })), "{what}: {ended:?}");
    }
    slow.remove();
    bed.server().freeze();
    for (what, call) in calls(&keeper, Duration::from_millis(600)) {
        assert_unreachable(&soon(what, call).await.unwrap_err());
    }
    // Earlier calls have now seen a long silence, so even a short wait reports the outage.
    for (what, call) in calls(&keeper, Duration::from_millis(10)) {
        assert_unreachable(&soon(what, call).await.unwrap_err());
    }
    bed.server().thaw();
}

#[test(wire, multi_thread)]
async fn an_outage_is_reported_with_the_address_and_the_name() {
    let bed = Bed::new(Layout::Redisson);
    let (keeper, address) = (bed.behind_proxy().await, bed.proxy().address().to_string());
    bed.server().freeze();
    let (names, calls): (Vec<_>, Vec<_>) = calls(&keeper, Duration::from_millis(600)).into_iter().unzip();
    for (what, ended) in names.into_iter().zip(soon("the calls", join_all(calls)).await) {
        let message = ended.unwrap_err().to_string();
        assert!(message.contains(&address), "{what}: {message}");
        assert!(what != "mutex" || message.contains("\"a\""), "{message}");
    }
    let connecting = Keeper::connect(&format!("{}?connect-limit=100ms", bed.url())).await;
    let message = connecting.unwrap_err().to_string();
    assert!(message.contains(&address), "{message}");
}
