//! What the comments in [`store`](crate::backend::session::store) promise. The [walk](super::walk) checks the
//! conditions of commits, and the order and the revisions of snapshots.

use std::assert_matches;
use std::collections::BTreeSet;
use std::slice::from_ref;
use std::sync::Arc;

use futures_util::future::poll_immediate;

use super::subject::{HOUR, Subject};
use crate::backend::session::snapshot::{Entry, Role, SHORT_QUEUE, Snapshot, TokenBlock};
use crate::backend::session::store::{
    ExpectedRecord, NameAccess, NameChange, NewEntry, RecordWrite, Session, WatchEvent,
};
use crate::base::name::Name;
use crate::base::owner::Owner;
use crate::engine::Cursor;

pub(super) async fn check_all(subject: &Subject) {
    let one = subject.open().await;
    let other = subject.open().await;

    // A read that may lag takes one of several states at random.
    for round in 0..8 {
        a_read_includes_what_it_must(&*one, &*other, &name(&format!("read{round}"))).await;
    }

    a_key_is_never_used_again(&*one, &*other).await;
    a_later_entry_is_not_taken_for_an_earlier_one(subject, &one, &*other).await;
    tokens_rise([&*one, &*other]).await;
    an_excerpt_has_the_same_blockers(&*one, &*other).await;
    a_listing_has_every_name(&*one).await;
    a_watch_reports_only_what_happened(&one, &*other).await;
    calls_without_a_session_work(subject, &*one).await;
    a_proof_counts_from_a_request(subject, &*one).await;
    settling_ends_unanswered_commits(subject).await;
    a_session_takes_its_entries_along(subject, &*one).await;
    a_moved_entry_ends_with_its_new_session(subject, &*one).await;
}

pub(super) fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}

fn adding(name: &Name, owner: &str, role: Role) -> NameChange {
    NameChange::adding(name, NewEntry::new(&Owner::from_text(owner), role))
}

/// Returns the new entry.
pub(super) async fn add(session: &dyn Session, name: &Name, owner: &str, role: Role) -> Entry {
    let snapshot = session.commit_one(adding(name, owner, role)).await.unwrap();
    snapshot.entry_of(&Owner::from_text(owner)).unwrap().clone()
}

/// Returns how many entries were removed: 1, or 0 if this one was already gone.
pub(super) async fn remove(access: &dyn NameAccess, entry: &Entry) -> usize {
    access.remove(from_ref(entry)).await.unwrap()
}

fn owners(snapshot: &Snapshot) -> Vec<&str> {
    snapshot.entries.iter().map(|entry| entry.owner.as_str()).collect()
}

async fn a_read_includes_what_it_must(one: &dyn Session, other: &dyn Session, name: &Name) {
    // Returns the owners of the name's entries as one string, such as "abc".
    let read = async |may_lag, must_be_durable| {
        let change = NameChange {
            may_lag,
            must_be_durable,
            ..NameChange::of(name)
        };
        owners(&one.commit_one(change).await.unwrap()).concat()
    };

    // A read that may lag still includes the session's own writes.
    add(one, name, "a", Role::Mutex).await;
    assert_eq!(read(true, false).await, "a", "a read missed an own write");

    // It may miss those of another session, but never goes back.
    add(other, name, "b", Role::Mutex).await;
    add(other, name, "c", Role::Mutex).await;
    let first = read(true, false).await;
    let second = read(true, false).await;
    assert!(first.starts_with('a'));
    assert!(second.starts_with(&first));
    assert!("abc".starts_with(&second));
    assert_eq!(read(false, false).await, "abc");
    assert_eq!(read(true, false).await, "abc", "a read went back");

    // A durable read includes them all.
    add(other, name, "d", Role::Mutex).await;
    assert_eq!(read(false, true).await, "abcd");
}

