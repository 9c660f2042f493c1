//! Fencing tokens on Redis. This is the Rust model, and `script/grant.lua` does the same in the scripts.
//!
//! Each grant of a lock must have a higher token than all earlier grants of that name. A counter for each name would
//! have to stay forever, and would restart after a data loss. So tokens follow the server time in microseconds instead.
//! A grant can reserve a *block* of consecutive tokens, which its process uses for local hand-offs.
//!
//! The time alone is not enough, for two reasons. A clock can step back. And a block reaches into the future: 1,000
//! tokens reserved at the time T are still ahead of the clock at T + 500. So the server remembers which tokens are
//! used, in a *clock key* that many names share. That key is a sorted set which never expires, and has two kinds of
//! members:
//!
//! - The empty string. Its score is the *high-water mark* (`mark` in `grant.lua`). Every grant raises it to the server
//!   time, and at least by one. No new token is below it, so tokens still rise after the clock has stepped back. If the
//!   key is lost, the server time alone keeps them rising.
//! - A lock's name, while its last token is above the high-water mark, as after a block. The score is that token, and
//!   the name's next block starts above it. Once the high-water mark has passed the score, the member is not needed,
//!   and a later grant removes it.
//!
//! Names have scores of their own because the high-water mark affects all names. If each block raised it to the block's
//! last token, a few contended names would drive the tokens of all names ahead of the clock.
//!
//! Two more things can raise a name's tokens:
//!
//! - *Redisson's token* is the counter that Redisson's fenced lock keeps for a name. New tokens must exceed it. If that
//!   puts them above the high-water mark, only the name's own score rises.
//! - On a quorum, each node proposes a token. The client chooses one, and *writes it back* to the nodes. That can also
//!   move the high-water mark, as [`raise`] explains.

use super::{Store, Value, signed};
use crate::backend::recipes::stored::{GrantRecord, NUMBER_LIMIT, TOKENS_EXHAUSTED, grant_field, parse_token};
use crate::base::owner::Owner;
use crate::engine::{Acquire, Acquired, FENCED_MUTEX, StepError, Target};
use crate::error::Refusal;

/// The member of the clock key whose score is the high-water mark. No name is empty.
pub(crate) const HIGH_WATER_MARK_MEMBER: &str = "";

/// The smallest size to which a block is reduced.
///
/// A name that reserved blocks faster than the clock advances would get ever further ahead. So a block is reduced by
/// its *lead*, which is how far its first token is above the high-water mark. For example, with a lead of 300, a
/// request for 1,000 tokens gets 700.
///
/// The clock advances by one token each microsecond, and a grant takes more than 16 microseconds. So the clock catches
/// up with a name whose blocks have this minimum size.
pub(crate) const MIN_BLOCK: u32 = 16;

/// The maximum number of names below the high-water mark that one grant removes from the clock key.
pub(crate) const MAX_PRUNED_BLOCKS: usize = 128;

/// How far ahead a token that a quorum writes back may be, in microseconds, and still raise the high-water mark. See
/// [`raise`].
///
/// The distance is measured from this node's high-water mark or from the time of the node that granted the token,
/// whichever is later.
pub(crate) const MAX_HIGH_WATER_MARK_STEP: u64 = 1_000_000;

/// A bound on the names that stay above the high-water mark when a quorum writes back a token. See [`raise`].
pub(crate) const MAX_NAMES_AHEAD: usize = 128;

/// Consecutive tokens that no hold has taken yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FreeBlock {
    pub(crate) first: u64,
    pub(crate) size: u32,
    /// The value to which the high-water mark rises when the block is taken.
    high_water_mark: u64,
}

/// Grants a block of tokens for an acquire, and returns the grant record.
///
/// If the grant record has a key of its own, this function stores it. Otherwise the caller must write it into the
/// lock's hash.
pub(crate) fn grant(store: &mut Store<'_>, step: &Acquire) -> Result<GrantRecord, StepError> {
    let target = &*step.target;
    let block = next_block(store, target, step.block)?;
    let grant_record = take_block(store, target, block);

    if let Some(key) = target.grant_key_if_used() {
        store.put_text(key, &grant_record.to_string(), step.lease_ms);
    } else if target.spec == &FENCED_MUTEX {
        // This mutex shares its tokens with Redisson's fenced lock, so it creates the key of Redisson's token.
        store.put(
            target.peer_token_key(),
            Value::Text(grant_record.last().to_string()),
            None,
        );
    }
    Ok(grant_record)
}

