//! Random calls from two sessions. Each reply is written down without the parts that differ by chance, such as keys.
//!
//! The caller compares these lines between a store and its model. An `index` always selects one of `NAMES`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fastrand::Rng;

use super::promises::name;
use super::subject::{HOUR, Subject};
use crate::backend::session::snapshot::{Entry, MAX_TIMED_ENTRIES, Role, Snapshot};
use crate::backend::session::store::{ExpectedRecord, NameChange, NewEntry, RecordWrite, Session, WatchEvent};
use crate::base::owner::Owner;

pub(super) const SEED: u64 = 1;

const STEPS: usize = 250;

/// The names, and the roles that the engine mixes under each. The last two also have records.
const NAMES: [(&str, &[Role]); 5] = [
    ("mutex", &[Role::Mutex]),
    ("election", &[Role::Candidate]),
    ("rwlock", &[Role::Reader, Role::Writer]),
    ("semaphore", &[Role::Permit, Role::Applicant(2)]),
    ("barrier", &[Role::Participant]),
];

/// The first this many `NAMES` are locks.
const LOCKS: usize = 3;

struct Walk<'a> {
    subject: &'a Subject,
    random: Rng,
    sessions: [Arc<dyn Session>; 2],
    /// The session that makes the current call.
    caller: usize,
    last_owner: usize,
    names: [SeenName; NAMES.len()],
}

#[derive(Default)]
struct SeenName {
    latest: Option<Snapshot>,
    /// The entries of the latest snapshot, in an order that no store decides.
    entries: Vec<Entry>,
    /// An entry that is gone.
    gone: Option<Entry>,
    /// The versions that the record has had, in order.
    versions: Vec<u64>,
}

impl SeenName {
    /// Asserts that the snapshot is sorted and not older than the latest one, and makes it the latest.
    fn check_and_record(&mut self, snapshot: &Snapshot) {
        assert!(
            snapshot.entries.is_sorted_by_key(|entry| entry.position),
            "{snapshot:?}"
        );

        let mut entries = snapshot.entries.clone();
        entries.sort_by_cached_key(|entry| (entry.owner.as_str().to_owned(), entry.role.word()));
        let keys = |entries: &[Entry]| BTreeSet::from_iter(entries.iter().map(|entry| entry.key.clone()));
        let old_keys = keys(&self.entries);
        let new_keys = keys(&entries);

        // The revision never falls, and rises if the entries have changed. An empty name is exempt:
        // ZooKeeper reports 0 for a name whose parent is gone, from which no grant takes a token.
        if let Some(last) = self.latest.as_ref().filter(|_| !entries.is_empty()) {
            let least = last.revision + u64::from(old_keys != new_keys);
            assert!(snapshot.revision >= least, "{snapshot:?} after {last:?}");
        }

        if let Some(gone) = self.entries.iter().find(|old| !new_keys.contains(&old.key)) {
            self.gone = Some(gone.clone());
        }

        if let Some(record) = &snapshot.record
            && self.versions.last() != Some(&record.version)
        {
            assert!(self.versions.last() < Some(&record.version), "{snapshot:?}");
            self.versions.push(record.version);
        }

        self.entries = entries;
        self.latest = Some(snapshot.clone());
    }

    /// The labels of the entries, grouped by position. The session's own entries are marked.
    fn describe_queue(&self, session: &dyn Session) -> Vec<Vec<String>> {
        let mut queue = BTreeMap::<_, Vec<_>>::new();
        for entry in &self.entries {
            // ZooKeeper numbers the permits and the applicants apart.
            let group = (entry.role == Role::Permit, entry.position);
            let own = if session.has_added(entry) { " (own)" } else { "" };
            queue.entry(group).or_default().push(label(entry) + own);
        }
        queue.into_values().collect()
    }
}

/// Returns one line for each step.
pub(super) async fn run(subject: &Subject, seed: u64) -> Vec<String> {
    let mut walk = Walk {
        subject,
        random: Rng::with_seed(seed),
        sessions: [subject.open().await, subject.open().await],
        caller: 0,
        last_owner: 0,
        names: Default::default(),
    };

    let mut lines = Vec::new();
    for _ in 0..STEPS {
        walk.caller = walk.random.usize(..2);
        let index = walk.random.usize(..NAMES.len());
        let line = match walk.random.u8(..40) {
            0..22 => walk.commit(index).await,
            22..27 => walk.remove(index).await,
            27..30 => walk.inspect(index).await,
            30..34 => walk.watch(index % LOCKS).await,
            34..37 => walk.add_mark().await,
            37..39 => walk.entries().await,
            _ => walk.reopen().await,
        };
        lines.push(format!("session {}: {line}", walk.caller));
    }

    for session in walk.sessions {
        session.close().await.unwrap();
    }
    lines
}

