//! Owner ids: their formats, and how they are generated.
//!
//! The server stores the owner id with a lock, and only a request with the same id can renew or release it. The formats
//! are compatible with Redisson's:
//!
//! - A lock's id is `uuid:number`. The UUID belongs to the keeper, and the number is new for each acquisition.
//! - A writer of a read-write lock appends `:write` to that. A waiter of a fair mutex may append a TTL.
//! - A detached hold of a mutex appends `:detached`.
//! - A semaphore's permit has an id of 32 hexadecimal digits. A hold of several permits concatenates their ids.
//!
//! Each id also contains the keeper's [`ProcessId`], with which an inspection finds the description of the holder.

use std::fmt;
use std::fmt::NumBuffer;
use std::sync::Arc;

use crc::{CRC_32_ISO_HDLC, Crc};

use super::process::ProcessId;
use super::random;

/// An owner id, such as `uuid:number`. It identifies one acquisition on the server.
///
/// The id is enough to release the lock, so `Debug` and `Display` show only a short hash of it.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Owner(Arc<str>);

impl Owner {
    /// Wraps an owner id that was read from the server.
    pub(crate) fn from_text(text: &str) -> Self {
        Self(text.into())
    }

    /// The owner id for a single permit. `None` if `id` is malformed.
    pub(crate) fn of_permit(id: &str) -> Option<Self> {
        let is_digit = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
        (id.len() == PERMIT_DIGITS && id.bytes().all(is_digit)).then(|| Self(id.into()))
    }

    /// Splits the owner id of a semaphore hold into its permit ids.
    pub(crate) fn permits(&self) -> impl Iterator<Item = &str> {
        let text = &*self.0;
        (0..text.len() / PERMIT_DIGITS)
            .filter_map(move |index| text.get(index * PERMIT_DIGITS..(index + 1) * PERMIT_DIGITS))
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// The UUID, which all owner ids of one keeper share.
    pub(crate) fn process(&self) -> &str {
        self.0.split(':').next().unwrap_or_default()
    }

    /// Appends `ttl_ms` to the id, for a waiter of a fair mutex that accepts a remote hand-off. The release script then
    /// grants it the lock with this TTL.
    ///
    /// The queue has Redisson's format, which stores only owner ids. So the TTL has to be a part of the id.
    pub(crate) fn accepting_handoff(&self, ttl_ms: u64) -> Self {
        Self(format!("{}:{ttl_ms}", self.0).into())
    }

    /// The writer's id that corresponds to this reader's id.
    pub(crate) fn writing(&self) -> Self {
        Self(format!("{}{WRITER_SUFFIX}", self.0).into())
    }

    /// Turns a new id into that of a detached hold.
    pub(crate) fn detached(&self) -> Self {
        Self(format!("{}{DETACHED_SUFFIX}", self.0).into())
    }

    pub(crate) fn is_detached(&self) -> bool {
        is_detached(&self.0)
    }

    /// The reader's id that corresponds to this writer's id.
    #[cfg(test)]
    pub(crate) fn reading(&self) -> Self {
        Self(self.0.strip_suffix(WRITER_SUFFIX).unwrap_or(&self.0).into())
    }
}

/// Whether `text` is a writer's owner id. Within one of its transactions, Redisson appends more text after `:write`.
pub(crate) fn is_writing(text: &str) -> bool {
    text.ends_with(WRITER_SUFFIX) || text.contains(":write:")
}

/// Whether `text` is the owner id of a detached hold.
pub(crate) fn is_detached(text: &str) -> bool {
    text.ends_with(DETACHED_SUFFIX)
}

/// Whether `text` has the format of Redisson's and Lockkeeper's owner ids: a UUID, a colon and a suffix.
pub(crate) fn has_owner_shape(text: &str) -> bool {
    let Some((uuid, rest)) = text.split_once(':') else {
        return false;
    };
    let parts = uuid.split('-');
    let is_hex = uuid.bytes().all(|byte| byte == b'-' || byte.is_ascii_hexdigit());
    is_hex && !rest.is_empty() && parts.map(str::len).eq([8, 4, 4, 4, 12])
}

/// Extracts the id of the keeper from an owner id, or from one or more permit ids. `None` for those of other libraries.
pub(crate) fn process_of(text: &str) -> Option<ProcessId> {
    let mut parts = text.split(':');
    let id = match (parts.next()?, parts.next()) {
        // Permit ids have no colon. The second half of the first one is `PERMIT_SIGNATURE` and the id of the keeper.
        (permits, None) if permits.len().is_multiple_of(PERMIT_DIGITS) => permits
            .get(PERMIT_DIGITS / 2..PERMIT_DIGITS)?
            .strip_prefix(PERMIT_SIGNATURE)?,
        // Lockkeeper's numbers have 19 digits (see `OwnerSource::next`). The id of the keeper ends the UUID.
        (uuid, Some(number)) if number.len() == 19 && has_owner_shape(text) => uuid.rsplit('-').next()?,
        _ => return None,
    };
    ProcessId::parse(id)
}

/// Whether `text` is the owner id of one of Lockkeeper's locks.
pub(crate) fn is_own_id(text: &str) -> bool {
    has_owner_shape(text) && process_of(text).is_some()
}

/// The longest string value that is taken for a plain lock, in bytes. Longer values are unrelated data.
pub(crate) const MAX_PLAIN_BYTES: usize = 128;

/// Whether a string value could be a lock in the plain layout, and not the application's data.
///
/// An owner id always counts. Other libraries store other values, which count only if the key expires.
pub(crate) fn may_be_plain(text: &str, has_expiry: bool) -> bool {
    // rslock stores 20 random bytes, of which some may be whitespace. Decoded as UTF-8, they give at most 20
    // characters, almost always with a replacement character among them.
    let is_random = text.chars().nth(20).is_none() && text.contains(char::REPLACEMENT_CHARACTER);
    let is_word = text.len() <= MAX_PLAIN_BYTES && !text.contains(char::is_whitespace);
    has_owner_shape(text) || (has_expiry && (is_word || is_random))
}

/// The suffix that Redisson appends to a writer's owner id.
const WRITER_SUFFIX: &str = ":write";

const DETACHED_SUFFIX: &str = ":detached";

/// A hash that is the same in every process and version, so that operators can match logs with listings.
pub(crate) fn checksum(text: &str) -> u32 {
    static HASH: Crc<u32> = Crc::<u32>::new(&CRC_32_ISO_HDLC);
    HASH.checksum(text.as_bytes())
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // An id without a colon consists of permit ids. An inspection lists each of those separately, so hashing only
        // the first makes the hash match one of the listed holders.
        let permit = self.permits().next().filter(|_| !self.0.contains(':'));
        write!(f, "{:08x}", checksum(permit.unwrap_or(&self.0)))
    }
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Owner({self})")
    }
}

