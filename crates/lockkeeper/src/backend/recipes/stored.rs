//! The formats of the values that the objects store on Redis, and the functions that parse and recognise them.
//!
//! Any client can write anything under a lock's name, so no stored value is trusted before it is checked. The Redis
//! engine and the embedded engine share these checks. `docs/protocol.md` describes the formats in full.

use std::collections::BTreeMap;
use std::fmt;

use crate::base::kind::ObjectKind;
use crate::base::random::HashMap;
use crate::base::token::Token;
use crate::engine::{Acquire, Holder, MARK_LIMIT_MS, ObjectSpec, OwnerIds, WRITER, all_specs};

/// Tokens and counts stay below this bound, 2^53, so that they are exact in Lua and JavaScript too.
pub(crate) const NUMBER_LIMIT: u64 = Token::LIMIT;

/// The message of the error for a token that would reach [`NUMBER_LIMIT`].
pub(crate) const TOKENS_EXHAUSTED: &str = "no fencing token is left below 2^53, or a key lockkeeper_clock:* or redisson_lock_token:* has other data; \
     removing that key lets tokens fall back to the clock, so first stop all holders, and then reset your fences";

/// The longest `mode` field that a script reads. Every valid mode is shorter, so a longer one is unrelated data.
pub(crate) const MAX_MODE_LEN: usize = 16;

/// The longest valid text of a kind record, such as `latch`.
pub(crate) const MAX_KIND_LEN: usize = 32;

/// The expiry time, in Unix milliseconds, that Redisson writes for a semaphore's permit that never expires.
pub(crate) const NEVER: i64 = 922_337_203_685_477;

/// The suffix that turns an owner id into the name of the hash field with its grant record.
pub(crate) const GRANT_SUFFIX: &str = ":token";

/// The field of a lock's hash that has the grant record of this owner.
pub(crate) fn grant_field(owner: &str) -> String {
    [owner, GRANT_SUFFIX].concat()
}

/// A grant record, which stores a hold's fencing tokens and its start.
///
/// While the hold lasts, the three fields are stored as one text, separated by spaces: `<first> <size> <since>`.
///
/// With the grant record, a retried acquire gets the same tokens again, and an inspection can report the age of the
/// hold.
///
/// The text must never be a single number. Suppose that Redisson's read-write lock is used on a mutex's name by
/// mistake. Its script takes each number in the hash for a count of re-entrant holds, and loops that many times. With a
/// number as large as a token, that would block the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct GrantRecord {
    /// The first token of the *block*, the consecutive tokens that were reserved for the hold and its local hand-offs.
    pub(crate) first: u64,
    /// The number of tokens in that block.
    pub(crate) size: u32,
    /// The server time of the grant in microseconds.
    pub(crate) since: u64,
}

impl GrantRecord {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let [first, size, since] = *text.split(' ').map(parse_token).collect::<Option<Vec<_>>>()? else {
            return None;
        };
        let size = size.try_into().ok().filter(|size| *size > 0)?;
        Some(Self { first, size, since }).filter(|grant| grant.last() < NUMBER_LIMIT)
    }

    /// The last token of the block.
    pub(crate) fn last(self) -> u64 {
        self.first + u64::from(self.size) - 1
    }
}

impl fmt::Display for GrantRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.first, self.size, self.since)
    }
}

/// The value of the note's key after a transfer: the hash of the owner id, a space, and the note.
pub(crate) fn stored_note(step: &Acquire) -> Option<String> {
    Some(format!("{} {}", step.owner, step.note.as_ref()?))
}

/// The note in a [`stored_note`], if it is that of this holder. A forced release leaves a note until it expires.
pub(crate) fn note_of(holder: &Holder, stored: &str) -> Option<String> {
    let (hash, note) = stored.split_once(' ')?;
    (hash == holder.owner_hash()).then(|| note.to_owned())
}

/// Parses a number that has only digits and is below [`NUMBER_LIMIT`], such as a fencing token.
pub(crate) fn parse_token(text: &str) -> Option<u64> {
    text.parse()
        .ok()
        .filter(|token| is_digits(text) && *token < NUMBER_LIMIT)
}

/// Whether a hash looks like application data rather than a mutex. It is used for a hash without expiry.
///
/// If such data were taken for a held mutex, a caller would wait forever, and a forced release would destroy the data.
///
/// The hash of a mutex has one owner id with a *hold count*, the positive number of times that this owner has locked
/// it. Its only other field can be that owner's grant record. Any other hash counts as data.
pub(crate) fn is_data(fields: &BTreeMap<String, String>) -> bool {
    // In a mutex, the first field is the owner id, because `<owner id>` sorts before `<owner id>:token`.
    let Some((owner, holds)) = fields.first_key_value() else {
        return true;
    };

    let own_fields = 1 + usize::from(fields.contains_key(&grant_field(owner)));
    let is_lock = !holds.starts_with('0') && is_digits(holds) && fields.len() == own_fields;
    !is_lock
}

/// Whether a string looks like the counter of a semaphore or latch: digits, perhaps after a minus sign.
///
/// Unlike [`parse_counter`], this does not check the range or reject leading zeros.
pub(crate) fn is_number(text: &str) -> bool {
    is_digits(text.strip_prefix('-').unwrap_or(text))
}