async fn a_key_is_never_used_again(one: &dyn Session, other: &dyn Session) {
    let name = name("keys");
    let old = add(one, &name, "a", Role::Mutex).await;
    assert_eq!(remove(one, &old).await, 1);
    assert_eq!(remove(one, &old).await, 0);
    let new = add(one, &name, "a", Role::Mutex).await;
    assert_eq!(remove(other, &old).await, 0, "a late removal hit a later entry");
    assert!(one.has_added(&new));
    assert!(!other.has_added(&new));
    assert_eq!(other.remove(&[old, new]).await.unwrap(), 1);
}

/// On etcd both entries have the same key on the server, and the same owner id too.
async fn a_later_entry_is_not_taken_for_an_earlier_one(subject: &Subject, one: &Arc<dyn Session>, other: &dyn Session) {
    for role in [Role::Mutex, Role::Reader, Role::Writer, Role::Permit] {
        let name = name(&format!("later-{}", role.word()));
        let old = add(&**one, &name, "a", role).await;
        let seen = other.read(&name).await.unwrap();
        remove(&**one, &old).await;
        let new = add(&**one, &name, "a", role).await;
        assert!(new.position > old.position, "a later entry took an earlier position");

        assert_late_changes_miss(subject, other, &name, &old).await;
        assert_eq!(remove(&**one, &old).await, 0, "a late removal hit a later entry");

        if role == Role::Permit {
            // A transaction that removes a permit that is gone must not add the next one either.
            remove(&**one, &new).await;
            let both = NameChange {
                remove: vec![new],
                ..adding(&name, "b", role)
            };
            assert!(!one.commit(&[both]).await.unwrap().is_applied);
            continue;
        }

        // A watch on the old entry ends at once, although the new one exists.
        Arc::clone(one).watch(&seen, vec![old]).await.unwrap();
        assert_eq!(remove(&**one, &new).await, 1);
    }
}

/// Commits the removal of an entry that is gone and, if the store can move entries, its move. Neither may apply.
async fn assert_late_changes_miss(subject: &Subject, session: &dyn Session, name: &Name, old: &Entry) {
    let mut late = vec![NameChange {
        remove: vec![old.clone()],
        ..NameChange::of(name)
    }];
    if subject.driver().max_waiting_timeout().is_some() {
        late.push(NameChange::moving(name, &old.owner, from_ref(old), None));
    }

    for change in late {
        let is_applied = session.commit(from_ref(&change)).await.unwrap().is_applied;
        assert!(!is_applied, "a late change hit a later entry: {change:?}");
    }
}

/// A waiter's entry can move to another session. It keeps its position and its token, and outlives the old session.
async fn a_moved_entry_ends_with_its_new_session(subject: &Subject, other: &dyn Session) {
    let driver = subject.driver();
    let name = name("moved");
    if driver.max_waiting_timeout().is_none() {
        return;
    }

    let old = Arc::clone(&driver).open(HOUR).await.unwrap();
    let new = driver.open(HOUR).await.unwrap();
    let entry = add(&*old, &name, "a", Role::Candidate).await;
    add(other, &name, "b", Role::Candidate).await;

    let moving = [NameChange::moving(&name, &entry.owner, from_ref(&entry), None)];
    assert!(new.commit(&moving).await.unwrap().is_applied);
    let repeat = new.commit(&moving).await.unwrap();
    assert!(repeat.is_applied || new.has_added(&repeat.snapshots[0].entries[0]));

    old.close().await.unwrap();
    let found = other.inspect(&name).await.unwrap();
    assert_eq!(owners(&found), ["a", "b"], "two holders after a move");
    let place = |entry: &Entry| (entry.position, entry.token.unwrap().first);
    assert_eq!(place(&found.entries[0]), place(&entry));

    // The entry ends with its new session, and a late move does not bring it back.
    remove(other, &found.entries[1]).await;
    new.close().await.unwrap();
    assert!(other.read(&name).await.unwrap().entries.is_empty());
    assert!(!other.commit(&moving).await.unwrap().is_applied, "two holders");
}

