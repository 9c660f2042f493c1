//! Fencing tokens: where they come from, and that they never fall.

use super::*;
use crate::backend::recipes::store::token::MAX_NAMES_AHEAD;
use crate::engine::{Action, Cause, Operation};
use crate::error::{Effect, Refusal};

const END: u64 = 1 << 53;

async fn ttl(stage: &Stage, key: &str) -> i64 {
    stage.ask(&["PTTL", key]).await
}

fn is_exhausted(outcome: &Result<Acquired, StepError>) -> bool {
    matches!(
        outcome,
        Err(StepError {
            cause: Cause::Refused(Refusal::TokenExhausted, _),
            effect: Effect::None
        })
    )
}

#[test(wire)]
async fn the_same_owner_gets_the_same_tokens_and_never_a_shorter_ttl() {
    let stage = Stage::new().await;
    for layout in BOTH {
        let (target, owner) = (target(layout, &format!("{layout:?}")), owner());
        let ask = |lease, block| Acquire {
            lease,
            block,
            ..asking(&target, &owner)
        };
        let first = stage.granted(&ask(30_000, 7)).await;
        assert_eq!(first.1, 7);
        assert_eq!(stage.granted(&ask(1000, 3)).await, first);
        assert!(stage.busy(&target).await.unwrap() > 25_000);
        assert_eq!(stage.granted(&ask(60_000, 1)).await, first);
        assert!(stage.busy(&target).await.unwrap() > 55_000);
        assert!(layout != Layout::Plain || ttl(&stage, target.grant_key()).await > 55_000);
        assert_eq!(stage.inspect(&target).await.holders[0].holds, 1);
    }
}

#[test(wire)]
async fn tokens_follow_the_servers_time_and_rise_through_blocks() {
    let stage = Stage::new().await;
    let target = target(Layout::Redisson, "a");
    let time = || async {
        let (seconds, microseconds): (u64, u64) = stage.ask(&["TIME"]).await;
        seconds * 1_000_000 + microseconds
    };
    let before = time().await;
    let acquire = Acquire {
        block: 3_000_000,
        ..asking(&target, &owner())
    };
    let (first, block) = stage.granted(&acquire).await;
    assert!((before..=time().await).contains(&first), "{first}");
    stage.release(&target, &acquire.owner).await.unwrap();
    // The block reaches beyond the server's time, so the next block starts right after it.
    let (next, _) = stage.granted(&asking(&target, &owner())).await;
    assert_eq!(next, first + u64::from(block));
}

#[test(wire)]
async fn both_layouts_of_a_name_share_its_tokens() {
    let stage = Stage::new().await;
    let (hash, plain) = (target(Layout::Redisson, "a"), target(Layout::Plain, "a"));
    let acquire = Acquire {
        block: 5_000_000,
        ..asking(&hash, &owner())
    };
    let (first, _) = stage.granted(&acquire).await;
    stage.release(&hash, &acquire.owner).await.unwrap();
    assert_eq!(stage.granted(&asking(&plain, &owner())).await.0, first + 5_000_000);
}

#[test(wire)]
async fn a_lost_record_costs_a_retry_its_tokens_and_never_their_order() {
    let stage = Stage::new().await;
    let (target, owner) = (target(Layout::Plain, "a"), owner());
    let (first, _) = stage.granted(&asking(&target, &owner)).await;
    stage.ask::<u64>(&["DEL", target.grant_key()]).await;
    assert!(stage.granted(&asking(&target, &owner)).await.0 > first);
    assert!(stage.busy(&target).await.is_some(), "still held");
}

#[test(wire)]
async fn only_the_holder_writes_a_token_back() {
    let stage = Stage::new().await;
    for layout in BOTH {
        let (target, holder) = (target(layout, &format!("{layout:?}")), owner());
        let (first, _) = stage.granted(&asking(&target, &holder)).await;
        let raise = |by, lead| {
            let (token, granted_at) = (first + lead, first);
            stage.perform(Operation::new(&target, Action::RaiseToken { token, granted_at }, by))
        };
        let (other, lead) = (owner(), 90_000_000);
        assert_eq!(raise(&other, 2 * lead).await.unwrap_err().cause, Cause::NotHeld);
        raise(&holder, lead).await.unwrap();
        assert_eq!(stage.inspect(&target).await.token.unwrap().get(), first + lead);
        stage.release(&target, &holder).await.unwrap();
        assert_eq!(stage.granted(&asking(&target, &other)).await.0, first + lead + 1);
        let elsewhere = super::target(layout, &format!("other{layout:?}"));
        assert!(stage.granted(&asking(&elsewhere, &other)).await.0 < first + lead);
    }
}

/// The tokens come from a server whose high-water mark leads its clock, so each name would get an entry.
#[test(wire)]
async fn the_high_water_mark_follows_once_many_names_are_written_back_far_ahead() {
    let stage = Stage::new().await;
    let mut granted = Vec::new();
    for number in 0..=MAX_NAMES_AHEAD as u64 {
        let (target, holder) = (target(Layout::Plain, &number.to_string()), owner());
        granted.push(stage.granted(&asking(&target, &holder)).await.0);
        let (token, granted_at) = ((1 << 52) + number, 7);
        let raise = Operation::new(&target, Action::RaiseToken { token, granted_at }, &holder);
        stage.perform(raise).await.unwrap();
    }
    let ahead = granted.iter().position(|token| *token > 1 << 52);
    assert_eq!(ahead, Some(MAX_NAMES_AHEAD));
    let entries: usize = stage.ask(&["ZCARD", target(Layout::Plain, "a").clock_key()]).await;
    assert_eq!(entries, MAX_NAMES_AHEAD + 1);
}

