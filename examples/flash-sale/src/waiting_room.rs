//! Tracks and limits the buyers in this process.
//!
//! The lock server cannot list these buyers. Even if a thousand of them wait for a mutex in one process, the server
//! sees at most one queue entry.

use crate::sale::Strategy;
use metrics::Gauge;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use utoipa::ToSchema;

/// The page lists this many buyers by name and only counts the rest.
const MAX_NAMES_SHOWN: usize = 12;

/// All buyers that are waiting or being served. Cheap to clone.
#[derive(Clone)]
pub(crate) struct WaitingRoom(Arc<Room>);

struct Room {
    limit: usize,
    people: Mutex<People>,
    waiting: Gauge,
    served: Gauge,
}

#[derive(Default)]
struct People {
    next: u64,
    waiting: BTreeMap<u64, Person>,
    served: BTreeMap<u64, Person>,
}

struct Person {
    buyer: Arc<str>,
    strategy: Option<Strategy>,
    token: u64,
    since: Instant,
}

/// The room is full.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Full;

/// A buyer's place in the room. Dropping it removes the buyer.
pub(crate) struct Place {
    room: Arc<Room>,
    number: u64,
}

/// The buyers that use one strategy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct Present {
    /// The number of buyers being served.
    pub(crate) serving: usize,
    /// The first buyers being served.
    pub(crate) served: Vec<Served>,
    /// The number of waiting buyers.
    pub(crate) waiting: usize,
    /// The first waiting buyers, in arrival order.
    pub(crate) next: Vec<String>,
}

/// A buyer being served.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct Served {
    /// The buyer's name.
    pub(crate) buyer: String,
    /// The buyer's fencing token, or 0 if there is none.
    pub(crate) token: u64,
    /// How long the buyer has been served, in microseconds.
    pub(crate) for_us: u64,
}

impl WaitingRoom {
    pub(crate) fn new(limit: usize) -> Self {
        Self(Arc::new(Room {
            limit,
            people: Mutex::default(),
            waiting: metrics::gauge!("flash_sale_waiting"),
            served: metrics::gauge!("flash_sale_served"),
        }))
    }

    /// Admits a buyer as waiting, unless the room is full.
    pub(crate) fn enter(&self, strategy: Option<Strategy>, buyer: &str) -> Result<Place, Full> {
        let mut people = self.0.people();
        if people.waiting.len() + people.served.len() >= self.0.limit {
            return Err(Full);
        }

        let number = people.next;
        people.next += 1;
        let person = Person {
            buyer: buyer.into(),
            strategy,
            token: 0,
            since: Instant::now(),
        };
        people.waiting.insert(number, person);
        self.0.show(&people);

        Ok(Place {
            room: Arc::clone(&self.0),
            number,
        })
    }

    /// The number of buyers in the room.
    pub(crate) fn people(&self) -> usize {
        let people = self.0.people();
        people.waiting.len() + people.served.len()
    }

    /// Lists the buyers that use `strategy`.
    pub(crate) fn present(&self, strategy: Strategy) -> Present {
        let people = self.0.people();
        let mut present = Present::default();

        for person in people
            .served
            .values()
            .filter(|person| person.strategy == Some(strategy))
        {
            present.serving += 1;
            if present.served.len() < MAX_NAMES_SHOWN {
                present.served.push(Served {
                    buyer: person.buyer.to_string(),
                    token: person.token,
                    for_us: u64::try_from(person.since.elapsed().as_micros()).unwrap_or(u64::MAX),
                });
            }
        }

        for person in people
            .waiting
            .values()
            .filter(|person| person.strategy == Some(strategy))
        {
            present.waiting += 1;
            if present.next.len() < MAX_NAMES_SHOWN {
                present.next.push(person.buyer.to_string());
            }
        }

        present
    }
}

impl Room {
    fn people(&self) -> MutexGuard<'_, People> {
        self.people.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn show(&self, people: &People) {
        self.waiting.set(count(&people.waiting));
        self.served.set(count(&people.served));
    }
}

fn count(people: &BTreeMap<u64, Person>) -> f64 {
    f64::from(u32::try_from(people.len()).unwrap_or(u32::MAX))
}

impl Place {
    /// Marks the buyer as being served.
    pub(crate) fn served(&self, token: u64) {
        let mut people = self.room.people();
        if let Some(mut person) = people.waiting.remove(&self.number) {
            person.token = token;
            person.since = Instant::now();
            people.served.insert(self.number, person);
        }
        self.room.show(&people);
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut people = self.room.people();
        people.waiting.remove(&self.number);
        people.served.remove(&self.number);
        self.room.show(&people);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_counted_until_it_is_given_up() {
        let room = WaitingRoom::new(2);
        let first = room.enter(Some(Strategy::Mutex), "a").expect("room");
        let second = room.enter(Some(Strategy::Mutex), "b").expect("room");
        assert!(room.enter(Some(Strategy::Mutex), "c").is_err());

        first.served(7);
        let present = room.present(Strategy::Mutex);
        assert_eq!((present.serving, present.waiting), (1, 1));
        assert_eq!((present.served[0].buyer.as_str(), present.served[0].token), ("a", 7));
        assert_eq!(present.next, ["b"]);
        assert_eq!(room.present(Strategy::Fair), Present::default());

        drop((first, second));
        assert_eq!(room.present(Strategy::Mutex), Present::default());
        assert!(room.enter(None, "c").is_ok());
    }
}
