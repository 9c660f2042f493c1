//! The two layouts of a lock on the server, and the rules that recognise stored values.

use crate::base::owner::Owner;

/// How a lock is laid out on the server, and so with whom it is shared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub enum Layout {
    /// Redisson's hash: Java services with Redisson and Rust services exclude and wake each other.
    #[default]
    Redisson,
    /// One string, as `SET name value NX PX ms` makes it: shared with redis-py's `Lock`, redsync, bsm/redislock,
    /// node-redlock and hand-written locks. Peers send no signal, so waiting also polls.
    Plain,
}

/// Tokens and counts stay below this, so that they are exact in Lua and JavaScript too.
pub(crate) const NUMBER_LIMIT: u64 = 1 << 53;

/// The end of a permit that never ends, as Java writes it.
pub(crate) const NEVER: i64 = 922_337_203_685_477;

/// How long the answer to an operation is kept, in milliseconds: longer than any copy of it may come late.
pub(crate) const IDEMPOTENCY_TTL: u64 = 60_000;

/// The mark of a name that rests, before the text of its last owner: no step of that owner finds itself there any more,
/// but for a repeat of the one that laid it to rest.
const COOLDOWN_PREFIX: &str = "lockkeeper_cooldown:";

/// The text in the place of an owner's while its name rests.
pub(crate) fn cooldown_marker(owner: &Owner) -> String {
    format!("{COOLDOWN_PREFIX}{}", owner.as_str())
}

/// What `show` calls the note that Redisson makes of an unlock, for a repeat. Old ones leave it behind, by the thousand.
pub(crate) const UNLOCK_LATCH: &str = "redisson_unlock_latch";

/// Whether a text is such a note: it tells nothing of any lock, and nobody holds it.
pub(crate) fn is_unlock_latch(name: &str, text: &str) -> bool {
    let rest = name.strip_prefix(UNLOCK_LATCH);
    matches!(text, "0" | "1") && rest.is_some_and(|rest| rest.starts_with(':'))
}

/// Whether the values of a hash that never ends are those of no mutex: that has one field, its owner, with a count.
pub(crate) fn is_data<'a>(mut values: impl Iterator<Item = &'a str>) -> bool {
    let is_count = |text: &str| !text.starts_with('0') && is_digits(text);
    !values.next().is_some_and(is_count) || values.next().is_some()
}

/// Whether a text is a number as semaphores and latches are kept.
pub(crate) fn is_number(text: &str) -> bool {
    is_digits(text.strip_prefix('-').unwrap_or(text))
}

/// Whether a text may be the name of an object, as records on the server have it.
pub(crate) fn is_name(text: &str) -> bool {
    let is_letter = |byte: u8| byte.is_ascii_lowercase();
    text.len() <= 32
        && text.bytes().next().is_some_and(is_letter)
        && text.bytes().all(|byte| is_letter(byte) || byte == b' ')
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether the text of a holder is that of a name at rest.
pub(crate) fn is_cooldown_marker(text: &str) -> bool {
    text.starts_with(COOLDOWN_PREFIX)
}
