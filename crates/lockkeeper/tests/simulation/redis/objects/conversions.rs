//! Upgrades and downgrades of a read-write lock that are lost, cancelled or overtaken.

use std::assert_matches;

use lockkeeper::simulation::{Matcher, ModelOptions};
use lockkeeper::{Error, HoldState, Keeper, Lease, LossReason, Scope, Unlocked};
use tokio::time::sleep;

use super::{assert_nothing_left_of, new_redis};
use crate::fixture::{ROUND_TRIP, acquires, ms, renewals, secs, soon, spawn};

#[derive(Clone, Copy, Debug)]
enum Conversion {
    Upgrade,
    Downgrade,
}

use Conversion::{Downgrade, Upgrade};

impl Conversion {
    fn requests(self) -> Matcher {
        acquires("a").containing(&format!("{self:?}").to_lowercase())
    }
}

/// A conversion gives the hold a new owner id. After a lost reply, the client keeps releasing the old id for one
/// response timeout. Converting back meanwhile must not reuse that id.
#[test(paused)]
async fn a_hold_that_is_converted_back_survives_the_revocation_of_its_predecessor() {
    let redis = new_redis();
    let client = redis.client();
    let other = redis.client().rwlock("a");
    let reader = client.rwlock("a").read().await.unwrap();

    let lost = client.link.on(Upgrade.requests()).swallow_reply_then_reset();
    let writer = reader.try_upgrade().await.unwrap();
    assert_eq!(lost.times_fired(), 1);

    let writer = writer.downgrade().await.unwrap().try_upgrade().await.unwrap();

    // The hold is watched for more than three seconds, which outlasts those releases.
    for _ in 0..300 {
        let second = other.try_write().await;
        assert_matches!(second, Err(Error::Busy { .. }), "{second:?} beside {writer:?}");
        sleep(ms(10)).await;
    }

    assert_eq!(writer.unlock().await.unwrap(), Unlocked::Freed);
    assert_nothing_left_of(&redis, "a").await;
}

#[test(paused, model = [Upgrade, Downgrade])]
async fn a_conversion_outlasts_an_outage_that_its_hold_survives(conversion: Conversion) {
    let redis = new_redis();
    let client = redis.client();
    let lock = client.rwlock("a").lease(Lease::renewed(secs(9)));
    let _lost = client.link.on(conversion.requests()).times(2).lose_replies();

    let state = match conversion {
        Upgrade => lock.read().await.unwrap().try_upgrade().await.unwrap().state(),
        Downgrade => lock.write().await.unwrap().downgrade().await.unwrap().state(),
    };

    assert_eq!(state, HoldState::Held);
}

/// Without a reply the client cannot know which hold it has. It relies on neither and releases both.
#[test(paused, model = [Upgrade, Downgrade])]
async fn an_unanswered_conversion_leaves_nothing(conversion: Conversion) {
    let redis = new_redis();
    let options = ModelOptions {
        response_timeout: ms(200),
        ..ModelOptions::default()
    };
    let client = redis.client_with(Keeper::builder().unreachable_after(ms(600)), options);
    let lock = client.rwlock("a");

    let unanswered = client.link.on(conversion.requests()).hold_replies();
    let error = match conversion {
        Upgrade => {
            let (reader, error) = lock.read().await.unwrap().try_upgrade().await.unwrap_err().into_parts();
            assert_eq!(reader.state(), HoldState::Lost(LossReason::GoneOnServer));
            error
        }
        Downgrade => lock.write().await.unwrap().downgrade().await.unwrap_err(),
    };

    assert_matches!(error, Error::Unreachable { .. });

    unanswered.release();
    assert_nothing_left_of(&redis, "a").await;
    let report = soon("all clean-up", client.close()).await;
    assert!(report.unconfirmed.is_empty(), "{report:?}");
    assert!(!report.timed_out, "{report:?}");
}

/// The first request may still arrive and end the read hold, so `Busy` would promise too much.
#[test(paused)]
async fn an_upgrade_that_is_busy_after_an_unanswered_request_reports_the_loss() {
    let redis = new_redis();
    let client = redis.client();
    let reader = client.rwlock("a").read().await.unwrap();
    let _other_reader = redis.client().rwlock("a").read().await.unwrap();
    client.link.on(Upgrade.requests()).times(1).cut_after_request();

    let failed = reader.try_upgrade().await.unwrap_err();

    assert_eq!(failed.guard.state(), HoldState::Lost(LossReason::GoneOnServer));
    assert!(failed.error.is_lost(), "{:?}", failed.error);
}

