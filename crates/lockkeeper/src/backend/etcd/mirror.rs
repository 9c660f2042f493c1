//! A *mirror*: a local copy of the keys of one name, which an etcd watch keeps current (see `feed.rs`).
//!
//! All local waiters and holders of the name share one mirror. It serves two purposes:
//!
//! - Callers wait on it for the removal of certain entries (`KeyMirror::watch`). So one etcd watch serves them all, and
//!   a change wakes only the callers that it concerns.
//! - It saves reading a long queue from the server. A request then fetches only a *census*: the number of the name's
//!   keys, and the revision at which they were counted. The caller waits until the mirror agrees with that census, and
//!   reads the keys from the mirror.

use std::mem::take;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::select_all;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::keys::{self, StoredKey};
use super::messages::{KeyEvent, KeyValue};
use crate::backend::session::snapshot::{Entry, Role, SHORT_QUEUE, excerpt};
use crate::backend::session::store::WatchEvent;
use crate::base::lock;
use crate::base::owner::Owner;
use crate::base::random::{HashMap, HashSet};
use crate::engine::{Cause, StepError};

#[derive(Debug, Default)]
pub(super) struct KeyMirror {
    pub(super) prefix: String,
    state: Mutex<MirroredKeys>,
    /// Is notified when events were applied, and when the mirror ends.
    progress: Notify,
}

#[derive(Debug, Default)]
struct MirroredKeys {
    phase: MirrorPhase,
    /// The revision up to which `keys` is current, once they are loaded. Only a change of this name raises it.
    revision: Option<i64>,
    /// The revision of this client's last write under the name. A read waits until the mirror includes that write.
    written: Option<i64>,
    /// Each key with its stored value, and the parsed entry if it is one.
    keys: HashMap<Vec<u8>, (KeyValue, Option<Entry>)>,
    /// Wakes the callers that watch a key. The sender is dropped at the next change of that key.
    wakers: HashMap<Vec<u8>, watch::Sender<()>>,
}

#[derive(Debug, Default)]
enum MirrorPhase {
    /// The server has not confirmed the watch yet.
    #[default]
    Requested,
    /// The watch runs, and the keys are being read. The events that arrive meanwhile are kept here.
    Loading(Vec<KeyEvent>),
    /// The keys are loaded, and each event is applied at once.
    Live,
    /// The watch has failed or was cancelled, so the copy is useless.
    Ended(StepError),
}

/// What a request has found out about a name without reading all its keys: enough to tell whether a mirror is current.
///
/// The mirror's revision alone cannot show that. It rises only with changes of this name, while the server's revision
/// rises with every write to any key.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyCensus {
    /// The server's revision at the request.
    pub(super) revision: i64,
    /// How many keys the name had at that revision.
    pub(super) keys: i64,
    /// A revision at which the name is known to have changed. The mirror must reach at least this revision.
    ///
    /// The number of keys alone cannot show that a mirror is current. One that has missed an addition and a deletion
    /// has the right number too. So the request normally sets this field to the revision of the name's newest key:
    ///
    /// - A mirror that has reached this revision has every addition, and can lack only deletions.
    /// - Each missed deletion leaves it with a key too many. So if the number is right, it has missed nothing.
    pub(super) changed: Option<i64>,
}

/// What a read of a mirror returns.
#[derive(Debug)]
pub(super) struct MirrorCopy {
    pub(super) revision: i64,
    pub(super) keys: Vec<KeyValue>,
    /// How many permits were only counted, and left out of `keys`.
    pub(super) older_permits: usize,
}

impl KeyMirror {
    pub(super) fn new(prefix: &str) -> Self {
        Self {
            prefix: prefix.to_owned(),
            ..Self::default()
        }
    }

    pub(super) fn begin_loading(&self) {
        let mut state = lock(&self.state);
        if matches!(state.phase, MirrorPhase::Requested) {
            state.phase = MirrorPhase::Loading(Vec::new());
        }
    }

