//! Fencing tokens. They rise from grant to grant, follow the server time, and come in blocks for local hand-offs.

use super::keyspace::{TokenBlock, TokenRecord};
use super::{Store, Value};
use crate::base::owner::Owner;
use crate::engine::layout::{NUMBER_LIMIT, TOKENS_EXHAUSTED, is_digits};
use crate::engine::{Acquire, Acquired, Cause, StepError, Target};
use crate::error::Refusal;

/// How long a token record outlives the lease, in milliseconds. This covers a server clock that steps back.
pub(crate) const RECORD_EXTRA_TTL: u64 = 10 * 60 * 1000;

/// The TTL of the token record for a lease, in milliseconds.
pub(crate) fn record_ttl(lease: u64) -> u64 {
    lease.saturating_add(RECORD_EXTRA_TTL)
}

/// Grants a block of tokens. The current holder gets its block again, unless the record was lost.
pub(crate) fn grant(store: &mut Store<'_>, step: &Acquire, is_holder: bool) -> Result<Acquired, StepError> {
    let (target, owner) = (&*step.target, &step.owner);
    if is_holder && let Some(block) = known_block(store, target, owner)? {
        refresh(store, target, step.lease);
        return Ok(Acquired::granted(block.first, block.size));
    }
    let block = next_block(store, target, step.block)?;
    record_block(store, target, owner, step.lease, block);
    Ok(Acquired::granted(block.first, block.size))
}

/// Finds the next block: above every recorded token, and not below the server time. Writes nothing.
pub(crate) fn next_block(store: &mut Store<'_>, target: &Target, size: u32) -> Result<TokenBlock, StepError> {
    let recorded = recorded(store, target)?.map(|record| record.last);
    let previous = recorded.max(peer_token(store, target)?).unwrap_or(0);
    let (first, size) = ((previous + 1).max(store.now.server_time), size.max(1));
    if first + u64::from(size) > NUMBER_LIMIT {
        return Err(exhausted());
    }
    Ok(TokenBlock { first, size })
}

/// Records a block as granted to `owner`. Redisson's token is raised if it exists, and keeps its expiry.
pub(crate) fn record_block(store: &mut Store<'_>, target: &Target, owner: &Owner, lease: u64, block: TokenBlock) {
    let (last, owner) = (block.first + u64::from(block.size) - 1, owner.clone());
    let record = Value::Token(TokenRecord { last, owner, block });
    store.put(&target.token_key, record, Some(record_ttl(lease)));
    raise_peer_token(store, target, last);
}

fn raise_peer_token(store: &mut Store<'_>, target: &Target, floor: u64) {
    if let Some(token) = store.text(&target.peer_token_key) {
        *token = floor.max(token.parse().unwrap_or(0)).to_string();
    }
}

/// The last block, if it was granted to this owner.
pub(crate) fn known_block(
    store: &mut Store<'_>,
    target: &Target,
    owner: &Owner,
) -> Result<Option<TokenBlock>, StepError> {
    let record = recorded(store, target)?.filter(|record| record.owner == *owner);
    Ok(record.map(|record| record.block))
}

/// Extends the record, if there is one, for a lease that starts now.
pub(crate) fn refresh(store: &mut Store<'_>, target: &Target, lease: u64) {
    store.extend(&target.token_key, record_ttl(lease));
}

/// Raises the last recorded token to `floor`, and returns it. The current owner keeps its block.
pub(crate) fn raise(
    store: &mut Store<'_>,
    target: &Target,
    owner: &Owner,
    floor: u64,
    lease: u64,
) -> Result<u64, StepError> {
    peer_token(store, target)?;
    let Some(record) = recorded(store, target)? else {
        record_block(store, target, owner, lease, TokenBlock { first: floor, size: 1 });
        return Ok(floor);
    };
    let last = record.last.max(floor);
    record.last = last;
    refresh(store, target, lease);
    raise_peer_token(store, target, last);
    Ok(last)
}

/// The highest token in our record and in Redisson's key.
pub(crate) fn last_known(store: &mut Store<'_>, target: &Target) -> Option<u64> {
    let recorded = recorded(store, target).ok().flatten().map(|record| record.last);
    let peer = peer_token(store, target).ok().flatten();
    recorded.max(peer)
}

fn recorded<'a>(store: &'a mut Store<'_>, target: &Target) -> Result<Option<&'a mut TokenRecord>, StepError> {
    match store.get(&target.token_key).map(|entry| &mut entry.value) {
        None => Ok(None),
        Some(Value::Token(record)) => Ok(Some(record)),
        Some(_) => Err(exhausted()),
    }
}

/// The token in Redisson's key, if that exists.
pub(crate) fn peer_token(store: &mut Store<'_>, target: &Target) -> Result<Option<u64>, StepError> {
    match store.get(&target.peer_token_key).map(|entry| &entry.value) {
        None => Ok(None),
        Some(Value::Text(digits)) if is_digits(digits) => match digits.parse() {
            Ok(token) if token < NUMBER_LIMIT => Ok(Some(token)),
            _ => Err(exhausted()),
        },
        Some(_) => Err(exhausted()),
    }
}

fn exhausted() -> StepError {
    StepError::none(Cause::Refused(Refusal::TokenExhausted, TOKENS_EXHAUSTED.to_owned()))
}
