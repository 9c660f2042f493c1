//! Fencing tokens: they rise in the order of grants, follow the server's time, and come in blocks for local hand-over.

use std::time::Duration;

use super::Store;
use super::keyspace::Value;
use crate::base::owner::Owner;
use crate::engine::layout::NUMBER_LIMIT;
use crate::engine::{Cause, Outcome, StepError, Target};
use crate::error::Refusal;

/// How much longer than the lease a record lives, in milliseconds. Longer than any clock of a server steps back.
const RECORD_OUTLIVES_LEASE: u64 = 10 * 60 * 1000;

/// Our own record of a name's tokens: the last one, and the block that the present owner was given.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct TokenRecord {
    last: u64,
    owner: Owner,
    block: Block,
}

/// Tokens set aside for one hold: the first, and how many.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Block {
    pub(crate) first: u64,
    pub(crate) size: u32,
}

/// A new block for a new hold: above every token on record and not below the server's time.
pub(crate) fn new_block(
    store: &mut Store<'_>,
    target: &Target,
    owner: &Owner,
    lease: u64,
    size: u32,
) -> Result<Block, StepError> {
    let block = next_block(store, target, size)?;
    record_block(store, target, owner, lease, block);
    Ok(block)
}

/// Puts a block on record that was found to be the next.
pub(crate) fn record_block(store: &mut Store<'_>, target: &Target, owner: &Owner, lease: u64, block: Block) {
    let last = block.first + u64::from(block.size) - 1;
    let record = TokenRecord {
        last,
        owner: owner.clone(),
        block,
    };
    store.put_for(
        &target.token_key,
        Value::Token(record),
        lease.saturating_add(RECORD_OUTLIVES_LEASE),
    );
    if let Some(entry) = store.get(&target.peer_token_key) {
        // Redisson's key is a floor, raised where it exists, with its expiry untouched.
        entry.value = Value::Text(last.to_string());
    }
}

/// The block behind every token on record, which is not below the server's time.
pub(crate) fn next_block(store: &mut Store<'_>, target: &Target, size: u32) -> Result<Block, StepError> {
    let now = store.now;
    let recorded = recorded(store, target)?.map(|record| record.last);
    let previous = recorded.max(peer_token(store, target)?).unwrap_or(0);
    let block = Block {
        first: (previous + 1).max(now.server_time),
        size: size.max(1),
    };
    if block.first + u64::from(block.size) > NUMBER_LIMIT {
        return Err(exhausted(target));
    }
    Ok(block)
}

/// Whether a block of this size can be had.
pub(crate) fn check(store: &mut Store<'_>, target: &Target, size: u32) -> Result<(), StepError> {
    next_block(store, target, size).map(drop)
}

/// The token of a new hold of the fenced mutex, which is on Redisson's key alone, and stays there for ever.
pub(crate) fn new_fence(store: &mut Store<'_>, target: &Target) -> Result<Block, StepError> {
    let block = next_block(store, target, 1)?;
    store.put(&target.peer_token_key, Value::Text(block.first.to_string()), None);
    Ok(block)
}

/// The token of the hold that this owner has: the last one, since nobody was granted another meanwhile.
pub(crate) fn same_fence(store: &mut Store<'_>, target: &Target) -> Result<Block, StepError> {
    match peer_token(store, target)? {
        Some(first) if first > 0 => Ok(Block { first, size: 1 }),
        _ => new_fence(store, target),
    }
}

/// The block of the hold that this owner has: the one it was given, or a new one if the record was lost.
pub(crate) fn same_block(
    store: &mut Store<'_>,
    target: &Target,
    owner: &Owner,
    lease: u64,
    size: u32,
) -> Result<Block, StepError> {
    match known_block(store, target, owner)? {
        Some(block) => {
            refresh(store, target, lease);
            Ok(block)
        }
        None => new_block(store, target, owner, lease, size),
    }
}

/// The block that this owner was given, if that was the last one.
pub(crate) fn known_block(store: &mut Store<'_>, target: &Target, owner: &Owner) -> Result<Option<Block>, StepError> {
    let record = recorded(store, target)?;
    Ok(record
        .filter(|record| record.owner == *owner)
        .map(|record| record.block))
}

/// Lets the record, if there is one, outlive a lease that begins now.
pub(crate) fn refresh(store: &mut Store<'_>, target: &Target, lease: u64) {
    store.live_for(&target.token_key, lease.saturating_add(RECORD_OUTLIVES_LEASE));
}

/// Lets no token below `floor` be the last one on record; tells the last one.
pub(crate) fn raise(
    store: &mut Store<'_>,
    target: &Target,
    owner: &Owner,
    floor: u64,
    lease: u64,
) -> Result<Outcome, StepError> {
    let now = store.now;
    let peer = peer_token(store, target)?;
    let known = recorded(store, target)?.cloned();
    let last = known.as_ref().map_or(0, |record| record.last).max(floor);
    match known {
        Some(record) if record.last >= floor => {}
        // What the present owner was given stays its own.
        Some(record) => {
            if let Some(entry) = store.get(&target.token_key) {
                entry.value = Value::Token(TokenRecord { last, ..record });
            }
        }
        None => {
            let record = TokenRecord {
                last,
                owner: owner.clone(),
                block: Block { first: floor, size: 1 },
            };
            let life = Duration::from_millis(lease.saturating_add(RECORD_OUTLIVES_LEASE));
            store.put(&target.token_key, Value::Token(record), Some(now.at.plus(life)));
        }
    }
    refresh(store, target, lease);
    if peer.is_some_and(|peer| peer < last)
        && let Some(entry) = store.get(&target.peer_token_key)
    {
        entry.value = Value::Text(last.to_string());
    }
    Ok(Outcome::Number(i64::try_from(last).unwrap_or(i64::MAX)))
}

/// The last token that either key tells of, if one does.
pub(crate) fn last_known(store: &mut Store<'_>, target: &Target) -> Option<u64> {
    let recorded = recorded(store, target).ok().flatten().map(|record| record.last);
    let peer = peer_token(store, target).ok().flatten();
    recorded.max(peer)
}

/// The record of the last token, if there is one.
fn recorded<'a>(store: &'a mut Store<'_>, target: &Target) -> Result<Option<&'a TokenRecord>, StepError> {
    match store.get(&target.token_key).map(|entry| &entry.value) {
        None => Ok(None),
        Some(Value::Token(record)) => Ok(Some(record)),
        Some(_) => Err(exhausted(target)),
    }
}

/// The token in Redisson's key, if that exists.
fn peer_token(store: &mut Store<'_>, target: &Target) -> Result<Option<u64>, StepError> {
    match store.get(&target.peer_token_key).map(|entry| &entry.value) {
        None => Ok(None),
        Some(Value::Text(digits)) if digits.bytes().all(|byte| byte.is_ascii_digit()) => match digits.parse() {
            Ok(token) if token < NUMBER_LIMIT => Ok(Some(token)),
            _ => Err(exhausted(target)),
        },
        Some(_) => Err(exhausted(target)),
    }
}

fn exhausted(target: &Target) -> StepError {
    StepError::none(Cause::Refused(
        Refusal::TokenExhausted,
        format!(
            "the tokens of \"{}\" have reached 2^53, or their key holds no token",
            target.name
        ),
    ))
}