    /// Fills the mirror with all keys, which were read at `revision` after the watch had started. Then applies the
    /// events that have arrived since.
    pub(super) fn load(&self, revision: i64, keys: Vec<KeyValue>) {
        let early = {
            let mut state = lock(&self.state);
            let MirrorPhase::Loading(early) = &mut state.phase else {
                return;
            };
            let early = take(early);

            // Callers may already be waiting in `watch`. Clearing `wakers` below wakes them, so that they check the
            // loaded keys.
            state.phase = MirrorPhase::Live;
            state.revision = Some(revision);
            for stored in keys {
                state.insert(&self.prefix, stored);
            }
            state.wakers.clear();
            early
        };
        self.apply(early);
    }

    /// Applies events of the etcd watch, and skips those that the keys already include.
    ///
    /// One transaction can cause several events with the same revision. They must all come in one call, because a later
    /// call would skip the rest as already included.
    pub(super) fn apply(&self, events: Vec<KeyEvent>) {
        let state = &mut *lock(&self.state);
        if let MirrorPhase::Loading(early) = &mut state.phase {
            return early.extend(events);
        }

        let known = state.revision;
        for KeyEvent { is_deletion, kv } in events.into_iter().filter(|event| Some(event.kv.mod_revision) > known) {
            state.revision = Some(kv.mod_revision);
            state.wakers.remove(&kv.key);
            if is_deletion {
                state.keys.remove(&kv.key);
            } else {
                state.insert(&self.prefix, kv);
            }
        }

        self.progress.notify_waiters();
    }

    /// Fails all current and later waits.
    pub(super) fn end(&self, error: StepError) {
        let mut state = lock(&self.state);
        state.phase = MirrorPhase::Ended(error);
        state.wakers.clear();
        self.progress.notify_waiters();
    }

    pub(super) fn has_ended(&self) -> bool {
        lock(&self.state).check().is_err()
    }

    /// Whether the name has more than `SHORT_QUEUE` keys. Reads then take the keys from this mirror, instead of
    /// fetching them from the server.
    pub(super) fn is_long(&self) -> bool {
        lock(&self.state).keys.len() > SHORT_QUEUE
    }

    /// Notes that this client has changed the name at `revision`.
    pub(super) fn note_write(&self, revision: i64) {
        let mut state = lock(&self.state);
        state.written = state.written.max(Some(revision));
    }

    /// Waits until the keys are loaded, and returns their revision.
    pub(super) async fn revision(&self, reply_timeout: Duration) -> Result<i64, StepError> {
        self.catch_up(reply_timeout, |state| state.revision).await
    }

    /// Returns the keys, once they agree with the census and include this client's own writes.
    pub(super) async fn read(
        &self,
        census: KeyCensus,
        excerpt_for: Option<&Owner>,
        reply_timeout: Duration,
    ) -> Result<MirrorCopy, StepError> {
        let changed = census.changed.max(lock(&self.state).written);
        self.catch_up(reply_timeout, |state| {
            let revision = state.revision?;
            // A mirror at or past the census's revision is current. One with a lower revision may be current too, if
            // only other names have changed since. The number of keys then decides (see `KeyCensus`).
            let agrees = revision >= census.revision || usize::try_from(census.keys) == Ok(state.keys.len());
            (changed.is_none_or(|changed| revision >= changed) && agrees)
                .then(|| state.copy(&self.prefix, revision, excerpt_for))
        })
        .await
    }

    /// Calls `read` after each change of the mirror, until it returns a value.
    ///
    /// `read` must wait only for changes that the server has already made, so that their events are on their way. If no
    /// event arrives within `reply_timeout`, the etcd watch has therefore stalled, and the mirror ends.
    async fn catch_up<T>(
        &self,
        reply_timeout: Duration,
        read: impl Fn(&MirroredKeys) -> Option<T>,
    ) -> Result<T, StepError> {
        loop {
            let progress = self.progress.notified();
            {
                let state = lock(&self.state);
                state.check()?;
                if let Some(found) = read(&state) {
                    return Ok(found);
                }
            }

            // This timeout does not apply while the keys are loading, because those requests have timeouts of their
            // own.
            if timeout(reply_timeout, progress).await.is_err()
                && !matches!(lock(&self.state).phase, MirrorPhase::Loading(_))
            {
                self.end(StepError::none(Cause::NoReply("watch event".to_owned(), reply_timeout)));
            }
        }
    }