/// The name is unused between the grants, and they take their tokens as the engine does.
async fn tokens_rise(sessions: [&dyn Session; 2]) {
    let name = name("tokens");
    let mut last = 0;
    let roles = [Role::Mutex, Role::Writer, Role::Candidate, Role::Mutex, Role::Writer];
    for (role, session) in roles.into_iter().cycle().zip(sessions.into_iter().cycle()).take(20) {
        let snapshot = session.commit_one(adding(&name, "a", role)).await.unwrap();
        // An entry may get its tokens when it is added. A writer takes those of the revision at which it is granted.
        let fixed = snapshot.entries[0].token.filter(|_| role != Role::Writer);
        let TokenBlock { first, size } = fixed.unwrap_or_else(|| session.tokens_at(snapshot.revision));
        assert!(first > last, "a token fell from {last} to {first}");
        assert!(size > 0, "the block at {first} has no token");
        last = first + u64::from(size) - 1;
        remove(session, &snapshot.entries[0]).await;
    }
}

/// For a long queue, a store may return an *excerpt* with only what concerns one owner. It must agree with the whole
/// queue on the owner's entry, the head, and the first and the last entry that block the owner.
async fn an_excerpt_has_the_same_blockers(one: &dyn Session, other: &dyn Session) {
    let name = name("long");
    let count = SHORT_QUEUE + 4;
    for index in 0..count {
        // Three readers and two writers take turns.
        let role = if index % 5 < 3 { Role::Reader } else { Role::Writer };
        add(one, &name, &format!("o{index}"), role).await;
        assert_eq!(other.is_crowded(&name).await.unwrap(), index >= SHORT_QUEUE, "{index}");
    }

    let whole = other.read(&name).await.unwrap();
    assert_eq!(whole.entries.len(), count);

    for Entry { owner, .. } in &whole.entries {
        let ends = |snapshot: &Snapshot| {
            let own = snapshot.entry_of(owner);
            let ends = [
                own,
                snapshot.entries.first(),
                snapshot.blockers(own).next(),
                snapshot.blockers(own).last(),
            ];
            ends.map(|entry| entry.map(|entry| entry.key.clone()))
        };

        let excerpt = one.commit_one(NameChange::for_owner(&name, owner)).await.unwrap();
        assert_eq!(ends(&excerpt), ends(&whole));
    }
}

async fn a_listing_has_every_name(session: &dyn Session) {
    let wanted: BTreeSet<_> = (0..40).map(|index| format!("list:{index}")).collect();
    let changes: Vec<_> = wanted
        .iter()
        .map(|text| adding(&name(text), "a", Role::Mutex))
        .collect();
    assert!(session.commit(&changes).await.unwrap().is_applied);

    let mut found = BTreeSet::new();
    let mut cursor = Some(Cursor::default());
    for _ in 0..wanted.len() {
        let Some(from) = cursor.take() else { break };
        let (names, next) = session.list("list:", from).await.unwrap();
        found.extend(names);
        cursor = next;
    }
    assert!(cursor.is_none(), "{found:?}");
    assert!(found.is_superset(&wanted), "{found:?}");

    // The parents of a name are not deleted while it has an entry. After their deletion, it is no longer listed.
    let first = name("list:0");
    assert!(!session.delete_empty_parents(&first).await.unwrap());

    let entry = session.read(&first).await.unwrap().entries.remove(0);
    remove(session, &entry).await;
    session.delete_empty_parents(&first).await.unwrap();
    assert!(!session.delete_empty_parents(&first).await.unwrap());
    let (names, _) = session.list("list:0", Cursor::default()).await.unwrap();
    assert!(!names.contains(&"list:0".to_owned()));
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Removal {
    BeforeTheWatch,
    DuringTheWatch,
}

/// Each watch must end, whether the change comes before it or while it runs.
async fn a_watch_reports_only_what_happened(one: &Arc<dyn Session>, other: &dyn Session) {
    for removal in [Removal::BeforeTheWatch, Removal::DuringTheWatch] {
        let name = name(&format!("watch-{removal:?}"));
        let a = add(other, &name, "a", Role::Mutex).await;
        let b = add(other, &name, "b", Role::Mutex).await;
        let c = add(other, &name, "c", Role::Mutex).await;
        let own = add(&**one, &name, "own", Role::Mutex).await;
        let queue = WatchedQueue {
            name: &name,
            watcher: one,
            remover: other,
            removal,
        };

        // A watch without entries ends at any change.
        queue.watch_and_remove(&[], &b).await;

        // When c leaves, a is still ahead.
        let (_, event) = queue.watch_and_remove(&[&c, &own], &c).await;
        assert!(!matches!(event, WatchEvent::FirstRemoved { none_ahead: true, .. }));

        // If the store reports that a has left, the waiter needs a token: from a later revision, or in its entry.
        let (seen, event) = queue.watch_and_remove(&[&a, &own], &a).await;
        if let WatchEvent::FirstRemoved { revision, .. } = event {
            match revision {
                Some(revision) => assert!(revision > seen.revision),
                None => assert!(own.token.is_some()),
            }
        }

        // The removal of the waiter's own entry is never reported as that of the entry ahead.
        let last = add(&**one, &name, "last", Role::Mutex).await;
        let (_, event) = queue.watch_and_remove(&[&own, &last], &last).await;
        assert_matches!(event, WatchEvent::Changed);
    }
}

/// A queue that one session watches while another removes entries.
struct WatchedQueue<'a> {
    name: &'a Name,
    watcher: &'a Arc<dyn Session>,
    remover: &'a dyn Session,
    removal: Removal,
}