fn label(entry: &Entry) -> String {
    format!("{:?} {}", entry.role, entry.owner.as_str())
}

impl Walk<'_> {
    fn session(&self) -> Arc<dyn Session> {
        Arc::clone(&self.sessions[self.caller])
    }

    fn one_in(&mut self, count: u8) -> bool {
        self.random.u8(..count) == 0
    }

    /// Some entries of a name, and sometimes one that is gone.
    fn some_entries(&mut self, index: usize) -> Vec<Entry> {
        let SeenName { entries, gone, .. } = &self.names[index];
        let mut chosen: Vec<_> = entries.iter().filter(|_| self.random.u8(..4) == 0).cloned().collect();
        chosen.extend(gone.clone().filter(|_| self.random.u8(..6) == 0));
        chosen
    }

    fn change(&mut self, index: usize) -> NameChange {
        let (text, roles) = NAMES[index];
        let mut change = NameChange::of(&name(text));

        // A change usually adds one entry, and sometimes none or two.
        for _ in 0..[0, 1, 1, 1, 2][self.random.usize(..5)] {
            self.last_owner += 1;
            let owner = Owner::from_text(&format!("o{:03}", self.last_owner));
            let mut new = NewEntry::new(&owner, roles[self.random.usize(..roles.len())]);
            new.text = (new.role == Role::Candidate).then(|| format!("text {}", self.last_owner).into());
            if matches!(new.role, Role::Reader | Role::Writer) && self.one_in(4) {
                new.position = self.random.choice(&self.names[index].entries).map(|old| old.position);
            }
            change.add.push(new);
        }

        if self.one_in(3) {
            change.remove = self.some_entries(index);
        }
        change.if_empty = !change.add.is_empty() && self.one_in(4);

        // Most changes of a semaphore or a barrier expect a version of the record, sometimes an outdated one.
        if index >= LOCKS && !self.one_in(4) {
            let is_stale = self.one_in(4);
            let SeenName { latest, versions, .. } = &self.names[index];
            let current = latest.as_ref().and_then(|seen| Some(seen.record.as_ref()?.version));
            let stale = versions.iter().copied().rfind(|version| Some(*version) != current);
            change.if_record = Some(ExpectedRecord::at(if is_stale { stale } else { current }));

            let text = format!("{text} number={}", self.random.u8(..));
            change.record = match self.random.u8(..5) {
                0 => None,
                1 => (change.if_record != Some(ExpectedRecord::Missing)).then_some(RecordWrite::Delete),
                2 => Some(RecordWrite::Ephemeral(text)),
                _ => Some(RecordWrite::Lasting(text)),
            };
        }

        change
    }

    async fn commit(&mut self, index: usize) -> String {
        let indices: Vec<_> = (index..NAMES.len()).take(if self.one_in(4) { 2 } else { 1 }).collect();
        let changes: Vec<_> = indices.iter().map(|&index| self.change(index)).collect();

        // A commit applies if the entries that it removes exist, and each record has the expected version.
        let is_met = |(change, &index): (&NameChange, &usize)| {
            let seen = &self.names[index];
            let version = seen.latest.as_ref().and_then(|it| Some(it.record.as_ref()?.version));
            let exists = |entry: &Entry| seen.entries.iter().any(|known| known.key == entry.key);
            change.remove.iter().all(exists) && change.if_record.is_none_or(|expected| expected.version() == version)
        };
        let are_met = changes.iter().zip(&indices).all(is_met);

        let committed = self.session().commit(&changes).await.unwrap();

        // It may still be refused if a change requires an empty name, which the walk does not predict.
        let may_refuse = changes.iter().any(|change| change.if_empty);
        assert!(
            committed.is_applied == are_met || (are_met && may_refuse),
            "{changes:?}"
        );

        let mut line = format!("commit, applied: {}", committed.is_applied);
        for ((change, snapshot), index) in changes.iter().zip(committed.snapshots).zip(indices) {
            for new in &change.add {
                let added = snapshot.entry_of(&new.owner);
                assert_eq!(added.is_some(), committed.is_applied, "{change:?}");
                let size = added.and_then(|entry| Some(entry.token?.size));
                // PostgreSQL hands out smaller blocks when it is busy.
                line += &format!(", {} has tokens: {:?}", new.owner.as_str(), size.map(|size| size >= 16));
            }

            // If the condition has failed, the snapshot may be partial.
            let whole = if change.if_empty {
                self.session().read(&change.name).await.unwrap()
            } else {
                snapshot
            };
            line += &self.observe(index, &whole);
        }
        line
    }

    /// Checks a snapshot against the last one of its name, and describes it.
    fn observe(&mut self, index: usize, snapshot: &Snapshot) -> String {
        let session = self.session();
        let seen = &mut self.names[index];
        seen.check_and_record(snapshot);

        let queue = seen.describe_queue(&*session);
        let record = snapshot
            .record
            .as_ref()
            .map(|record| (&record.text, seen.versions.len()));
        format!("; {}: {queue:?} {record:?}", NAMES[index].0)
    }

    async fn read(&mut self, index: usize) -> String {
        let snapshot = self.session().read(&name(NAMES[index].0)).await.unwrap();
        self.observe(index, &snapshot)
    }

    async fn remove(&mut self, index: usize) -> String {
        let entries = self.some_entries(index);
        let removed = self.session().remove(&entries).await.unwrap();
        format!("removed {removed} of {}{}", entries.len(), self.read(index).await)
    }

    async fn inspect(&mut self, index: usize) -> String {
        let snapshot = self.session().inspect(&name(NAMES[index].0)).await.unwrap();
        let is_of_other_session = |entry: &&Entry| !self.session().has_added(entry);

        // Only the first `MAX_TIMED_ENTRIES` report their time left. If entries at that border share a position, their
        // keys decide which of them do, so their times are left out.
        let border = snapshot.entries.get(MAX_TIMED_ENTRIES).map(|entry| entry.position);
        let describe = |entry: &Entry| {
            let text = entry.text.as_ref().filter(|_| entry.role == Role::Candidate);
            let has_token = entry.token.is_some();
            let has_session = entry.session.is_some();
            let is_timed = entry.time_left.is_some() && Some(entry.position) != border;
            format!(
                "{} {text:?} token: {has_token}, session: {has_session}, timed: {is_timed}",
                label(entry)
            )
        };

        let fields: BTreeSet<_> = snapshot
            .entries
            .iter()
            .filter(is_of_other_session)
            .map(describe)
            .collect();
        format!("inspected {fields:?}{}", self.observe(index, &snapshot))
    }

    /// Watches an own entry and the one ahead of it, after the removal of one of them.
    async fn watch(&mut self, index: usize) -> String {
        let before = self.read(index).await;
        let session = self.session();
        let seen = &self.names[index];

        let is_own = |entry: &&Entry| session.has_added(entry);
        let own = self
            .random
            .choice(seen.entries.iter().filter(is_own).collect::<Vec<_>>());
        let is_ahead = |entry: &&Entry| own.is_some_and(|own| entry.position < own.position);
        let ahead = seen.entries.iter().filter(is_ahead).max_by_key(|entry| entry.position);
        // Stores order the entries of one position by their keys.
        let is_alone = |own: &&Entry| seen.entries.iter().filter(|it| it.position == own.position).count() == 1;
        let (Some(own), Some(ahead), Some(snapshot)) = (own.filter(is_alone), ahead, seen.latest.clone()) else {
            return before;
        };

        let watched = vec![ahead.clone(), own.clone()];
        // The other session removes the entry ahead, or one time in three the own entry.
        let removed = std::slice::from_ref([ahead, ahead, own][self.random.usize(..3)]);
        self.sessions[1 - self.caller].remove(removed).await.unwrap();
        let labels: Vec<_> = removed.iter().map(label).collect();

        let event = match Arc::clone(&session).watch(&snapshot, watched).await.unwrap() {
            WatchEvent::FirstRemoved { revision, none_ahead } => Some((revision > Some(snapshot.revision), none_ahead)),
            WatchEvent::Changed => None,
        };
        format!("watched the removal of {labels:?}: {event:?}{}", self.read(index).await)
    }

    /// Adds a mark, which may be lower than an earlier one, and sometimes clears them all.
    async fn add_mark(&mut self) -> String {
        let session = self.session();
        let name = name("mark");
        session.add_mark(&name, self.random.i64(0..12), HOUR).await.unwrap();
        let entries = session.read(&name).await.unwrap().entries;
        if self.one_in(4) {
            assert_eq!(session.remove(&entries).await.unwrap(), entries.len());
        }

        let marks: Vec<_> = entries
            .iter()
            .map(|mark| (mark.role, mark.position, mark.time_left.is_some()))
            .collect();
        format!("marks: {marks:?}")
    }

    async fn entries(&self) -> String {
        let entries = self.session().entries().await.unwrap();
        let labels: BTreeSet<_> = entries
            .iter()
            .map(|(name, entry)| (name.as_str(), label(entry)))
            .collect();
        format!("entries: {labels:?}")
    }

    async fn reopen(&mut self) -> String {
        self.session().close().await.unwrap();
        self.sessions[self.caller] = self.subject.open().await;
        let mut line = "reopened".to_owned();
        for index in 0..NAMES.len() {
            line += &self.read(index).await;
        }
        line
    }
}
