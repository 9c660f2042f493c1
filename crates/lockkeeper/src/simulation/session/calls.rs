//! Describes the requests of the session model as `Call`s, by which tests select them for faults and count them.

use super::NODE;
use super::write::{parts_of, writes};
use crate::backend::session::snapshot::{Entry, Role};
use crate::backend::session::store::NameChange;
use crate::base::name::Name;
use crate::simulation::{Call, CallKind};

/// The name of a role in a call's detail.
pub(super) fn word_of(role: Role) -> &'static str {
    match role {
        Role::Applicant(_) => "applicant",
        role => role.word(),
    }
}

/// A call about one name.
pub(super) fn call_about(kind: CallKind, name: &Name) -> Call {
    Call {
        names: vec![name.as_str().to_owned()],
        ..Call::new(kind, NODE)
    }
}

/// A call about entries. Its detail has their roles.
pub(super) fn call_for(kind: CallKind, entries: &[Entry]) -> Call {
    let roles: Vec<_> = entries.iter().map(|entry| word_of(entry.role)).collect();
    Call {
        names: entries.iter().map(|entry| parts_of(entry).1.to_owned()).collect(),
        owners: entries.iter().map(|entry| entry.owner.as_str().to_owned()).collect(),
        detail: roles.join(", "),
        ..Call::new(kind, NODE)
    }
}

/// Describes a transaction: as a `Commit` if any change writes, and otherwise as a `Read`.
pub(super) fn call_of(changes: &[NameChange]) -> Call {
    let is_write = changes.iter().any(writes);
    let mut call = Call::new(if is_write { CallKind::Commit } else { CallKind::Read }, NODE);
    let mut details = Vec::new();

    for change in changes {
        call.names.push(change.name.as_str().to_owned());
        let added = change.add.iter().map(|new| ("add", new.role, &new.owner));
        for (verb, role, owner) in added.chain(change.remove.iter().map(|old| ("remove", old.role, &old.owner))) {
            details.push(format!("{verb} {}", word_of(role)));
            call.owners.push(owner.as_str().to_owned());
        }

        let record = change.record.as_ref().map(|write| write.text().unwrap_or("deleted"));
        details.extend(record.map(|text| format!("record {text}")));
        details.extend(change.is_move.then(|| "move".to_owned()));
        details.extend(change.must_be_durable.then(|| "durable".to_owned()));
    }

    call.detail = details.join(", ");
    call
}