/// Answers a retry by the current holder, which gets the block in its grant record again.
///
/// If the grant record was lost, the holder gets a new block. The new block counts as used, but no grant record is
/// written for it.
pub(crate) fn grant_again(store: &mut Store<'_>, step: &Acquire) -> Result<GrantRecord, StepError> {
    let target = &*step.target;
    let grant_record = if let Some(known) = known_grant(store, target, &step.owner) {
        known
    } else {
        let block = next_block(store, target, step.block)?;
        take_block(store, target, block)
    };
    extend_grant_record(store, target, step.lease_ms);
    Ok(grant_record)
}

/// Finds the next block of up to `size` tokens, without writing anything.
///
/// The block is above all earlier tokens of the name, and above Redisson's token.
pub(crate) fn next_block(store: &mut Store<'_>, target: &Target, size: u32) -> Result<FreeBlock, StepError> {
    let now = store.now.server_time;
    let high_water_mark = token_after(store, target, HIGH_WATER_MARK_MEMBER)?.max(now);
    let own = token_after(store, target, target.key())?;
    let first = high_water_mark
        .max(own)
        .max(peer_token(store, target)?.map_or(0, |peer| peer + 1));

    // The block shrinks by its lead, but keeps `MIN_BLOCK` tokens, or all if fewer were requested.
    let lead = u32::try_from(first - high_water_mark).unwrap_or(u32::MAX);
    let size = size.saturating_sub(lead).max(size.clamp(1, MIN_BLOCK));
    if first + u64::from(size) > NUMBER_LIMIT {
        return Err(exhausted());
    }

    Ok(FreeBlock {
        first,
        size,
        high_water_mark,
    })
}

/// Stores in the clock key that a block is used, so that all later tokens of its name are higher. Redisson's token is
/// raised if it exists.
pub(crate) fn take_block(store: &mut Store<'_>, target: &Target, block: FreeBlock) -> GrantRecord {
    let clock = target.clock_key();
    let high_water_mark = signed(block.high_water_mark);
    let grant_record = GrantRecord {
        first: block.first,
        size: block.size,
        since: store.now.server_time,
    };

    store.add_score(clock, HIGH_WATER_MARK_MEMBER.to_owned(), high_water_mark, i64::max);
    if grant_record.last() > block.high_water_mark {
        store.add_score(clock, target.key().to_owned(), signed(grant_record.last()), i64::max);
        prune_clock(store, clock);
    }

    if let Some(token) = store.text(target.peer_token_key()) {
        *token = grant_record.last().to_string();
    }
    grant_record
}

/// Removes the names from the clock key whose last token is below the high-water mark.
fn prune_clock(store: &mut Store<'_>, clock: &str) {
    let Some(high_water_mark) = store.score(clock, HIGH_WATER_MARK_MEMBER) else {
        return;
    };

    let entries = store.sorted(clock).take(MAX_PRUNED_BLOCKS);
    let passed = entries.take_while(|(score, _)| *score < high_water_mark);
    for name in passed.map(|(_, name)| name.to_owned()).collect::<Vec<_>>() {
        store.remove_score(clock, &name);
    }
}

/// The grant record of `owner`, which must be the holder.
pub(crate) fn known_grant(store: &mut Store<'_>, target: &Target, owner: &Owner) -> Option<GrantRecord> {
    GrantRecord::parse(grant_record_text(store, target, owner)?)
}

fn grant_record_text<'a>(store: &'a mut Store<'_>, target: &Target, owner: &Owner) -> Option<&'a mut String> {
    match target.grant_key_if_used() {
        Some(key) => store.text(key),
        None => store.hash(target.key())?.get_mut(&grant_field(owner.as_str())),
    }
}

