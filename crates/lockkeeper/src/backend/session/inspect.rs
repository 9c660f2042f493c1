//! The steps for operators: inspecting a name, finding the process of a holder, and releasing a lock by force.
//!
//! These steps work directly on a snapshot of the name, and need no `Contender` task. They add no entry, so they need
//! no session of their own either. They get their connection from `SessionEngine::access`, which uses a session only on
//! ZooKeeper, where every connection has one.
//!
//! This file also writes and reads the *process record*, from which an inspection learns a holder's host, pid and
//! program. It is stored as an entry, so that it ends with its session.

use std::sync::Arc;

use futures_util::future::try_join;

use super::deed::Deed;
use super::mark::mark_in;
use super::record::{self, RecordFields};
use super::snapshot::{Entry, Role, Snapshot, malformed};
use super::store::{NameAccess, NameChange, NewEntry, Session};
use super::{SessionEngine, barrier, latch, semaphore};
use crate::base::kind::ObjectKind;
use crate::base::lease::whole_milliseconds;
use crate::base::name::Name;
use crate::base::owner::{Owner, OwnerSource};
use crate::base::process::{Process, ProcessId};
use crate::base::token::Token;
use crate::engine::{Busy, Holder, Inspection, KnownProcess, Occupied, ProcessList, StepError, Target};

impl SessionEngine {
    pub(super) async fn inspect(self: &Arc<Self>, name: &Name) -> Result<Inspection, StepError> {
        let access = self.access().await?;

        // The name may be that of a job, whose mark is stored under a separate name. So is a deed.
        let (snapshot, marks) = try_join(access.inspect(name), access.inspect(&name.with_mark_suffix())).await?;
        let mut found = if record::has_expired(&snapshot, access.unix_time()) {
            Inspection::default()
        } else {
            // If Lockkeeper cannot parse the name's record, it must be another application's data. It is reported as a
            // `string`, like such a value on Redis.
            inspect_snapshot(&snapshot).unwrap_or_else(|_| Inspection::of_kind(ObjectKind::Other("string")))
        };

        for holder in &mut found.holders {
            if let Some(deed) = Deed::for_entry(&marks, &Owner::from_text(&holder.owner)) {
                holder.note = deed.note().map(str::to_owned);
                deed.owner.as_str().clone_into(&mut holder.owner);
            }
        }
        Ok(found.with_mark(mark_in(&marks)))
    }

    /// Removes the entries of holders, but not those of waiters. Returns whether it removed any.
    ///
    /// - With an `owner`, it removes the entries of that owner id. This is the release of a hold that no contender of
    ///   this keeper knows, for example because another process has acquired it.
    /// - Without one, it removes those of all holders. For a read-write lock, `target` describes either the read lock
    ///   or the write lock, and only the holders of that side are removed. It fails if one may be another
    ///   application's data.
    pub(super) async fn force_release(
        self: &Arc<Self>,
        target: &Target,
        owner: Option<&Owner>,
    ) -> Result<bool, StepError> {
        if let Some(owner) = owner.filter(|owner| owner.is_detached()) {
            return self.release_by_deed(&target.name, owner).await;
        }
        let access = self.access().await?;

        // The role tells the read lock from the write lock, and gives the kind of object to expect.
        let role = Role::of(target.spec);
        let snapshot = access.read(&target.name).await?;
        if record::has_expired(&snapshot, access.unix_time()) {
            return Ok(false);
        }

        // Fail if the name is in use for another kind of object. Otherwise a forced release of a mutex could remove the
        // permits of a semaphore, for example. The check is skipped when a lock is released by its owner id, which
        // touches only the entries of that id.
        if owner.is_none() || role == Role::Permit {
            snapshot.check_kind(role.kind())?;
        }

        // An entry that has a deed no longer belongs to the owner id under which it is stored.
        if let Some(first) = snapshot.entries.first()
            && let Some(deed) = Deed::read(&*access, &target.name, first).await?
        {
            let is_meant = owner.is_none_or(|owner| *owner == deed.owner);
            return Ok(is_meant && self.release_by_deed(&target.name, &deed.owner).await?);
        }

        let meant = snapshot.entries.iter().filter(|entry| match owner {
            Some(owner) => entry.belongs_to(owner),
            None => entry.role == role || !matches!(role, Role::Reader | Role::Writer),
        });
        let is_holder = snapshot.holder_test();
        let holders: Vec<_> = meant.filter(|entry| is_holder(entry)).cloned().collect();
        if owner.is_none() && holders.iter().any(|holder| holder.may_be_data) {
            return Err(malformed());
        }
        Ok(!holders.is_empty() && access.remove(&holders).await? > 0)
    }

