//! The in-memory model of a sorted set. As on Redis, no query visits all members.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

/// Members with scores, in the order of their scores, and then of their text.
#[derive(Clone, Default)]
#[cfg_attr(test, derive(Debug))]
pub(crate) struct SortedSet {
    scores: BTreeMap<Arc<str>, i64>,
    /// A deque, because unlike a tree it gives a member's rank. Most changes are near one of its ends.
    order: VecDeque<(i64, Arc<str>)>,
}

impl SortedSet {
    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    pub(crate) fn score(&self, member: &str) -> Option<i64> {
        self.scores.get(member).copied()
    }

    /// How many members precede this one.
    pub(crate) fn rank(&self, member: &str) -> Option<usize> {
        Some(self.position(self.score(member)?, member))
    }

    /// Adds a member, or changes its score.
    pub(crate) fn insert(&mut self, member: &str, score: i64) {
        self.remove(member);
        let member: Arc<str> = member.into();
        self.order
            .insert(self.position(score, &member), (score, Arc::clone(&member)));
        self.scores.insert(member, score);
    }

    /// Removes a member, and returns its score.
    pub(crate) fn remove(&mut self, member: &str) -> Option<i64> {
        let score = self.scores.remove(member)?;
        self.order.remove(self.position(score, member));
        Some(score)
    }

    /// Removes the members with these scores, and returns their number.
    pub(crate) fn remove_range(&mut self, scores: RangeInclusive<i64>) -> usize {
        let ranks = self.ranks(scores);
        for (_, member) in self.order.drain(ranks.clone()) {
            self.scores.remove(&member);
        }
        ranks.len()
    }

    /// The members with these scores, lowest first.
    pub(crate) fn range(
        &self,
        scores: RangeInclusive<i64>,
    ) -> impl DoubleEndedIterator<Item = (i64, &str)> + ExactSizeIterator {
        let entries = self.order.range(self.ranks(scores));
        entries.map(|(score, member)| (*score, &**member))
    }

    /// All members, lowest score first.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = (i64, &str)> + ExactSizeIterator {
        self.order.iter().map(|(score, member)| (*score, &**member))
    }

    fn ranks(&self, scores: RangeInclusive<i64>) -> Range<usize> {
        let start = self.order.partition_point(|(score, _)| score < scores.start());
        let end = self.order.partition_point(|(score, _)| score <= scores.end());
        start..end.max(start)
    }

    fn position(&self, score: i64, member: &str) -> usize {
        self.order
            .partition_point(|entry| (entry.0, &*entry.1) < (score, member))
    }
}

impl FromIterator<(String, i64)> for SortedSet {
    fn from_iter<I: IntoIterator<Item = (String, i64)>>(entries: I) -> Self {
        let mut set = Self::default();
        for (member, score) in entries {
            set.insert(&member, score);
        }
        set
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::SortedSet;

    #[test]
    fn it_agrees_with_a_map_that_is_sorted_for_each_query() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut set = SortedSet::default();
        let mut map = BTreeMap::new();

        for _ in 0..2_000 {
            let member = random.u8(..30).to_string();
            let score = random.i64(-5..10);
            let scores = score..=score + random.i64(-2..3);
            match random.u8(..10) {
                0 => {
                    let removed = map.extract_if(.., |_, score| scores.contains(score)).count();
                    assert_eq!(set.remove_range(scores.clone()), removed);
                }
                1..4 => assert_eq!(set.remove(&member), map.remove(&member)),
                _ => {
                    set.insert(&member, score);
                    map.insert(member.clone(), score);
                }
            }

            let mut sorted: Vec<_> = map.iter().map(|(member, score)| (*score, &**member)).collect();
            sorted.sort_unstable();
            assert_eq!(set.iter().collect::<Vec<_>>(), sorted);
            assert_eq!(set.rank(&member), sorted.iter().position(|entry| entry.1 == member));

            sorted.retain(|(score, _)| scores.contains(score));
            assert_eq!(set.range(scores).collect::<Vec<_>>(), sorted);
        }
    }
}
