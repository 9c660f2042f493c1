//! Computes the cluster slot of a key or a step, and the name of each slot's clock key.
//!
//! A cluster divides all keys into 16,384 slots, and one script may use only the keys of one slot. A script that grants
//! a lock also uses the *clock key*. So on a cluster each slot needs its own clock key, with a hash tag that puts it
//! into that slot.

use std::sync::LazyLock;

use crc::{CRC_16_XMODEM, Crc};

use crate::engine::{ForceRelease, Inspect, Step};

const CHECKSUM: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

pub(crate) const SLOTS: u16 = 16_384;

/// The slot of a key.
pub(super) fn slot_of(key: &str) -> u16 {
    CHECKSUM.checksum(tag_of(key).as_bytes()) % SLOTS
}

/// The part of a key that Redis hashes: its hash tag, between the first `{` and the next `}`, or else the whole key.
fn tag_of(key: &str) -> &str {
    key.split_once('{')
        .and_then(|(_, rest)| rest.split_once('}'))
        .map(|(tag, _)| tag)
        .filter(|tag| !tag.is_empty())
        .unwrap_or(key)
}

/// A hash tag for each slot: the alphabetically first word of four lower-case letters that hashes to that slot.
static SLOT_TAGS: LazyLock<Vec<[u8; 4]>> = LazyLock::new(|| {
    let mut tags = vec![[0; 4]; SLOTS.into()];

    // The words that start with `a` to `e` are enough to reach all slots. The loops run backwards, so that the first
    // word of each slot is written last, and overwrites the others.
    for first in (b'a'..=b'e').rev() {
        for rest in (0..26_u16.pow(3)).rev() {
            // `rest` encodes the last three letters as a number in base 26.
            let letter = |place: u16| b'a' + (rest / place % 26) as u8;
            let tag = [first, letter(26 * 26), letter(26), letter(1)];
            tags[usize::from(CHECKSUM.checksum(&tag) % SLOTS)] = tag;
        }
    }
    tags
});

/// The clock key for the names with `prefix`, in the same slot as `key`.
pub(super) fn clock_key_beside(key: &str, prefix: &str) -> String {
    clock_key_in(slot_of(key), prefix)
}

/// The clock key for the names with `prefix`, in the given slot.
pub(crate) fn clock_key_in(slot: u16, prefix: &str) -> String {
    clock_key_with(&String::from_utf8_lossy(&SLOT_TAGS[usize::from(slot)]), prefix)
}

/// The clock key for the names with `prefix`, with the given hash tag.
pub(crate) fn clock_key_with(tag: &str, prefix: &str) -> String {
    ["lockkeeper_clock:{", tag, "}:", prefix].concat()
}

/// The slot of a step. All holds of a renewal are in one slot, because the cluster engine groups renewals by slot.
pub(super) fn slot_of_step(step: &Step) -> u16 {
    let name = match step {
        Step::Acquire(step) => &step.target.name,
        Step::Release(step) => &step.target.name,
        Step::ReturnTicket(step) => &step.target.name,
        Step::ForceRelease(ForceRelease(target)) => &target.name,
        Step::Operate(step) => &step.target.name,
        Step::Renew(entries) => &entries[0].target.name,
        Step::Inspect(Inspect { name, .. }) => name,
    };
    slot_of(name.stored())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::recipes::keys::CLOCK_KEY;

    #[test]
    fn each_slot_has_its_own_clock_key() {
        for (slot, tag) in SLOT_TAGS.iter().enumerate() {
            assert!(tag.iter().all(u8::is_ascii_lowercase));
            let clock_key = clock_key_beside(str::from_utf8(tag).unwrap(), "{shop}:");
            assert_eq!(usize::from(slot_of(&clock_key)), slot);
        }

        // A server that checks slots accepts the common key for the names of one slot, so it must be their own.
        assert_eq!(clock_key_beside(CLOCK_KEY, ""), CLOCK_KEY);
    }

    #[test]
    fn slots_are_those_of_the_server() {
        // The expected slots come from CLUSTER KEYSLOT.
        for (key, slot) in [
            ("foo", 12_182),
            ("{user1000}.following", 3_443),
            ("foo{}{bar}", 8_363),
            ("", 0),
        ] {
            assert_eq!(slot_of(key), slot, "{key}");
        }
        assert_eq!(slot_of("redisson_lock__channel:{order:1}"), slot_of("order:1"));
    }
}
