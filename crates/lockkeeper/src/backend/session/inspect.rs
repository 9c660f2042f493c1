//! The operator's steps: inspecting a name, finding a holder's process, and releasing by force.

use std::sync::Arc;

use super::record::{self, RecordFields};
use super::snapshot::{Entry, Role, Snapshot};
use super::store::{NameAccess, NameChange, NewEntry, Session};
use super::{SessionEngine, barrier, latch, semaphore};
use crate::base::kind::ObjectKind;
use crate::base::name::Name;
use crate::base::owner::{Owner, OwnerSource};
use crate::base::process::{Process, ProcessId};
use crate::base::token::Token;
use crate::engine::{Holder, Inspection, ProcessList, StepError, Target};

pub(super) async fn inspect(engine: &Arc<SessionEngine>, name: &Name) -> Result<Inspection, StepError> {
    let mut snapshot = engine.access().await?.inspect(name).await?;
    if record::has_expired(&snapshot) {
        // A listing thus removes what crashed clients have left. That fails on a full server, or without permission.
        if let Ok(session) = engine.session().await {
            drop(record::purge(&*session, snapshot).await);
        }
        return Ok(Inspection::default());
    }
    snapshot.entries.retain(|entry| !entry.has_expired());
    Ok(inspect_record(&snapshot).unwrap_or_else(|_| ObjectKind::Other("string").into()))
}

/// Inspects the entries together with the record. Fails if that is malformed.
fn inspect_record(snapshot: &Snapshot) -> Result<Inspection, StepError> {
    let (record, mut found) = (RecordFields::of(snapshot)?, inspect_entries(snapshot));
    found.kind = record.as_ref().map(|record| record.kind).or(found.kind);
    match (found.kind, record.as_ref()) {
        (Some(ObjectKind::Semaphore), record) => semaphore::inspect(record, snapshot, &mut found)?,
        (Some(ObjectKind::Latch), Some(record)) => latch::inspect(record, &mut found)?,
        (Some(ObjectKind::Barrier), Some(record)) => barrier::inspect(record, snapshot, &mut found)?,
        _ => {}
    }
    Ok(found)
}

fn inspect_entries(snapshot: &Snapshot) -> Inspection {
    let mut found = Inspection {
        kind: snapshot.entries.first().map(|first| first.role.kind()),
        ..Inspection::default()
    };
    for entry in &snapshot.entries {
        let (owner, time_left) = (entry.owner.as_str().to_owned(), entry.time_left);
        if entry.role == Role::Cooldown {
            found.cooldown = time_left;
        } else if snapshot.is_holder(entry) {
            let writes = entry.role == Role::Writer;
            found.holders.push(Holder {
                time_left,
                writes,
                session: entry.session.clone(),
                address: entry
                    .text
                    .as_ref()
                    .filter(|_| entry.is_foreign)
                    .and_then(|text| text.parse().ok()),
                ..Holder::new(owner, None)
            });
            if matches!(entry.role, Role::Mutex | Role::Job | Role::Candidate) {
                found.token = entry.token.map(Token::new);
            }
            if entry.role == Role::Candidate {
                found.candidate = Some(entry.text.clone().unwrap_or_default());
            }
        } else {
            found.waiting.push(Holder {
                time_left,
                ..Holder::new(owner, None)
            });
        }
    }
    // The period of a run in progress is no cooldown yet.
    found.cooldown = found.cooldown.filter(|_| found.holders.is_empty());
    found
}

/// Ends the holds of `owner`, or all holds and any cooldown. Returns whether there was one.
pub(super) async fn force_release(
    access: &dyn NameAccess,
    target: &Target,
    owner: Option<&Owner>,
) -> Result<bool, StepError> {
    let (role, mut holders) = (Role::of(target.spec), Vec::new());
    for part in target.parts() {
        let snapshot = access.read(&part.name).await?;
        if record::has_expired(&snapshot) {
            continue;
        }
        if owner.is_none() || role == Role::Permit {
            snapshot.check_kind(role.kind())?;
        }
        let is_meant = |entry: &&Entry| match owner {
            Some(owner) => entry.belongs_to(owner),
            None => entry.role == role || !matches!(role, Role::Reader | Role::Writer),
        };
        holders.extend(
            snapshot
                .entries
                .iter()
                .filter(is_meant)
                .filter(|entry| snapshot.is_holder(entry))
                .cloned(),
        );
    }
    Ok(!holders.is_empty() && access.remove(&holders).await? > 0)
}

/// Stores the description of this process, which then lasts as long as the session's holds.
pub(super) async fn record_process(engine: &SessionEngine, session: &dyn Session) {
    let Some(id) = engine.recorded_process else { return };
    let Process { host, pid, .. } = Process::current();
    let program = &engine.config.options.client_name;
    let mut change = NameChange::of(&record_name(id));
    change.add.push(NewEntry {
        text: Some(format!("{host} {pid} {program}").into()),
        ..NewEntry::new(&OwnerSource::of(id).next(), Role::Process)
    });
    if let Err(error) = session.commit(&[change]).await {
        tracing::debug!(?error, "cannot write the process record");
    }
}

pub(super) async fn read_process(access: &dyn NameAccess, id: ProcessId) -> Result<ProcessList, StepError> {
    let parse = |entry: &Entry| {
        let mut words = entry.text.as_ref()?.split(' ');
        let process = Process::new(words.next()?, words.next()?.parse().ok()?, words.next()?);
        Some(ProcessList::of(id, process, false))
    };
    Ok(access
        .inspect(&record_name(id))
        .await?
        .entries
        .iter()
        .find_map(parse)
        .unwrap_or_default())
}

fn record_name(id: ProcessId) -> Name {
    Name::new(&format!("lockkeeper_process:{id}")).expect("the name is short and has no braces")
}
