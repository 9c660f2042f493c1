//! Fencing tokens. They rise from grant to grant, follow the server time, and come in blocks for local hand-offs.

use super::{Store, Value};
use crate::backend::recipes::keys::record_ttl;
use crate::backend::recipes::stored::{NUMBER_LIMIT, TOKENS_EXHAUSTED, is_digits};
use crate::engine::{Acquire, Acquired, Cause, StepError, Target};
use crate::error::Refusal;

/// The consecutive tokens reserved for one hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TokenBlock {
    pub(crate) first: u64,
    pub(crate) size: u32,
}

/// Our record of a name's tokens, stored as "last first size", or as one number after a grant of one token.
///
/// It names no owner: every grant writes it, so while the lock is held, the block is the holder's.
#[derive(Clone, Copy, Default)]
struct TokenRecord {
    last: u64,
    /// Empty if the record was lost during the hold.
    block: TokenBlock,
}

impl TokenRecord {
    fn parse(text: &str) -> Option<Self> {
        let numbers: Vec<_> = text.split(' ').map(parse_token).collect::<Option<_>>()?;
        let (last, first, size) = match *numbers {
            [token] => (token, token, 1),
            [last, first, size] => (last, first, size.try_into().ok()?),
            _ => return None,
        };
        let block = TokenBlock { first, size };
        Some(Self { last, block })
    }

    /// Stores the record. Redisson's token is raised if it exists, and keeps its expiry.
    fn write(self, store: &mut Store<'_>, target: &Target, ttl: u64) {
        let text = match self.block {
            TokenBlock { first, size: 1 } if first == self.last => first.to_string(),
            TokenBlock { first, size } => format!("{} {first} {size}", self.last),
        };
        store.put(target.token_key(), Value::Text(text), Some(ttl));
        if let Some(token) = store.text(target.peer_token_key()) {
            *token = self.last.max(token.parse().unwrap_or(0)).to_string();
        }
    }
}

/// Grants a block of tokens. The current holder gets its block again, unless the record was lost.
pub(crate) fn grant(store: &mut Store<'_>, step: &Acquire, is_holder: bool) -> Result<Acquired, StepError> {
    let target = &*step.target;
    if is_holder && let Some(block) = known_block(store, target)? {
        refresh(store, target, step.lease);
        return Ok(Acquired::granted(block.first, block.size));
    }
    let block = next_block(store, target, step.block)?;
    record_block(store, target, step.lease, block);
    Ok(Acquired::granted(block.first, block.size))
}

/// Grants one token of a fenced mutex, which only Redisson's key records.
pub(crate) fn grant_fenced(store: &mut Store<'_>, step: &Acquire, is_holder: bool) -> Result<Acquired, StepError> {
    // A holder keeps the last token, because no other was granted during its hold.
    if is_holder && let Some(token @ 1..) = peer_token(store, &step.target)? {
        return Ok(Acquired::granted(token, 1));
    }
    let token = next_block(store, &step.target, 1)?.first;
    store.put(step.target.peer_token_key(), Value::Text(token.to_string()), None);
    Ok(Acquired::granted(token, 1))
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

/// Records the block of a new hold.
pub(crate) fn record_block(store: &mut Store<'_>, target: &Target, lease: u64, block: TokenBlock) {
    let last = block.first + u64::from(block.size) - 1;
    TokenRecord { last, block }.write(store, target, record_ttl(lease));
}

/// The block of the last grant.
pub(crate) fn known_block(store: &mut Store<'_>, target: &Target) -> Result<Option<TokenBlock>, StepError> {
    let block = recorded(store, target)?.map(|record| record.block);
    Ok(block.filter(|block| block.size > 0))
}

/// Extends the record, if there is one, for a lease that starts now.
pub(crate) fn refresh(store: &mut Store<'_>, target: &Target, lease: u64) {
    store.extend(target.token_key(), record_ttl(lease));
}

/// Raises the last recorded token to `floor`, and returns it. The holder keeps its block.
pub(crate) fn raise(store: &mut Store<'_>, target: &Target, floor: u64, lease: u64) -> Result<u64, StepError> {
    peer_token(store, target)?;
    let mut record = recorded(store, target)?.unwrap_or_default();
    record.last = record.last.max(floor);
    let ttl = store.ttl(target.token_key()).unwrap_or(0).max(record_ttl(lease));
    record.write(store, target, ttl);
    Ok(record.last)
}

/// The highest token in our record and in Redisson's key.
pub(crate) fn last_known(store: &mut Store<'_>, target: &Target) -> Option<u64> {
    let recorded = recorded(store, target).ok().flatten().map(|record| record.last);
    let peer = peer_token(store, target).ok().flatten();
    recorded.max(peer)
}

fn recorded(store: &mut Store<'_>, target: &Target) -> Result<Option<TokenRecord>, StepError> {
    read(store, target.token_key(), TokenRecord::parse)
}

/// The token in Redisson's key, if that exists.
fn peer_token(store: &mut Store<'_>, target: &Target) -> Result<Option<u64>, StepError> {
    read(store, target.peer_token_key(), parse_token)
}

fn read<T>(store: &mut Store<'_>, key: &str, parse: fn(&str) -> Option<T>) -> Result<Option<T>, StepError> {
    match store.get(key).map(|entry| &entry.value) {
        None => Ok(None),
        Some(Value::Text(text)) => parse(text).map(Some).ok_or_else(exhausted),
        Some(_) => Err(exhausted()),
    }
}

fn parse_token(text: &str) -> Option<u64> {
    text.parse()
        .ok()
        .filter(|token| is_digits(text) && *token < NUMBER_LIMIT)
}

fn exhausted() -> StepError {
    StepError::none(Cause::Refused(Refusal::TokenExhausted, TOKENS_EXHAUSTED.to_owned()))
}