impl WatchedQueue<'_> {
    /// Returns the snapshot from before the removal, and the event that ends the watch.
    async fn watch_and_remove(&self, watched: &[&Entry], removed: &Entry) -> (Snapshot, WatchEvent) {
        let seen = self.watcher.read(self.name).await.unwrap();
        let mut watch = Arc::clone(self.watcher).watch(&seen, watched.iter().copied().cloned().collect());

        // Each read gives the watch a round trip in which to start. It may end early, but only with `Changed`.
        let mut early = None;
        if self.removal == Removal::DuringTheWatch {
            for _ in 0..3 {
                early = poll_immediate(&mut watch).await;
                if early.is_some() {
                    break;
                }
                self.watcher.read(self.name).await.unwrap();
            }
        }
        assert_matches!(early, None | Some(Ok(WatchEvent::Changed)));

        remove(self.remover, removed).await;
        let event = match early {
            Some(event) => event,
            None => watch.await,
        };
        (seen, event.unwrap())
    }
}

async fn calls_without_a_session_work(subject: &Subject, session: &dyn Session) {
    let driver = subject.driver();
    let name = name("plain");
    let access = match driver.without_session().await.unwrap() {
        Some(access) => access,
        None => Arc::clone(&driver).open(crate::base::lease::MAX_LEASE).await.unwrap(),
    };

    let mut change = adding(&name, "a", Role::Candidate);
    change.add[0].text = Some("web-7 é".into());
    let added = session.commit_one(change).await.unwrap().entries.remove(0);

    let before = driver.round_trips();
    assert_eq!(owners(&access.read(&name).await.unwrap()), ["a"]);
    assert!(driver.round_trips() > before);

    let found = access.inspect(&name).await.unwrap().entries.remove(0);
    assert_eq!(found.text.as_deref(), Some("web-7 é"));
    assert_eq!(found.token, added.token);
    assert!(found.session.is_some());
    assert!(!found.is_foreign);
    assert!(found.time_left.is_none_or(|left| left <= session.proof().timeout));

    assert_eq!(access.list("plain", Cursor::default()).await.unwrap().0, ["plain"]);
    assert_eq!(remove(&*access, &found).await, 1);
}

/// A *proof* says since when the session is known to be alive. That must be the time at which a heartbeat was sent,
/// because its reply may have been delayed.
async fn a_proof_counts_from_a_request(subject: &Subject, session: &dyn Session) {
    // The relay may catch the reply to a ping instead, before the heartbeat is sent. Such a trial shows nothing, while
    // a proof that counts from a reply fails every trial.
    const TRIALS: usize = 10;
    for _ in 0..TRIALS {
        if proof_precedes_held_reply(subject, session).await {
            return;
        }
    }
    panic!("the proof counts from a reply in each of {TRIALS} trials");
}

