//! A wait that is too short for a reply times out. It does not report an outage.

use std::time::Duration;

use lockkeeper::simulation::Matcher;
use lockkeeper::{Error, Keeper, Layout};

use super::{times_out_after, unreachable_after};
use crate::fixture::{Bed, ms};

const OBJECTS: [&str; 9] = [
    "mutex", "plain", "fair", "several", "reader", "writer", "permit", "leader", "latch",
];

/// Waits for an object that is free.
async fn wait_for(object: &str, keeper: &Keeper, wait: Duration) -> Result<(), Error> {
    match object {
        "mutex" => keeper.mutex("a").wait(wait).lock().await.map(drop),
        "plain" => (keeper.mutex("a").layout(Layout::Plain).wait(wait).lock().await).map(drop),
        "fair" => keeper.fair_mutex("a").wait(wait).lock().await.map(drop),
        "several" => keeper.multi_mutex(["a", "b"]).wait(wait).lock().await.map(drop),
        "reader" => keeper.rwlock("a").wait(wait).read().await.map(drop),
        "writer" => keeper.rwlock("a").wait(wait).write().await.map(drop),
        "permit" => keeper.semaphore("a").wait(wait).acquire().await.map(drop),
        "leader" => keeper.election("a").wait(wait).campaign().await.map(drop),
        _ => keeper.latch("a").limit(wait).wait().await.map(drop),
    }
}

/// From leandromoreira/redlock-rb#108.
#[test(paused, model = OBJECTS)]
async fn a_wait_without_time_for_an_answer_is_no_outage(object: &'static str) {
    let bed = Bed::new(Layout::Redisson);
    let client = bed.client();
    let slow = client.link.on(Matcher::any()).delay_replies(ms(100));
    assert_eq!(times_out_after(wait_for(object, &client, ms(10))).await, ms(10));
    slow.remove();
    bed.network.freeze(0);
    assert_eq!(unreachable_after(wait_for(object, &client, ms(600))).await, ms(600));
}
