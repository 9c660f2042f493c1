//! The embedded steps of the multi mutex: all or none, also with busy and lost members.

use std::sync::Arc;

use super::Foreign;
use super::steps::{Stage, renewal};
use crate::base::kind::ObjectKind;
use crate::base::lease::whole_milliseconds;
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::base::token::Token;
use crate::engine::{Acquired, Busy, Cause, MULTI_MUTEX, MUTEX, Released, Renewed, StepError, Target};
use crate::error::Refusal;

fn several(names: &[&str]) -> Arc<Target> {
    let names: Vec<Name> = names.iter().map(|name| Name::new(name).unwrap()).collect();
    Arc::new(Target::of_members(&MULTI_MUTEX, Name::joined(&names), names))
}

fn one(name: &str) -> Arc<Target> {
    Arc::new(Target::new(&MUTEX, Name::new(name).unwrap()))
}

impl Stage {
    fn tokens(&self, target: &Arc<Target>, owner: &Owner) -> Box<[u64]> {
        match self.acquire(target, owner, 1000, 1).unwrap() {
            Acquired::GrantedAll { tokens } => tokens,
            other => panic!("{other:?}"),
        }
    }

    fn holders(&self, name: &str) -> Vec<String> {
        let found = self.inspect(&one(name));
        found.holders.into_iter().map(|holder| holder.owner).collect()
    }
}

#[test]
fn all_are_taken_each_as_a_mutex_with_a_token_of_its_own() {
    let stage = Stage::new();
    stage.acquire(&one("b"), &stage.owner(), 1, 4000).unwrap();
    stage.pass(1);
    let (both, owner) = (several(&["a", "b"]), stage.owner());
    let tokens = stage.tokens(&both, &owner);
    assert!(tokens[1] > tokens[0], "b has given out more of them: {tokens:?}");
    for (name, token) in ["a", "b"].into_iter().zip(&tokens) {
        assert_eq!(stage.holders(name), [owner.as_str()]);
        assert_eq!(stage.inspect(&one(name)).token.map(Token::get), Some(*token));
    }
    assert_eq!(
        stage.tokens(&both, &owner),
        tokens,
        "the same owner gets the same answer"
    );
}

#[test]
fn one_that_is_busy_keeps_all_free_and_is_named() {
    let stage = Stage::new();
    for (busy, index) in [("a", 0), ("b", 1), ("c", 2)] {
        let other = stage.owner();
        stage.acquire(&one(busy), &other, 500, 1).unwrap();
        let refused = stage.acquire(&several(&["a", "b", "c"]), &stage.owner(), 1000, 1);
        assert_eq!(
            refused,
            Ok(Acquired::Busy(Busy {
                member: index,
                ..Busy::until(Some(500))
            }))
        );
        for name in ["a", "b", "c"] {
            assert_eq!(stage.holders(name).is_empty(), name != busy);
        }
        stage.release(&one(busy), &other).unwrap();
    }
}

#[test]
fn a_refused_caller_releases_its_members_and_wakes_their_waiters() {
    let stage = Stage::new();
    let (both, owner) = (several(&["a", "b"]), stage.owner());
    stage.tokens(&both, &owner);
    stage.release(&one("b"), &owner).unwrap();
    let other = stage.owner();
    stage.acquire(&one("b"), &other, 1000, 1).unwrap();
    let heard = stage.engine.listen(one("a").channel());
    let before = heard.channel().count();
    assert!(matches!(
        stage.acquire(&both, &owner, 1000, 1),
        Ok(Acquired::Busy(Busy { member: 1, .. }))
    ));
    assert_eq!(heard.channel().count(), before + 1);
    assert!(stage.holders("a").is_empty());
    assert_eq!(stage.holders("b"), [other.as_str()]);
}

#[test]
fn a_retry_acquires_a_lost_member_with_a_new_token() {
    let stage = Stage::new();
    let (both, owner) = (several(&["a", "b"]), stage.owner());
    let first = stage.tokens(&both, &owner);
    stage.release(&one("b"), &owner).unwrap();
    let again = stage.tokens(&both, &owner);
    assert_eq!(again[0], first[0]);
    assert!(again[1] > first[1]);
}

