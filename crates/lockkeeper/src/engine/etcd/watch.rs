//! Waits for the changes of a name, and decides what they mean for a waiter.

use std::sync::Arc;

use tokio::runtime::Handle;

use super::client::EtcdClient;
use super::feed::{FeedFilter, FeedHistory, Feeds};
use crate::base::name::Name;
use crate::engine::consensus::session::WatchEvent;
use crate::engine::consensus::snapshot::{Entry, Role, Snapshot};
use crate::engine::{StepError, task};

/// A waiter with more entries ahead does not remember them, and reads the name when its turn may have come.
const MAX_ENTRIES_AHEAD: usize = 128;

/// The state of one call of `Session::watch`.
pub(super) struct EntryWatch {
    name: Name,
    /// All changes up to this revision have been applied.
    revision: i64,
    watched: Vec<Entry>,
    /// The keys and positions of the remaining entries ahead of the waiter, if their removal is all it waits for.
    ahead: Option<Vec<(String, i64)>>,
}

impl EntryWatch {
    pub(super) fn new(seen: Snapshot, watched: Vec<Entry>) -> Self {
        let (mut entries, mut ahead) = (seen.entries, None);
        if let [_, own] = &watched[..] {
            entries.retain(|entry| entry.position < own.position);
            // No entry ever takes over the position of one of these.
            let is_exclusive = |entry: &Entry| matches!(entry.role, Role::Mutex | Role::Candidate);
            if entries.len() <= MAX_ENTRIES_AHEAD && entries.iter().chain(&watched).all(is_exclusive) {
                ahead = Some(entries.into_iter().map(|entry| (entry.key, entry.position)).collect());
            }
        }
        Self {
            name: seen.name,
            revision: seen.revision.cast_signed(),
            watched,
            ahead,
        }
    }

    pub(super) async fn wait(mut self, client: Arc<EtcdClient>, feeds: Arc<Feeds>) -> Result<WatchEvent, StepError> {
        let only_deletions = !self.watched.is_empty();
        let prefix = client.root.prefix(&self.name);
        let mut feed = feeds.subscribe(&client, FeedFilter { prefix, only_deletions });
        loop {
            let is_news = |history: &FeedHistory| {
                let last = history.events.back().map(|event| event.mod_revision);
                history.complete_after.max(last) > Some(self.revision)
            };
            let has_gap = {
                let history = feed
                    .wait_for(is_news)
                    .await
                    .map_err(|_| StepError::not_sent("the watch stream ended"))?;
                if !only_deletions {
                    return Ok(WatchEvent::Changed);
                }
                let has_gap = history.complete_after > Some(self.revision);
                if !has_gap && let Some(event) = self.apply_deletions(&history) {
                    return Ok(event);
                }
                has_gap
            };
            if has_gap {
                // The caller may stop polling this future, and a request must not stall while it holds a lock.
                let (client, name) = (Arc::clone(&client), self.name.clone());
                let read = task::request_on(&Handle::current(), async move { client.read_name(&name, false).await });
                if let Some(event) = self.apply_snapshot(&read.await?) {
                    return Ok(event);
                }
            }
        }
    }

    fn apply_deletions(&mut self, history: &FeedHistory) -> Option<WatchEvent> {
        let start = history
            .events
            .partition_point(|event| event.mod_revision <= self.revision);
        let is_gone = |key: &str, _| history.events.range(start..).any(|event| event.key == key.as_bytes());
        self.advance(history.events.back()?.mod_revision, is_gone)
    }

    fn apply_snapshot(&mut self, now: &Snapshot) -> Option<WatchEvent> {
        // Go's client uses the same key again for its next entry.
        let is_gone = |key: &str, position| {
            !now.entries
                .iter()
                .any(|entry| entry.position == position && entry.key == key)
        };
        self.advance(now.revision.cast_signed(), is_gone)
    }

    /// Moves on to `revision`, by which the entries that `is_gone` accepts were removed.
    fn advance(&mut self, revision: i64, is_gone: impl Fn(&str, i64) -> bool) -> Option<WatchEvent> {
        self.revision = revision;
        if let Some(ahead) = &mut self.ahead {
            ahead.retain(|(key, position)| !is_gone(key, *position));
        }
        let revision = revision.cast_unsigned();
        Some(
            match self
                .watched
                .iter()
                .rposition(|entry| is_gone(&entry.key, entry.position))?
            {
                0 if self.ahead.as_ref().is_some_and(Vec::is_empty) => WatchEvent::AllAheadRemoved { revision },
                0 => WatchEvent::FirstRemoved { revision },
                _ => WatchEvent::Changed,
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::keys::{ParsedKey, parse};
    use super::super::messages::KeyValue;
    use super::*;

    fn stored(&(key, revision): &(&str, i64)) -> KeyValue {
        KeyValue {
            key: key.into(),
            create_revision: revision,
            mod_revision: revision,
            value: Vec::new(),
            lease: 1,
        }
    }

    fn snapshot(revision: u64, keys: &[(&str, i64)]) -> Snapshot {
        let entry = |key| match parse("", stored(key)) {
            ParsedKey::Entry(entry) => entry,
            _ => unreachable!(),
        };
        Snapshot {
            name: Name::new("name").unwrap(),
            revision,
            entries: keys.iter().map(entry).collect(),
            record: None,
        }
    }

    fn third_in_queue() -> EntryWatch {
        let seen = snapshot(4, &[("a", 2), ("b", 3), ("own", 4)]);
        EntryWatch::new(seen.clone(), seen.entries[1..].to_vec())
    }

    fn after_deleting(keys: &[(&str, i64)]) -> Option<WatchEvent> {
        third_in_queue().apply_deletions(&FeedHistory {
            complete_after: Some(0),
            events: keys.iter().map(stored).collect(),
        })
    }

    #[test]
    fn only_later_deletions_of_all_entries_ahead_grant() {
        assert!(after_deleting(&[("b", 1), ("a", 5)]).is_none());
        let event = after_deleting(&[("a", 1), ("b", 5)]);
        assert!(matches!(event, Some(WatchEvent::FirstRemoved { revision: 5 })));
        let event = after_deleting(&[("a", 5), ("b", 6)]);
        assert!(matches!(event, Some(WatchEvent::AllAheadRemoved { revision: 6 })));
        let event = after_deleting(&[("a", 5), ("b", 6), ("own", 6)]);
        assert!(matches!(event, Some(WatchEvent::Changed)));
    }

    #[test]
    fn a_reused_key_is_another_entry() {
        let event = third_in_queue().apply_snapshot(&snapshot(9, &[("own", 4), ("b", 8)]));
        assert!(matches!(event, Some(WatchEvent::AllAheadRemoved { revision: 9 })));
    }
}