    /// Waits until one of the `watched` entries is gone. They all existed at the revision `seen`.
    ///
    /// If `watched` is empty, it waits for any change of the name after `seen`.
    pub(super) async fn watch(&self, seen: i64, watched: &[Entry]) -> Result<WatchEvent, StepError> {
        loop {
            let progress = self.progress.notified();
            let mut wakers = Vec::new();
            {
                let mut state = lock(&self.state);
                state.check()?;
                if let Some(event) = state.event_after(seen, watched) {
                    return Ok(event);
                }

                for entry in watched {
                    let key = StoredKey::of(entry).key.into();
                    wakers.push(state.wakers.entry(key).or_default().subscribe());
                }
            }

            if wakers.is_empty() {
                progress.await;
            } else {
                drop(select_all(wakers.iter_mut().map(|waker| waker.changed().boxed())).await);
            }
        }
    }
}

impl MirroredKeys {
    fn check(&self) -> Result<(), StepError> {
        match &self.phase {
            MirrorPhase::Ended(error) => Err(error.clone()),
            _ => Ok(()),
        }
    }

    fn insert(&mut self, prefix: &str, stored: KeyValue) {
        let entry = keys::parse(prefix, stored.clone()).into_entry();
        self.keys.insert(stored.key.clone(), (stored, entry));
    }

    fn entries(&self) -> impl Iterator<Item = &Entry> + Clone {
        self.keys.values().filter_map(|(_, entry)| entry.as_ref())
    }

    /// Copies the keys, or only those that matter to the owner id `excerpt_for`.
    fn copy(&self, prefix: &str, revision: i64, excerpt_for: Option<&Owner>) -> MirrorCopy {
        let has_record = self.keys.contains_key(keys::record_key(prefix).as_bytes());
        let (keys, older_permits) = match excerpt_for {
            Some(owner) if has_record => {
                let keys = self.without_older_permits(owner);
                let older_permits = self.keys.len() - keys.len();
                (keys, older_permits)
            }
            // An excerpt consists of entries, and would hide any other key.
            Some(owner) if self.entries().count() == self.keys.len() => {
                let stored = |entry| self.keys[StoredKey::of(entry).key.as_bytes()].0.clone();
                (excerpt(&self.entries(), owner).into_iter().map(stored).collect(), 0)
            }
            _ => (self.keys.values().map(|(stored, _)| stored.clone()).collect(), 0),
        };
        MirrorCopy {
            revision,
            keys,
            older_permits,
        }
    }

    /// All keys but the permits that are older than those of `owner`.
    fn without_older_permits(&self, owner: &Owner) -> Vec<KeyValue> {
        let ids: HashSet<_> = owner.permits().collect();
        let permits = self.entries().filter(|entry| entry.role == Role::Permit);
        let own = permits.filter(|permit| ids.contains(permit.owner.as_str()));
        let first_own = own.map(|permit| permit.position).min().unwrap_or(i64::MAX);

        let is_older = |entry: &Entry| entry.role == Role::Permit && entry.position < first_own;
        let kept = self
            .keys
            .values()
            .filter(|(_, entry)| !entry.as_ref().is_some_and(is_older));
        kept.map(|(stored, _)| stored.clone()).collect()
    }

    /// The event with which `KeyMirror::watch` returns, or `None` if it must keep waiting.
    ///
    /// A waiter watches the entry ahead of it and then its own, and a holder watches only its own entries. So the last
    /// of `watched` is always the caller's.
    fn event_after(&self, seen: i64, watched: &[Entry]) -> Option<WatchEvent> {
        let revision = self.revision.filter(|revision| *revision > seen)?;
        let Some(own) = watched.last() else {
            return Some(WatchEvent::Changed);
        };

        // There are three cases:
        // - No entry is gone, so `?` returns `None`.
        // - An entry after the first is gone. That is one of the caller's own, so the caller must read the name again.
        // - Only the first is gone, which for a waiter is the entry ahead. The event is then `FirstRemoved`.
        if watched.iter().rposition(|entry| self.is_gone(entry))? > 0 {
            return Some(WatchEvent::Changed);
        }

        // `none_ahead` says that the waiter is now first in the queue, so that it can take the lock without another
        // read. It is set only for a waiter of a mutex or an election, which watches exactly two entries.
        let is_exclusive = watched.len() == 2 && matches!(own.role, Role::Mutex | Role::Candidate);
        Some(WatchEvent::FirstRemoved {
            revision: Some(revision.cast_unsigned()),
            none_ahead: is_exclusive && self.entries().all(|other| other.position >= own.position),
        })
    }