/// Raises the TTL of a grant record that has a key of its own.
pub(crate) fn extend_grant_record(store: &mut Store<'_>, target: &Target, ttl: u64) {
    if let Some(key) = target.grant_key_if_used() {
        store.extend(key, ttl);
    }
}

/// Removes the grant record of a hold that ends.
pub(crate) fn remove_grant_record(store: &mut Store<'_>, target: &Target, owner: &str) {
    match target.grant_key_if_used() {
        Some(key) => store.remove(key),
        None => _ = store.remove_field(target.key(), &grant_field(owner)),
    }
}

/// Adopts the token that a quorum has chosen for the hold of `owner`, so that this node's later tokens are higher.
///
/// `owner` must hold the lock on this node. `granted_at` is the time of the node that granted the token.
///
/// There are two cases:
///
/// - Usually the token is at most `MAX_HIGH_WATER_MARK_STEP` ahead of this node's high-water mark or of `granted_at`.
///   It then raises the high-water mark. If it was stored under its name instead, a node with a slow clock would
///   collect a member for every name.
/// - A token that is further ahead is stored under its name, so that it does not affect the other names.
///
/// The second case applies to every name if another node's high-water mark is far ahead of that node's clock. The clock
/// key would then grow by one member for each name. To prevent that, this node's high-water mark rises just enough that
/// fewer than [`MAX_NAMES_AHEAD`] names stay above it.
pub(crate) fn raise(
    store: &mut Store<'_>,
    target: &Target,
    owner: &Owner,
    token: u64,
    granted_at: u64,
) -> Result<(), StepError> {
    let clock = target.clock_key();
    let high_water_mark = token_after(store, target, HIGH_WATER_MARK_MEMBER)?.max(store.now.server_time);
    if token <= high_water_mark.max(granted_at) + MAX_HIGH_WATER_MARK_STEP {
        store.add_score(clock, HIGH_WATER_MARK_MEMBER.to_owned(), signed(token), i64::max);
    } else {
        store.add_score(clock, target.key().to_owned(), signed(token), i64::max);
        let crowded = store.sorted(clock).nth_back(MAX_NAMES_AHEAD - 1);
        if let Some((score, _)) = crowded {
            store.add_score(clock, HIGH_WATER_MARK_MEMBER.to_owned(), score, i64::max);
        }
        prune_clock(store, clock);
    }

    // The grant record gets the chosen token too, so that a retry of the acquire finds it.
    if let Some(text) = grant_record_text(store, target, owner)
        && let Some(GrantRecord { first, since, .. }) = GrantRecord::parse(text)
        && first < token
    {
        let raised = GrantRecord {
            first: token,
            size: 1,
            since,
        };
        *text = raised.to_string();
    }
    Ok(())
}

/// The first token above the score of a member of the clock key.
fn token_after(store: &mut Store<'_>, target: &Target, member: &str) -> Result<u64, StepError> {
    match store.get(target.clock_key()).map(|entry| &entry.value) {
        None => Ok(0),
        Some(Value::Scores(scores)) => Ok(scores.score(member).map_or(0, |score| score.max(0).unsigned_abs() + 1)),
        Some(_) => Err(exhausted()),
    }
}

/// The token in Redisson's key, if that exists.
fn peer_token(store: &mut Store<'_>, target: &Target) -> Result<Option<u64>, StepError> {
    match store.get(target.peer_token_key()).map(|entry| &entry.value) {
        None => Ok(None),
        Some(Value::Text(text)) => parse_token(text).map(Some).ok_or_else(exhausted),
        Some(_) => Err(exhausted()),
    }
}

/// The error for a token that would reach 2^53, above which Lua's numbers are not exact.
///
/// It is also the error if the clock key or Redisson's token key holds unrelated data.
fn exhausted() -> StepError {
    StepError::refused(Refusal::TokenExhausted, TOKENS_EXHAUSTED.to_owned())
}

impl From<GrantRecord> for Acquired {
    fn from(grant_record: GrantRecord) -> Self {
        Self::granted(grant_record.first, grant_record.size)
    }
}
