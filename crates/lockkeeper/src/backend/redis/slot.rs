//! Maps keys and steps to the 16384 slots of a cluster.

use crc::{CRC_16_XMODEM, Crc};

use crate::engine::{ForceRelease, Inspect, Step, Target};

const CHECKSUM: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);

pub(super) const SLOTS: u16 = 16_384;

/// The slot of a key. Redis hashes the tag between the first `{` and the next `}`, or the whole key without a tag.
pub(super) fn slot_of(key: &str) -> u16 {
    let tag = key
        .split_once('{')
        .and_then(|(_, rest)| rest.split_once('}'))
        .map(|(tag, _)| tag)
        .filter(|tag| !tag.is_empty());
    CHECKSUM.checksum(tag.unwrap_or(key).as_bytes()) % SLOTS
}

/// The slot of a step, or `None` if its names are in different slots.
pub(super) fn slot_of_step(step: &Step) -> Option<u16> {
    match step {
        Step::Acquire(step) => slot_of_target(&step.target),
        Step::Release(step) => slot_of_target(&step.target),
        Step::ForceRelease(ForceRelease(target)) => slot_of_target(target),
        Step::Operate(step) => slot_of_target(&step.target),
        Step::Renew(entries) => common_slot(entries.iter().map(|entry| slot_of_target(&entry.target))),
        Step::Inspect(Inspect(name)) => Some(slot_of(name.stored())),
    }
}

/// The slot of a target, or `None` if its names are in different slots.
pub(super) fn slot_of_target(target: &Target) -> Option<u16> {
    common_slot(target.parts().iter().map(|part| Some(slot_of(part.name.stored()))))
}

fn common_slot(mut slots: impl Iterator<Item = Option<u16>>) -> Option<u16> {
    let first = slots.next()??;
    slots.all(|slot| slot == Some(first)).then_some(first)
}

#[cfg(test)]
mod tests {
    use super::slot_of;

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
