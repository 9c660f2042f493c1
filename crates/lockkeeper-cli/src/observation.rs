//! What matches a pattern, as it changes: new names are looked for now and then, known ones each time.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use lockkeeper::{Error, Keeper, Scan};
use tokio::time::Instant;

use crate::commands::show::report;
use crate::output::{LockReport, LockState};

/// A walk through all keys may take one part in so many of the time: the rest belongs to those who use the server.
const SHARE: u32 = 5;
/// How many known names are asked about at the same time.
const TOGETHER: usize = 16;

/// What was there at one look, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// The locks.
    pub locks: BTreeMap<String, LockReport>,
    /// Whether there are more than were asked for.
    pub more: bool,
}

impl View {
    /// Reads everything there is to the end of the scan, or to the limit.
    ///
    /// # Errors
    ///
    /// Those of [`Scan::next`].
    pub async fn read(mut scan: Scan, limit: usize) -> Result<Self, Error> {
        let mut view = Self::default();
        while let Some(found) = scan.next().await? {
            if view.locks.len() >= limit {
                view.more = true;
                break;
            }
            view.locks.insert(found.name.clone(), report(&found));
        }
        Ok(view)
    }
}

/// Looks at a deployment again and again.
#[derive(Debug)]
pub struct Observation {
    keeper: Keeper,
    pattern: String,
    limit: usize,
    every: Duration,
    view: View,
    walk_at: Instant,
}

impl Observation {
    /// An observation that has not looked yet.
    ///
    /// # Errors
    ///
    /// [`Error::Name`] for a pattern that cannot be one.
    pub fn new(keeper: Keeper, pattern: &str, limit: u32, every: Duration) -> Result<Self, Error> {
        keeper.scan(pattern)?;
        Ok(Self {
            keeper,
            pattern: pattern.to_owned(),
            limit: usize::try_from(limit).unwrap_or(usize::MAX),
            every,
            view: View::default(),
            walk_at: Instant::now(),
        })
    }

    /// Looks once. Names that are known are asked about each time; all keys are walked through as often as their number allows.
    ///
    /// # Errors
    ///
    /// Those of [`Scan::next`]. What was seen before stays.
    pub async fn look(&mut self) -> Result<&View, Error> {
        let begun = Instant::now();
        if begun >= self.walk_at {
            self.view = View::read(self.keeper.scan(&self.pattern)?, self.limit).await?;
            self.walk_at = Instant::now() + (begun.elapsed() * (SHARE - 1)).max(self.every);
        } else {
            self.refresh().await?;
        }
        Ok(&self.view)
    }

    /// Rests until the next look is due.
    pub async fn rest(&self) {
        tokio::time::sleep(self.every).await;
    }

    async fn refresh(&mut self) -> Result<(), Error> {
        let names: Vec<_> = self.view.locks.keys().cloned().collect();
        for names in names.chunks(TOGETHER) {
            let found = join_all(names.iter().map(|name| self.keeper.inspect(name))).await;
            for (name, found) in names.iter().zip(found) {
                let found = found?;
                if found.kind.is_some() {
                    self.view.locks.insert(name.clone(), report(&found));
                } else {
                    self.view.locks.remove(name);
                }
            }
        }
        Ok(())
    }
}

/// What changed of a name between two looks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    /// It was not there before.
    There,
    /// Holders, waiters, numbers or the token are others.
    Changed,
    /// It is there no more.
    Gone,
}

/// What changed from one view to the next, apart from time that passes. What is gone is told as it was.
#[must_use]
pub fn changes<'a>(before: &'a View, now: &'a View) -> Vec<(Change, &'a LockReport)> {
    let gone = before.locks.iter().filter(|(name, _)| !now.locks.contains_key(*name));
    let gone = gone.map(|(_, lock)| (Change::Gone, lock));
    let present = now
        .locks
        .iter()
        .filter_map(|(name, lock)| match before.locks.get(name) {
            None => Some((Change::There, lock)),
            Some(earlier) if timeless(earlier) != timeless(lock) => Some((Change::Changed, lock)),
            Some(_) => None,
        });
    gone.chain(present).collect()
}

/// A report without the times that only pass.
fn timeless(lock: &LockReport) -> LockReport {
    let mut lock = lock.clone();
    for left in lock.holders.iter_mut().map(|holder| &mut holder.ttl_ms) {
        *left = left.map(|_| 0);
    }
    for left in lock.waiters.iter_mut().map(|waiter| &mut waiter.ttl_ms) {
        *left = left.map(|_| 0);
    }
    if lock.state == LockState::Cooldown {
        lock.cooldown_ms = Some(0);
    }
    lock
}

#[cfg(test)]
mod tests {
    use super::{Change, Observation, View, changes};
    use lockkeeper::Keeper;
    use std::time::Duration;

    const OFTEN: Duration = Duration::from_millis(1);

    #[tokio::test]
    async fn what_comes_changes_and_goes_is_told_and_time_that_passes_is_not() {
        let keeper = Keeper::embedded();
        let mut observation = Observation::new(keeper.clone(), "o:*", 10, OFTEN).expect("a pattern");
        assert_eq!(observation.look().await.expect("a look"), &View::default());
        let mut before = View::default();
        let mut told = async || {
            observation.rest().await;
            let now = observation.look().await.expect("a look").clone();
            let told = changes(&before, &now).into_iter();
            let told: Vec<_> = told.map(|(change, lock)| (change, lock.name.clone())).collect();
            before = now;
            told
        };
        // A walk through all keys comes when it is due: only then new names are met.
        let mut next = async || {
            for _ in 0..10_000 {
                let told = told().await;
                if !told.is_empty() {
                    return told;
                }
            }
            panic!("nothing is told");
        };
        let just = |change| [(change, "o:1".to_owned())];
        let guard = keeper.mutex("o:1").lock().await.expect("it is free");
        assert_eq!(next().await, just(Change::There));
        guard.unlock().await.expect("held");
        let _other = keeper.mutex("o:1").lock().await.expect("it is free");
        assert_eq!(next().await, just(Change::Changed));
        keeper.mutex("o:1").force_unlock().await.expect("held");
        assert_eq!(next().await, just(Change::Gone));
    }

    #[tokio::test]
    async fn time_that_passes_is_no_change() {
        let keeper = Keeper::embedded();
        let _guard = keeper.mutex("o:1").lock().await.expect("it is free");
        let mut observation = Observation::new(keeper.clone(), "*", 10, OFTEN).expect("a pattern");
        let before = observation.look().await.expect("a look").clone();
        let left = |view: &View| view.locks["o:1"].holders[0].ttl_ms;
        loop {
            observation.rest().await;
            let now = observation.look().await.expect("a look");
            assert_eq!(changes(&before, now), []);
            if left(now) < left(&before) {
                return;
            }
        }
    }

    #[tokio::test]
    async fn no_more_than_the_limit_is_kept() {
        let keeper = Keeper::embedded();
        let mut guards = Vec::new();
        for number in 0..5 {
            guards.push(keeper.mutex(format!("o:{number}")).lock().await.expect("it is free"));
        }
        for (limit, kept, more) in [(4, 4, true), (5, 5, false)] {
            let mut observation = Observation::new(keeper.clone(), "*", limit, OFTEN).expect("a pattern");
            let view = observation.look().await.expect("a look");
            assert_eq!((view.locks.len(), view.more), (kept, more));
        }
    }
}