    /// An entry can be gone although its etcd key exists, because a later entry may reuse that key. The later entry
    /// is recognised in one of two ways:
    ///
    /// - If Lockkeeper wrote it, it has another value. `Entry::key` contains the etcd key and the value, so it
    ///   differs.
    /// - If etcd's Go client wrote it, which shares these locks, it has another position in the queue.
    fn is_gone(&self, entry: &Entry) -> bool {
        let now = self
            .keys
            .get(StoredKey::of(entry).key.as_bytes())
            .and_then(|(_, now)| now.as_ref());
        now.is_none_or(|now| now.key != entry.key || now.position != entry.position)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn stored(key: &str, revision: i64) -> KeyValue {
        KeyValue {
            key: key.into(),
            create_revision: revision,
            mod_revision: revision,
            value: Vec::new(),
            lease: 1,
        }
    }

    /// A mirror of three entries, and then of the events. A negative revision stands for a deletion.
    fn mirror_after(events: &[(&str, i64)]) -> (KeyMirror, Vec<Entry>) {
        let mirror = KeyMirror::new("");
        mirror.begin_loading();
        mirror.load(4, vec![stored("a", 2), stored("b", 3), stored("own", 4)]);
        let watched = ["b", "own"].map(|key| lock(&mirror.state).keys[key.as_bytes()].1.clone().unwrap());

        let event = |&(key, revision): &(&str, i64)| KeyEvent {
            is_deletion: revision < 0,
            kv: stored(key, revision.abs()),
        };
        mirror.apply(events.iter().map(event).collect());
        (mirror, watched.into())
    }

    fn event_after(events: &[(&str, i64)]) -> Option<WatchEvent> {
        let (mirror, watched) = mirror_after(events);
        lock(&mirror.state).event_after(4, &watched)
    }

    #[test]
    fn only_later_deletions_of_all_entries_ahead_grant() {
        assert!(event_after(&[("b", -1), ("a", -5)]).is_none());

        let event = event_after(&[("a", -1), ("b", -5)]);
        assert_matches!(
            event,
            Some(WatchEvent::FirstRemoved {
                revision: Some(5),
                none_ahead: false
            })
        );

        let event = event_after(&[("a", -5), ("b", -6)]);
        assert_matches!(
            event,
            Some(WatchEvent::FirstRemoved {
                revision: Some(6),
                none_ahead: true
            })
        );

        let event = event_after(&[("a", -5), ("b", -6), ("own", -6)]);
        assert_matches!(event, Some(WatchEvent::Changed));
    }

    #[test]
    fn a_reused_key_is_another_entry() {
        let event = event_after(&[("a", -5), ("b", -6), ("b", 8)]);
        assert_matches!(
            event,
            Some(WatchEvent::FirstRemoved {
                revision: Some(8),
                none_ahead: true
            })
        );
    }

    #[test]
    async fn a_read_waits_for_the_census_and_for_the_sessions_own_write() {
        for (keys, changed, written, is_ready) in [
            (3, None, 4, true),
            (2, None, 4, false),
            (3, Some(5), 4, false),
            (3, None, 5, false),
        ] {
            let mirror = mirror_after(&[]).0;
            let revision = 9;
            mirror.note_write(written);

            let read = mirror.read(
                KeyCensus {
                    revision,
                    keys,
                    changed,
                },
                None,
                Duration::from_secs(1),
            );
            assert_eq!(read.now_or_never().is_some(), is_ready, "{keys} {changed:?} {written}");
        }
    }
}