    /// Stores the description of this process as an entry of the session, so that it lasts as long as the session's
    /// holds.
    pub(super) async fn write_process_record(&self, session: &dyn Session) {
        let Some(id) = self.process_record_id else { return };
        let Process { host, pid, .. } = Process::current();
        let entry = NewEntry {
            text: Some(format!("{host} {pid} {}", self.config.options.client_name).into()),
            ..NewEntry::new(&OwnerSource::of(id).next(), Role::Process)
        };

        match session
            .commit_one(NameChange::adding(&process_record_name(id), entry))
            .await
        {
            Ok(_) => self.note_reply(),
            Err(error) => tracing::debug!(?error, "cannot write the process record"),
        }
    }
}

/// Describes a busy mutex for `Engine::peek`, which reads locks without acquiring them. `None` if the mutex is free.
pub(super) fn occupied(snapshot: &Snapshot) -> Option<Occupied> {
    let mut entries = snapshot.entries.iter().peekable();
    // `turn` lets the caller notice that the holder has changed between two reads. Any number that changes with each
    // new holder will do, such as the position of the first entry.
    let turn = Some(entries.peek()?.position.cast_unsigned());
    let busy = Busy::until(entries.find_map(|entry| entry.time_left).map(whole_milliseconds));
    Some(Occupied {
        busy,
        turn,
        is_undecided: false,
    })
}

/// Builds an inspection from the name's entries and record. Fails if the record is malformed.
fn inspect_snapshot(snapshot: &Snapshot) -> Result<Inspection, StepError> {
    let record = RecordFields::of(snapshot)?;
    let mut found = inspect_entries(snapshot);
    found.kind = record.as_ref().map(|record| record.kind).or(found.kind);
    match (found.kind, record.as_ref()) {
        (Some(ObjectKind::Semaphore), record) => semaphore::inspect(record, snapshot, &mut found)?,
        (Some(ObjectKind::Latch), Some(record)) => latch::inspect(record, &mut found)?,
        (Some(ObjectKind::Barrier), Some(record)) => barrier::inspect(record, snapshot, &mut found)?,
        _ => {}
    }
    Ok(found)
}

/// Sorts the entries into holders and waiters.
fn inspect_entries(snapshot: &Snapshot) -> Inspection {
    let mut found = Inspection {
        kind: snapshot.entries.first().map(|first| first.role.kind()),
        ..Inspection::default()
    };

    let is_holder = snapshot.holder_test();
    for entry in &snapshot.entries {
        if is_holder(entry) {
            // Another library may store its host's address as the entry's text, as Curator does.
            let foreign_text = entry.text.as_ref().filter(|_| entry.is_foreign);
            found.holders.push(Holder {
                writes: entry.role == Role::Writer,
                session: entry.session.clone(),
                held_for: entry.held_for,
                address: foreign_text.and_then(|text| text.parse().ok()),
                ..entry.to_holder()
            });

            found.has_unknown_holder |= entry.may_be_data;
            if matches!(entry.role, Role::Mutex | Role::Candidate) {
                found.token = entry.token.map(|block| Token::new(block.first));
            }
            if entry.role == Role::Candidate {
                found.candidate = Some(entry.text.clone().unwrap_or_default());
            }
        } else {
            found.waiting.push(Holder {
                writes: entry.role == Role::Writer,
                ..entry.to_holder()
            });
        }
    }
    found
}

/// Reads the description that the process `id` has stored with `write_process_record`.
pub(super) async fn read_process(access: &dyn NameAccess, id: ProcessId) -> Result<ProcessList, StepError> {
    let snapshot = access.inspect(&process_record_name(id)).await?;
    let Some(process) = snapshot.entries.iter().find_map(parse_process) else {
        return Ok(ProcessList::default());
    };

    // On Redis, the server's list of connections can show if a process is still there. These stores give none.
    let is_listable = false;
    Ok(ProcessList::of(id, KnownProcess::new(process, is_listable)))
}

fn parse_process(entry: &Entry) -> Option<Process> {
    let mut words = entry.text.as_ref()?.split(' ');
    Some(Process::new(words.next()?, words.next()?.parse().ok()?, words.next()?))
}

/// The name under which a process stores its description.
fn process_record_name(id: ProcessId) -> Name {
    Name::new(&format!("lockkeeper_process:{id}")).expect("the name is short and has no braces")
}