async fn proof_precedes_held_reply(subject: &Subject, session: &dyn Session) -> bool {
    session.heartbeat().await.unwrap();

    // One heartbeat may prove only the one before it, so two are needed to move the proof past this moment.
    let between = subject.now();
    let mut caught = Vec::new();
    for _ in 0..2 {
        let held = subject.hold_replies();
        let (answered, ()) = tokio::join!(session.heartbeat(), async {
            held.caught().await;
            caught.push(subject.now());
            held.release().await;
        });
        answered.unwrap();
    }

    let since = session.proof().since();
    assert!(since >= between, "heartbeats prove nothing");
    if subject.proves_previous_heartbeat() {
        since <= caught[0]
    } else {
        since <= caught[1]
    }
}

async fn settling_ends_unanswered_commits(subject: &Subject) {
    const LATE: &str = "unanswered";

    let session = subject.open().await;
    let name = name("settled");
    add(&*session, &name, "a", Role::Mutex).await;

    // The commit is held back in the network, and its caller gives up.
    let held = subject.hold_commit(LATE);
    tokio::select! {
        biased;
        answered = session.commit_one(adding(&name, LATE, Role::Mutex)) => panic!("{answered:?}"),
        () = held.caught() => {}
    }
    held.allow_overtaking();

    // The first calls may find their connection broken.
    let mut tries = 0;
    while let Err(error) = session.settle().await {
        tries += 1;
        assert!(error.is_transient(), "{error:?}");
        assert!(tries < 5, "{error:?}");
    }

    // The commit now reaches the server. Several reads give it time to take effect, which it must not.
    held.release().await;
    for _ in 0..20 {
        if let Ok(snapshot) = session.read(&name).await {
            assert_eq!(owners(&snapshot), ["a"], "a commit took effect after settle");
        }
    }

    add(&*session, &name, "b", Role::Mutex).await;
    assert_eq!(owners(&session.read(&name).await.unwrap()), ["a", "b"]);
}

async fn a_session_takes_its_entries_along(subject: &Subject, other: &dyn Session) {
    let session = subject.open().await;
    let job = name("job");
    let run = add(&*session, &job, "a", Role::Mutex).await;
    session.add_mark(&name("mark"), 7, HOUR).await.unwrap();

    let latch = || "latch count=1".to_owned();
    for (text, write) in [
        ("lasting", RecordWrite::Lasting(latch())),
        ("ephemeral", RecordWrite::Ephemeral(latch())),
    ] {
        let change = NameChange {
            if_record: Some(ExpectedRecord::Missing),
            record: Some(write),
            ..NameChange::of(&name(text))
        };
        assert!(session.commit_one(change).await.unwrap().record.is_some());
    }

    // The session lists no entry as its own but that of the job.
    for (_, entry) in session.entries().await.unwrap() {
        assert!(entry.key == run.key, "{entry:?}");
    }

    assert!(!session.proof().is_gone());
    session.close().await.unwrap();
    assert!(session.proof().is_gone(), "a guard could outlive its session");
    let left = other.read(&job).await.unwrap().entries;
    assert!(left.is_empty(), "an entry outlived its session: {left:?}");

    // The mark and the lasting record outlive the session, and the ephemeral record does not.
    let marks = other.read(&name("mark")).await.unwrap().entries;
    assert_matches!(&marks[..], [mark] if (mark.role, mark.position) == (Role::Mark, 7) && !mark.has_expired());
    assert!(other.read(&name("lasting")).await.unwrap().record.is_some());
    assert_eq!(other.read(&name("ephemeral")).await.unwrap().record, None);

    // The closed session is unusable.
    assert!(session.commit_one(adding(&job, "c", Role::Mutex)).await.is_err());
    assert!(session.heartbeat().await.is_err());

    assert_eq!(remove(other, &marks[0]).await, 1);
    assert!(other.read(&name("mark")).await.unwrap().entries.is_empty());
}
