//! Fencing tokens: where they come from, and that they never fall.

use crate::backend::embedded::tests::Foreign;
use crate::backend::tests::stage::{EPOCH, LAYOUTS, Side, Stage, renewal, target};
use crate::base::token::Token;
use crate::engine::{Cause, Layout, Released, StepError};
use crate::error::{Effect, Refusal};

fn is_exhausted(error: &StepError) -> bool {
    error.effect == Effect::None && matches!(error.cause, Cause::Refused(Refusal::TokenExhausted, _))
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn the_same_owner_gets_the_same_tokens_and_never_a_shorter_ttl(side: Side) {
    for layout in LAYOUTS {
        let stage = Stage::on(side);
        let target = target(layout, "a");
        let owner = stage.owner();
        let first = stage.granted(&target, &owner, 1000, 7);
        assert_eq!(first.1, 7);

        stage.pass(100);
        assert_eq!(stage.granted(&target, &owner, 500, 3), first);
        assert_eq!(stage.busy(&target), Some(900));

        assert_eq!(stage.granted(&target, &owner, 2000, 1), first);
        assert_eq!(stage.busy(&target), Some(2000));
        assert_eq!(stage.inspect(&target).holders[0].holds, 1, "our holds are counted once");
    }
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn tokens_follow_the_time_and_rise_through_blocks(side: Side) {
    let stage = Stage::on(side);
    let target = target(Layout::Redisson, "a");
    let (first, second) = (stage.owner(), stage.owner());

    stage.pass(5);
    assert_eq!(stage.granted(&target, &first, 1000, 100), (EPOCH + 5000, 100));
    stage.release(&target, &first).unwrap();

    // No time has passed, so the token follows the whole block.
    assert_eq!(stage.granted(&target, &second, 1000, 1), (EPOCH + 5100, 1));
    stage.release(&target, &second).unwrap();

    stage.pass(1000);
    assert_eq!(stage.granted(&target, &first, 1000, 1), (EPOCH + 1_005_000, 1));
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_block_ends_with_its_hold(side: Side) {
    let stage = Stage::on(side);
    let target = target(Layout::Plain, "a");
    let owner = stage.owner();
    let (first, _) = stage.granted(&target, &owner, 1000, 10);
    stage.release(&target, &owner).unwrap();
    assert_eq!(stage.granted(&target, &owner, 1000, 10).0, first + 10);
    stage.pass(1000);
    let again = stage.granted(&target, &owner, 1000, 10).0;
    assert_eq!(again, EPOCH + 1_000_000, "after an expiry too");
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn both_layouts_of_a_name_share_its_tokens(side: Side) {
    let stage = Stage::on(side);
    let (hash, plain) = (target(Layout::Redisson, "a"), target(Layout::Plain, "a"));
    let owner = stage.owner();
    let (first, _) = stage.granted(&hash, &owner, 1000, 50);
    stage.release(&hash, &owner).unwrap();
    assert_eq!(stage.granted(&plain, &owner, 1000, 1).0, first + 50);
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_grant_record_lasts_as_long_as_its_hold(side: Side) {
    let stage = Stage::on(side);
    let target = target(Layout::Plain, "a");
    let owner = stage.owner();
    stage.granted(&target, &owner, 5000, 1);
    let life = |stage: &Stage| stage.ttls()[target.grant_key()];
    assert_eq!(life(&stage), Some(5_000));

    stage.pass(1000);
    stage.renew(vec![renewal(&target, &owner, 5000, 5000)]);
    assert_eq!(life(&stage), Some(5_000));

    stage.granted(&target, &owner, 7000, 1);
    assert_eq!(life(&stage), Some(7_000), "a repeat extends it too");

    stage.release(&target, &owner).unwrap();
    assert!(stage.ttls().keys().eq([target.clock_key()]));
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_lost_record_costs_a_retry_its_tokens_and_never_their_order(side: Side) {
    let stage = Stage::on(side);
    let target = target(Layout::Plain, "a");
    let owner = stage.owner();
    let (first, _) = stage.granted(&target, &owner, 5000, 1);
    stage.remove_key(target.grant_key());
    let (again, _) = stage.granted(&target, &owner, 5000, 1);
    assert_eq!(stage.busy(&target), Some(5000), "still held");
    stage.release(&target, &owner).unwrap();
    assert!(first < again && again < stage.granted(&target, &stage.owner(), 5000, 1).0);
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn redissons_token_is_a_floor_raised_where_it_exists_and_never_made(side: Side) {
    let stage = Stage::on(side);
    let target = target(Layout::Redisson, "a");
    let owner = stage.owner();
    stage.granted(&target, &owner, 1000, 1);
    assert_eq!(target.peer_token_key(), "redisson_lock_token:{a}");
    assert_eq!(stage.text(target.peer_token_key()), None);
    stage.release(&target, &owner).unwrap();
    assert!(!stage.ttls().contains_key(target.peer_token_key()));

    let ahead = EPOCH + 1_000_000_000;
    stage.put_foreign(target.peer_token_key(), Foreign::Text(ahead.to_string()), None);
    assert_eq!(stage.granted(&target, &owner, 1000, 10), (ahead + 1, 10));
    let raised = (ahead + 10).to_string();
    assert_eq!(stage.text(target.peer_token_key()), Some(raised));
    assert_eq!(stage.ttls()[target.peer_token_key()], None);

    // Redisson takes the next token, and the key gets a TTL.
    let next = Foreign::Text((ahead + 11).to_string());
    stage.put_foreign(target.peer_token_key(), next, Some(50_000));
    stage.release(&target, &owner).unwrap();
    assert_eq!(stage.granted(&target, &owner, 1000, 1).0, ahead + 12);
    assert_eq!(stage.ttls()[target.peer_token_key()], Some(50_000));
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_forced_release_frees_anybody_and_tokens_go_on_rising(side: Side) {
    for layout in LAYOUTS {
        let stage = Stage::on(side);
        let target = target(layout, "a");
        let owner = stage.owner();
        let (first, _) = stage.granted(&target, &owner, 1000, 20);
        assert_eq!(stage.force_release(&target), Ok(true));
        assert_eq!(stage.release(&target, &owner), Ok(Released::NotThere));
        assert_eq!(stage.granted(&target, &stage.owner(), 1000, 1).0, first + 20);
    }
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn inspection_reports_the_higher_of_both_tokens(side: Side) {
    let stage = Stage::on(side);
    let target = target(Layout::Redisson, "a");
    let owner = stage.owner();
    let put = |text: &str| {
        stage.put_foreign(target.peer_token_key(), Foreign::Text(text.to_owned()), None);
    };

    put("7");
    assert_eq!(stage.inspect(&target).token.map(Token::get), Some(7));

    let (first, _) = stage.granted(&target, &owner, 1000, 1);
    put("7");
    assert_eq!(stage.inspect(&target).token.map(Token::get), Some(first));

    put("twelve");
    assert_eq!(stage.inspect(&target).token.map(Token::get), Some(first));
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn tokens_end_below_two_to_the_53rd_with_nothing_changed(side: Side) {
    for layout in LAYOUTS {
        let stage = Stage::on(side);
        let target = target(layout, "a");
        let owner = stage.owner();
        let peer = target.peer_token_key();
        let last = (1_u64 << 53) - 1;
        stage.put_foreign(peer, Foreign::Text((last - 5).to_string()), None);

        let before = stage.dump();
        assert!(is_exhausted(&stage.acquire(&target, &owner, 1000, 6).unwrap_err()));
        assert_eq!(stage.dump(), before);

        assert_eq!(stage.granted(&target, &owner, 1000, 5), (last - 4, 5));
        assert_eq!(stage.granted(&target, &owner, 1000, 1), (last - 4, 5));
        assert_eq!(stage.text(peer), Some(last.to_string()));

        stage.release(&target, &owner).unwrap();
        assert!(is_exhausted(&stage.acquire(&target, &owner, 1000, 1).unwrap_err()));
    }
}

#[test(model = [Side::Embedded], wire = [Side::Redis])]
fn a_tokens_key_that_holds_no_token_is_reported_and_left_alone(side: Side) {
    let stage = Stage::on(side);
    for layout in LAYOUTS {
        let target = target(layout, "a");
        let owner = stage.owner();
        let (peer, clock) = (target.peer_token_key(), target.clock_key());

        let texts = [
            "twelve",
            "+5",
            "-1",
            "-5",
            "1.5",
            "18446744073709551615",
            "18446744073709551616",
            "",
        ];
        let mut cases = vec![
            (peer, Foreign::List),
            (clock, Foreign::text("12")),
            (clock, Foreign::List),
        ];
        cases.extend(texts.map(|text| (peer, Foreign::text(text))));

        for (key, value) in cases {
            stage.remove_all_keys();
            stage.put_foreign(key, value, None);
            let before = stage.dump();

            let error = stage.acquire(&target, &owner, 1000, 1).unwrap_err();
            assert!(is_exhausted(&error), "{before:?}");
            assert_eq!(stage.dump(), before);
        }
    }
}