/// The length of a permit id: 16 bytes in hexadecimal.
pub(crate) const PERMIT_DIGITS: usize = 32;

/// Identifies a permit as Lockkeeper's. A permit id has 16 random digits, then this text, then the 12 digits of the
/// `ProcessId`.
///
/// Redisson's permit ids are entirely random.
const PERMIT_SIGNATURE: &str = "6c6b";

/// Generates a keeper's owner ids.
pub(crate) struct OwnerSource {
    /// The UUID. Its last twelve digits are `id`.
    uuid: Arc<str>,
    id: ProcessId,
}

impl OwnerSource {
    #[cfg(test)]
    pub(crate) fn new() -> Self {
        Self::of(ProcessId::random())
    }

    pub(crate) fn of(id: ProcessId) -> Self {
        let mut bytes: [u8; 16] = random::bytes();
        bytes[10..].copy_from_slice(&id.0);
        Self {
            uuid: uuid_version_4(bytes).into(),
            id,
        }
    }

    /// The UUID that starts every owner id of this process.
    pub(crate) fn process(&self) -> Arc<str> {
        Arc::clone(&self.uuid)
    }

    /// Whether `owner` is an owner id or a permit id from this source.
    pub(crate) fn has_made(&self, owner: &str) -> bool {
        process_of(owner) == Some(self.id)
    }

    /// A new owner id. Its number is random, because a counter would repeat in a cloned process or VM.
    pub(crate) fn next(&self) -> Owner {
        // The number has 63 bits, and setting the highest of them gives it 19 digits. Redisson's number is a thread id,
        // which is far shorter. So the length distinguishes the two libraries' waiters in a shared queue.
        let number = u64::from_le_bytes(random::bytes()) >> 1 | 1 << 62;
        let id = [&self.uuid, ":", number.format_into(&mut NumBuffer::new())].concat();
        Owner(id.into())
    }

    /// A new owner id for a semaphore hold: one id per permit, concatenated.
    pub(crate) fn next_permits(&self, permits: u32) -> Owner {
        let mut ids = String::with_capacity(PERMIT_DIGITS * permits as usize);
        let process = self.id;
        for _ in 0..permits {
            let random = u64::from_le_bytes(random::bytes());
            ids.push_str(&format!("{random:016x}{PERMIT_SIGNATURE}{process}"));
        }
        Owner(ids.into())
    }
}

impl fmt::Debug for OwnerSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnerSource").finish_non_exhaustive()
    }
}

impl ProcessId {
    pub(crate) fn random() -> Self {
        Self(random::bytes())
    }
}

/// Formats random bytes as a UUID, after setting the bits for its version (4) and its variant.
fn uuid_version_4(mut bytes: [u8; 16]) -> String {
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    let mut text = format!("{:032x}", u128::from_be_bytes(bytes));
    for index in [20, 16, 12, 8] {
        text.insert(index, '-');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_owner_is_a_uuid_and_a_number() {
        let source = OwnerSource::new();
        let (first, second) = (source.next(), source.next());
        let (uuid, number) = first.as_str().split_once(':').unwrap();
        assert_eq!(uuid.len(), 36);
        assert_eq!(uuid.as_bytes()[14], b'4');
        assert!(number.parse::<i64>().unwrap() >= 0);
        assert_ne!(first, second);
        assert!(second.as_str().starts_with(uuid));
    }

    #[test]
    fn the_hash_is_fixed_and_covers_the_first_permit() {
        assert_eq!(Owner::from_text("123456789").to_string(), "cbf43926");
        let hold = OwnerSource::new().next_permits(3);
        let first = Owner::from_text(hold.permits().next().unwrap());
        assert_eq!(hold.to_string(), first.to_string());
    }

    #[test]
    fn debug_and_display_hide_the_owner_id() {
        let owner = OwnerSource::new().next();
        let number = owner.as_str().split_once(':').unwrap().1;
        for shown in [format!("{owner:?}"), owner.to_string()] {
            assert!(
                !shown.contains(number) && !shown.contains(&owner.as_str()[..8]),
                "{shown}"
            );
        }
    }
}