#[test(paused)]
async fn an_upgrade_that_is_refused_until_the_deadline_reports_the_loss() {
    let redis = new_redis();
    let client = redis.client();
    let lock = client.rwlock("a").lease(Lease::fixed(secs(3)));
    let reader = lock.read().await.unwrap();
    client.link.on(Upgrade.requests()).refuse_connections();

    let failed = reader.try_upgrade().await.unwrap_err();

    assert_eq!(failed.guard.state(), HoldState::Lost(LossReason::DeadlinePassed));
    assert!(failed.error.is_lost(), "{:?}", failed.error);
}

/// The caller is cancelled while the request or its reply is in flight.
#[test(paused, model = [Upgrade, Downgrade])]
async fn a_cancelled_conversion_leaves_nothing(conversion: Conversion) {
    let redis = new_redis();
    let lock = redis.client().rwlock("a");
    for has_run in [true, false] {
        let faults = redis.network.on(conversion.requests());
        let held_back = if has_run {
            faults.hold_replies()
        } else {
            faults.hold_requests()
        };

        let converted = lock.clone();
        let call = spawn(async move {
            match conversion {
                Upgrade => drop(converted.read().await.unwrap().try_upgrade().await),
                Downgrade => drop(converted.write().await.unwrap().downgrade().await),
            }
        });

        held_back.fired().await;
        call.abort();
        assert!(call.await.unwrap_err().is_cancelled());

        // The release does not wait for the delayed traffic. A late request finds nothing to convert.
        assert_nothing_left_of(&redis, "a").await;
        held_back.release();
        assert_nothing_left_of(&redis, "a").await;
    }

    assert_eq!(lock.try_write().await.unwrap().unlock().await.unwrap(), Unlocked::Freed);
}

/// A read renewal that fails because the hold was just upgraded is not a loss.
#[test(paused)]
async fn a_renewal_on_its_way_does_not_spoil_an_upgrade() {
    let redis = new_redis();
    let lock = redis.client().rwlock("a").lease(Lease::renewed(secs(3)));
    let reader = lock.read().await.unwrap();
    let stale = reader.view();

    let crossing = redis.network.on(renewals("a")).nth(1).hold_requests();
    crossing.fired().await;

    let answers = redis.network.on(Upgrade.requests()).hold_replies();
    let upgrading = spawn(reader.try_upgrade());
    answers.fired().await;

    // Now the renewal finds no reader, while the upgrade is not answered yet.
    crossing.release();
    sleep(ROUND_TRIP * 2).await;
    assert_eq!(stale.state(), HoldState::Held);

    answers.release();
    let writer = upgrading.await.unwrap().unwrap();
    assert_eq!(writer.state(), HoldState::Held);
    assert_eq!(writer.unlock().await.unwrap(), Unlocked::Freed);
    assert_nothing_left_of(&redis, "a").await;
}

/// The upgrade ends the read hold, so no other guard may join that hold meanwhile.
#[test(paused)]
async fn a_scope_does_not_re_enter_a_hold_during_its_upgrade() {
    let redis = new_redis();
    let lock = redis.client().rwlock("a");
    let scope = Scope::new();
    let reader = scope.read(&lock).await.unwrap();

    let answers = redis.network.on(Upgrade.requests()).hold_replies();
    let upgrading = spawn(reader.try_upgrade());
    answers.fired().await;

    let rejected = scope.read(&lock).await.unwrap_err();
    assert!(rejected.to_string().contains("during its upgrade"), "{rejected}");

    answers.release();
    let writer = upgrading.await.unwrap().unwrap();
    assert_eq!(writer.unlock().await.unwrap(), Unlocked::Freed);
}

/// Once `close_within` has timed out, nothing looks for further holds to end.
#[test(paused)]
async fn an_upgrade_that_outlasts_close_is_lost_and_keeps_its_lock() {
    let redis = new_redis();
    let client = redis.client();
    let other = redis.client().rwlock("a");
    let reader = client.rwlock("a").margin(secs(3)).read().await.unwrap();

    let (writer, report) = tokio::join!(biased; reader.try_upgrade(), client.close_within(ms(0)));
    let writer = writer.unwrap();
    assert!(report.timed_out);
    assert_eq!(writer.state(), HoldState::Lost(LossReason::KeeperClosed));

    sleep(secs(10)).await;
    assert!(other.try_write().await.unwrap_err().is_busy());
    drop(writer);
    sleep(ms(200)).await;
    drop(other.try_write().await.unwrap());
}
