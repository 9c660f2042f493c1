//! Fencing tokens that a quorum writes back, and tokens on a running clock. See also `backend/tests/steps/`.
//!
//! Tokens follow the server time in microseconds. A quorum chooses one token for a hold, and *writes it back* to each
//! node with `RaiseToken`, so that the node's later tokens are higher. `recipes/store/token.rs` has the rules.

use super::*;
use crate::backend::recipes::store::token::MAX_NAMES_AHEAD;
use crate::engine::{Action, Cause, Operation};

#[test(wire)]
async fn only_the_holder_writes_a_token_back() {
    let redis = EngineOnRedis::new().await;
    for layout in BOTH {
        let target = target(layout, &format!("{layout:?}"));
        let holder = owner();
        let (first, _) = redis.granted(&asking(&target, &holder)).await;
        let raise = |by, lead| {
            let token = first + lead;
            let granted_at_us = first;
            redis.perform(Operation::new(&target, Action::RaiseToken { token, granted_at_us }, by))
        };

        // A token that leads the clock by 90 s.
        let other = owner();
        let lead = 90_000_000;
        assert_eq!(raise(&other, 2 * lead).await.unwrap_err().cause, Cause::NotHeld);
        raise(&holder, lead).await.unwrap();
        assert_eq!(redis.inspect(&target).await.token.unwrap().get(), first + lead);

        redis.release(&target, &holder).await.unwrap();
        assert_eq!(redis.granted(&asking(&target, &other)).await.0, first + lead + 1);

        // A token that is so far ahead affects only its own name.
        let elsewhere = super::target(layout, &format!("other{layout:?}"));
        assert!(redis.granted(&asking(&elsewhere, &other)).await.0 < first + lead);
    }
}

/// Each token that is written back far ahead gets an entry for its name in the clock key. To bound that key, the
/// high-water mark, which all new tokens exceed, rises once there are `MAX_NAMES_AHEAD` such entries.
#[test(wire)]
async fn the_high_water_mark_follows_once_many_names_are_written_back_far_ahead() {
    let redis = EngineOnRedis::new().await;
    let mut granted = Vec::new();
    for number in 0..=MAX_NAMES_AHEAD as u64 {
        let target = target(Layout::Plain, &number.to_string());
        let holder = owner();
        granted.push(redis.granted(&asking(&target, &holder)).await.0);
        let token = (1 << 52) + number;
        let granted_at_us = 7;
        let raise = Operation::new(&target, Action::RaiseToken { token, granted_at_us }, &holder);
        redis.perform(raise).await.unwrap();
    }

    // Only the last grant came after that rise. The one further entry is the high-water mark itself.
    let ahead = granted.iter().position(|token| *token > 1 << 52);
    assert_eq!(ahead, Some(MAX_NAMES_AHEAD));
    let entries: usize = redis.ask(&["ZCARD", target(Layout::Plain, "a").clock_key()]).await;
    assert_eq!(entries, MAX_NAMES_AHEAD + 1);
}

#[test(wire)]
async fn a_late_release_leaves_the_next_holder_and_its_record_alone() {
    let redis = EngineOnRedis::new().await;
    for layout in BOTH {
        let target = target(layout, &format!("{layout:?}"));
        let former = owner();
        let holder = owner();
        redis.granted(&asking(&target, &former)).await;
        assert_eq!(redis.force_release(&target).await, Ok(true));
        let tokens = redis.granted(&asking(&target, &holder)).await;

        assert_eq!(redis.release(&target, &former).await, Ok(Released::NotThere));
        assert_eq!(redis.granted(&asking(&target, &holder)).await, tokens);
    }
}

#[test(wire)]
async fn tokens_continue_rising_after_a_flush_and_a_forced_release() {
    let redis = EngineOnRedis::new().await;
    for layout in BOTH {
        let target = target(layout, &format!("{layout:?}"));
        let (first, _) = redis.granted(&asking(&target, &owner())).await;
        assert_eq!(redis.force_release(&target).await, Ok(true));
        let (second, _) = redis.granted(&asking(&target, &owner())).await;
        redis.ask::<()>(&["FLUSHALL"]).await;
        let (third, _) = redis.granted(&asking(&target, &owner())).await;
        assert!(first < second && second < third);
    }
}