#[test]
fn a_retry_never_shortens_a_ttl() {
    let stage = Stage::new();
    let (both, owner) = (several(&["a", "b"]), stage.owner());
    stage.acquire(&both, &owner, 5000, 1).unwrap();
    stage.tokens(&both, &owner);
    for name in ["a", "b"] {
        assert_eq!(
            stage.inspect(&one(name)).holders[0].time_left.map(whole_milliseconds),
            Some(5000)
        );
    }
}

#[test]
fn another_kind_or_a_used_up_token_changes_nothing() {
    let stage = Stage::new();
    let (all, owner) = (several(&["a", "b", "c"]), stage.owner());
    stage.engine.put_foreign("b", Foreign::List, None);
    let other = stage.owner();
    stage.acquire(&one("a"), &other, 1000, 1).unwrap();
    let wrong = StepError::none(Cause::WrongMember(1, ObjectKind::Other("list")));
    assert_eq!(
        stage.acquire(&all, &owner, 1000, 1),
        Err(wrong),
        "though the first is busy"
    );
    stage.engine.remove_key("b");
    stage.release(&one("a"), &other).unwrap();

    let end = ((1_u64 << 53) - 1).to_string();
    let floor = one("c").peer_token_key().to_owned();
    stage.engine.put_foreign(&floor, Foreign::Text(end), None);
    let refused = stage.acquire(&all, &owner, 1000, 1).unwrap_err();
    assert!(matches!(refused.cause, Cause::Refused(Refusal::TokenExhausted, _)));
    for name in ["a", "b", "c"] {
        assert!(stage.holders(name).is_empty());
    }
    assert_eq!(
        stage.inspect(&one("b")).token.map(Token::get),
        None,
        "no token was used"
    );
}

#[test]
fn all_are_renewed_and_one_that_is_gone_is_the_loss_of_all() {
    let stage = Stage::new();
    let (both, owner) = (several(&["a", "b"]), stage.owner());
    stage.tokens(&both, &owner);
    let renew = || stage.renew(vec![renewal(&both, &owner, 3000, 3000)]);
    assert_eq!(renew(), [Renewed::Held]);
    assert_eq!(
        stage.inspect(&one("b")).holders[0].time_left.map(whole_milliseconds),
        Some(3000)
    );
    stage.release(&one("a"), &owner).unwrap();
    assert_eq!(renew(), [Renewed::Gone]);
}

#[test]
fn a_release_frees_the_remaining_members_and_reports_the_loss() {
    let stage = Stage::new();
    let (all, owner) = (several(&["a", "b", "c"]), stage.owner());
    stage.tokens(&all, &owner);
    assert_eq!(stage.release(&all, &owner), Ok(Released::Freed { receivers: 0 }));

    stage.tokens(&all, &owner);
    stage.release(&one("a"), &owner).unwrap();
    let other = stage.owner();
    stage.acquire(&one("a"), &other, 1000, 1).unwrap();
    let heard = ["b", "c"].map(|name| stage.engine.listen(one(name).channel()));
    let before = heard.each_ref().map(|one| one.channel().count());
    assert_eq!(stage.release(&all, &owner), Ok(Released::NotThere));
    assert_eq!(
        heard.each_ref().map(|one| one.channel().count()),
        before.map(|count| count + 1)
    );
    assert_eq!(
        stage.holders("a"),
        [other.as_str()],
        "the first is somebody else's by now"
    );
    assert!(stage.holders("b").is_empty() && stage.holders("c").is_empty());
}

#[test]
fn sets_are_told_apart_whatever_their_names_hold() {
    let joined = |names: &[&str]| several(names).name.as_str().to_owned();
    assert_eq!(joined(&["a", "b"]), "a, b");
    let all = [
        joined(&["a", "b"]),
        joined(&["a, b"]),
        joined(&["a\\", "b"]),
        joined(&["a\\, b"]),
        joined(&["a", " b"]),
    ];
    let different: std::collections::BTreeSet<_> = all.iter().collect();
    assert_eq!(different.len(), all.len(), "{all:?}");
}