#[test(wire)]
async fn a_late_release_leaves_the_next_holder_and_its_record_alone() {
    let stage = Stage::new().await;
    for layout in BOTH {
        let (target, former, holder) = (target(layout, &format!("{layout:?}")), owner(), owner());
        stage.granted(&asking(&target, &former)).await;
        assert_eq!(stage.force_release(&target).await, Ok(true));
        let tokens = stage.granted(&asking(&target, &holder)).await;
        assert_eq!(stage.release(&target, &former).await, Ok(Released::NotThere));
        assert_eq!(stage.granted(&asking(&target, &holder)).await, tokens);
    }
}

#[test(wire)]
async fn tokens_continue_rising_after_a_flush_and_a_forced_release() {
    let stage = Stage::new().await;
    for layout in BOTH {
        let target = target(layout, &format!("{layout:?}"));
        let (first, _) = stage.granted(&asking(&target, &owner())).await;
        assert_eq!(stage.force_release(&target).await, Ok(true));
        let (second, _) = stage.granted(&asking(&target, &owner())).await;
        stage.ask::<()>(&["FLUSHALL"]).await;
        let (third, _) = stage.granted(&asking(&target, &owner())).await;
        assert!(first < second && second < third);
    }
}

#[test(wire)]
async fn redissons_token_is_a_floor_raised_where_it_exists_and_never_made() {
    let stage = Stage::new().await;
    let (target, owner) = (target(Layout::Redisson, "a"), owner());
    let (first, _) = stage.granted(&asking(&target, &owner)).await;
    stage.release(&target, &owner).await.unwrap();
    assert!(!stage.ask::<bool>(&["EXISTS", "redisson_lock_token:{a}"]).await);

    let ahead = first + 1_000_000_000;
    stage
        .ask::<()>(&["SET", "redisson_lock_token:{a}", &ahead.to_string()])
        .await;
    let acquire = Acquire {
        block: 10,
        ..asking(&target, &owner)
    };
    assert_eq!(stage.granted(&acquire).await, (ahead + 1, 10));
    assert_eq!(stage.ask::<u64>(&["GET", "redisson_lock_token:{a}"]).await, ahead + 10);
    assert_eq!(ttl(&stage, "redisson_lock_token:{a}").await, -1);
    // Redisson's next fenced token is above ours.
    assert_eq!(stage.ask::<u64>(&["INCR", "redisson_lock_token:{a}"]).await, ahead + 11);

    stage.ask::<u64>(&["PEXPIRE", "redisson_lock_token:{a}", "50000"]).await;
    stage.release(&target, &owner).await.unwrap();
    assert_eq!(stage.granted(&asking(&target, &owner)).await.0, ahead + 12);
    let left = ttl(&stage, "redisson_lock_token:{a}").await;
    assert!((40_000..=50_000).contains(&left), "an existing TTL is kept: {left}");
}

#[test(wire)]
async fn tokens_end_below_two_to_the_53rd_with_nothing_changed() {
    let stage = Stage::new().await;
    for layout in BOTH {
        let (target, owner) = (target(layout, "a"), owner());
        stage.ask::<()>(&["FLUSHALL"]).await;
        let ask = |block| Acquire {
            block,
            ..asking(&target, &owner)
        };
        let peer = target.peer_token_key();
        stage.ask::<()>(&["SET", peer, &(END - 6).to_string()]).await;
        assert!(is_exhausted(&stage.acquire(&ask(6)).await));
        assert_eq!(stage.server.keys().await, [peer]);
        assert_eq!(stage.ask::<u64>(&["GET", peer]).await, END - 6);
        // Exact to the last one.
        assert_eq!(stage.granted(&ask(5)).await, (END - 5, 5));
        assert_eq!(stage.granted(&ask(1)).await, (END - 5, 5));
        assert_eq!(stage.ask::<u64>(&["GET", peer]).await, END - 1);
        stage.release(&target, &owner).await.unwrap();
        assert!(is_exhausted(&stage.acquire(&ask(1)).await));
    }
}

#[test(wire)]
async fn a_tokens_key_that_holds_no_token_is_reported_and_left_alone() {
    let stage = Stage::new().await;
    for layout in BOTH {
        let (target, owner) = (target(layout, "a"), owner());
        let (peer, clock) = (target.peer_token_key(), target.clock_key());
        for words in [
            ["SET", peer, "twelve"],
            ["SET", peer, "-1"],
            ["SET", peer, "1.5"],
            ["SET", peer, "18446744073709551616"],
            ["SET", peer, ""],
            ["RPUSH", peer, "1"],
            ["SET", clock, "12"],
            ["RPUSH", clock, "1"],
        ] {
            stage.ask::<()>(&["FLUSHALL"]).await;
            stage.ask::<redis::Value>(&words).await;
            let before: Vec<u8> = stage.ask(&["DUMP", words[1]]).await;
            assert!(
                is_exhausted(&stage.acquire(&asking(&target, &owner)).await),
                "{words:?}"
            );
            assert_eq!(stage.ask::<Vec<String>>(&["KEYS", "*"]).await, [words[1]]);
            assert_eq!(stage.ask::<Vec<u8>>(&["DUMP", words[1]]).await, before);
        }
    }
}
