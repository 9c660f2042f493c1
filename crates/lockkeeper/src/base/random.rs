//! The library's sources of randomness, apart from `fastrand`: random bytes, and the order of hash maps.
//!
//! The simulation must replay a run exactly from its seed, so it can seed these sources for one thread. That code
//! exists only with the feature `__simulation`. Other builds always use the operating system's randomness.

#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

#[cfg(not(feature = "__simulation"))]
use std::hash::RandomState as HashKeys;

#[cfg(feature = "__simulation")]
use self::seeded::HashKeys;

/// A hash map whose order follows the seed of a simulation.
pub(crate) type HashMap<K, V> = std::collections::HashMap<K, V, HashKeys>;

/// A hash set whose order follows the seed of a simulation.
pub(crate) type HashSet<T> = std::collections::HashSet<T, HashKeys>;

/// Random bytes from the operating system. A generator in memory would repeat in a cloned virtual machine.
pub(crate) fn bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    #[cfg(feature = "__simulation")]
    if seeded::is_seeded() {
        fastrand::fill(&mut bytes);
        return bytes;
    }

    // Without randomness two processes could share an owner id, so a panic is the only safe option.
    getrandom::fill(&mut bytes).expect("the operating system must provide random bytes");
    bytes
}

#[cfg(feature = "__simulation")]
pub(crate) mod seeded {
    use std::cell::Cell;
    use std::hash::{BuildHasher, DefaultHasher, Hasher};
    use std::marker::PhantomData;
    use std::time::Duration;

    thread_local! {
        static IS_SEEDED: Cell<bool> = const { Cell::new(false) };
    }

    /// Keeps its thread seeded until it is dropped.
    #[derive(Debug)]
    #[must_use = "the thread is seeded only while this exists"]
    pub struct Seeded {
        was_seeded: bool,
        previous_seed: u64,
        /// Keeps the value from being sent to another thread.
        on_one_thread: PhantomData<*const ()>,
    }

    /// Makes all randomness on this thread follow `seed`: `fastrand`, owner ids, hash maps and the time at which a
    /// simulated server's clock starts.
    pub fn seed(seed: u64) -> Seeded {
        let previous_seed = fastrand::get_seed();
        fastrand::seed(seed);
        Seeded {
            was_seeded: IS_SEEDED.replace(true),
            previous_seed,
            on_one_thread: PhantomData,
        }
    }

    impl Drop for Seeded {
        fn drop(&mut self) {
            IS_SEEDED.set(self.was_seeded);
            fastrand::seed(self.previous_seed);
        }
    }

    pub(crate) fn is_seeded() -> bool {
        IS_SEEDED.get()
    }

    /// A random Unix time that replaces the wall clock in a simulation. `None` if the thread is not seeded.
    pub(crate) fn start_time() -> Option<Duration> {
        is_seeded().then(|| Duration::from_millis(fastrand::u64(1_700_000_000_000..1_900_000_000_000)))
    }

    /// Like `RandomState`, but with a key from `fastrand`.
    #[derive(Clone, Debug)]
    pub(crate) struct HashKeys(u64);

    impl Default for HashKeys {
        fn default() -> Self {
            Self(fastrand::u64(..))
        }
    }

    impl BuildHasher for HashKeys {
        type Hasher = DefaultHasher;

        fn build_hasher(&self) -> DefaultHasher {
            let mut hasher = DefaultHasher::new();
            hasher.write_u64(self.0);
            hasher
        }
    }
}

#[cfg(test)]
mod tests {
    use super::seeded::{seed, start_time};
    use super::*;

    fn draw() -> impl PartialEq + std::fmt::Debug {
        (bytes::<16>(), Vec::from_iter(HashSet::from_iter(0..20)), start_time())
    }

    #[test]
    fn a_seed_decides_bytes_orders_and_the_start_time() {
        let [first, again, other] = [1, 1, 2].map(|number| {
            let _seeded = seed(number);
            draw()
        });
        assert_eq!(first, again);
        assert_ne!(first, other);
    }

    #[test]
    fn bytes_ignore_the_seed_of_fastrand_on_a_thread_that_is_not_seeded() {
        drop(seed(1));
        let [first, again] = [1, 1].map(|number| {
            fastrand::seed(number);
            bytes::<16>()
        });
        assert_ne!(first, again);
    }
}