/// Whether a string can be the name of an object kind in a kind record.
pub(crate) fn is_name(text: &str) -> bool {
    let is_letter = |byte: u8| byte.is_ascii_lowercase();
    text.len() <= MAX_KIND_LEN
        && text.bytes().next().is_some_and(is_letter)
        && text.bytes().all(|byte| is_letter(byte) || byte == b' ')
}

/// Parses the counter of a semaphore or latch: an integer as Redis writes it, within [`NUMBER_LIMIT`].
pub(crate) fn parse_counter(text: &str) -> Option<i64> {
    let number: i64 = text.parse().ok()?;
    (number.to_string() == text && number.unsigned_abs() < NUMBER_LIMIT).then_some(number)
}

pub(crate) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

pub(crate) fn parse_mark(text: &str) -> Option<i64> {
    parse_counter(text).filter(|mark| (0..MARK_LIMIT_MS).contains(mark))
}

/// The field `mode` of a read-write lock's hash, while readers or a writer hold it.
pub(crate) const READ_MODE: &str = "read";
pub(crate) const WRITE_MODE: &str = "write";

/// The field `mode` of a barrier's hash.
pub(crate) const BARRIER_MODE: &str = "barrier";

/// The field `mode` of an election's hash.
pub(crate) const ELECTION_MODE: &str = "election";

impl ObjectSpec {
    /// The field `mode` of the hash under the object's name.
    pub(in crate::backend) fn mode(&self) -> Option<&'static str> {
        match self.kind {
            ObjectKind::RwLock if self == &WRITER => Some(WRITE_MODE),
            ObjectKind::RwLock => Some(READ_MODE),
            ObjectKind::Election => Some(ELECTION_MODE),
            ObjectKind::Barrier => Some(BARRIER_MODE),
            _ => None,
        }
    }
}

/// Finds out which kind of object a key holds, for the error about a name that is used for another kind.
///
/// A step that meets an unexpected key describes that key with a short text, which is passed here as `found`.
///
/// That text has one of these forms:
///
/// - a Redis type, followed by the `mode` field for a hash, such as `list` or `hash election`;
/// - the content of a kind record, such as `latch`;
/// - `permits`, for a counter that has leased permits;
/// - `number`, for a counter that has neither those nor a kind record.
pub(crate) fn kind_of_found(found: &str) -> ObjectKind {
    let mode = found.strip_prefix("hash ");
    let spec = all_specs().find(|spec| {
        let has_permits = found == "permits" && spec.owner_ids == OwnerIds::Permits;
        mode.is_some() && spec.mode() == mode || spec.kind.name() == found || has_permits
    });

    let types = ["string", "list", "set", "zset", "stream"];
    match (spec, types.into_iter().find(|known| *known == found)) {
        (Some(spec), _) => spec.kind,
        (None, Some(known)) => ObjectKind::Other(known),
        (None, None) if found == ObjectKind::Number.name() => ObjectKind::Number,
        (None, None) if found.starts_with("hash") => ObjectKind::Other("hash"),
        (None, None) => ObjectKind::Other("value of a module"),
    }
}

/// The contents of a name's main key and helper keys, as an inspection reads them for any kind of object.
#[derive(Debug, Default)]
pub(crate) struct StoredKeys {
    pub(crate) content: KeyContent,
    /// The TTL of the main key in milliseconds.
    pub(crate) time_left: Option<u64>,
    /// The grant record, if it is stored in a separate key and not in the lock's hash.
    pub(crate) grant: Option<GrantRecord>,
    /// The latest fencing token of Redisson's fenced lock, which keeps it in a helper key of its own.
    pub(crate) peer_token: Option<u64>,
    /// The server time at which the keys were read, in microseconds.
    pub(crate) server_time: u64,
    /// The content of the kind record, which says what kind of object a counter belongs to.
    pub(crate) number_kind: Option<String>,
    pub(crate) permits: Option<LeasedPermits>,
    /// For each holder of a read-write lock, the milliseconds until its last read hold expires.
    pub(crate) read_holds: HashMap<String, Option<u64>>,
    /// The processes in the queue of a mutex.
    pub(crate) queue: Vec<Holder>,
    /// The waiters of a fair mutex.
    pub(crate) fair_queue: Vec<Holder>,
    /// The members of the ticket queue, head first.
    pub(crate) tickets: Vec<String>,
    /// The tickets of the readers that wait for a read-write lock.
    pub(crate) reader_tickets: Vec<String>,
    /// The participants that wait at a barrier.
    pub(crate) parties: Vec<Holder>,
    /// The mark of a job.
    pub(crate) mark: Option<i64>,
    /// The value of the key with a detached hold's note, or else empty.
    pub(crate) note: String,
}

/// The leased permits of a semaphore.
#[derive(Debug, Default)]
pub(crate) struct LeasedPermits {
    pub(crate) held: i64,
    /// The number of permits that have expired but are still stored. They are available again, although no step has
    /// added them back to the semaphore's counter yet.
    pub(crate) expired: i64,
    pub(crate) holders: Vec<Holder>,
}

/// The value of a name's main key.
#[derive(Debug, Default)]
pub(crate) enum KeyContent {
    #[default]
    Nothing,
    Text(String),
    Fields(BTreeMap<String, String>),
    /// The Redis type of a key that cannot be an object.
    Other(&'static str),
}
