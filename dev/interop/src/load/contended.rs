//! The objects that the load contends for.

use crate::holding::Kind;

/// How many may hold an object at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    /// One holder.
    One,
    /// Any number of readers, while there is no writer.
    Readers,
    /// This number of holders.
    Permits(usize),
}

/// An object that the load contends for.
#[derive(Debug, Clone)]
pub struct Contended {
    /// How it is held.
    pub kind: Kind,
    /// Its name.
    pub name: String,
    /// How many may hold it.
    pub limit: Limit,
}

impl Contended {
    /// Parses `KIND:NAME` or `KIND:NAME:PERMITS`. A read-write lock gives two entries, one per side.
    ///
    /// # Panics
    ///
    /// If there is no such kind.
    #[must_use]
    pub fn read(text: &str) -> Vec<Self> {
        let parts: Vec<&str> = text.split(':').collect();
        let entry = |word: &str, limit| Self {
            kind: word.parse().unwrap_or_else(|error| panic!("{text}: {error}")),
            name: parts[1].to_owned(),
            limit,
        };

        match parts[..] {
            ["rwlock", _] => vec![entry("read", Limit::Readers), entry("write", Limit::One)],
            [kind, _] => vec![entry(kind, Limit::One)],
            [kind, _, permits] => {
                let permits = permits.parse().unwrap_or_else(|error| panic!("{text}: {error}"));
                vec![entry(kind, Limit::Permits(permits))]
            }
            _ => panic!("no object: {text}"),
        }
    }

    /// The names under which the history records a hold. A multi mutex has several.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        self.name.split('+').map(str::to_owned).collect()
    }
}
