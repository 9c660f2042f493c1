//! Builds and parses the names of ZooKeeper nodes. Each object has a node, and its entries are nodes below that one.
//!
//! An entry is named `_c_<owner id>~<serial>~<role>-<label><number>`. That of a mutex ends in
//! `~mutex-lock-0000000007`, for example. The form follows Curator, the usual Java client, so that both libraries can
//! share a queue.
//!
//! - The *serial* is a session's id and a counter. The server's numbers restart when an empty parent is deleted, so
//!   without the serial, a later entry of the same owner id could get the path of an earlier one.
//! - The *role* says what the entry stands for: a mutex, a reader, a permit and so on.
//! - The *label*, such as `lock-`, is what Curator writes for that role. Curator orders nodes by what follows the
//!   label, and ignores what precedes it.
//! - The *number* is the sequence number that the server appends. It is the entry's position in the queue.
//!
//! A semaphore's entries lie one level deeper, under two nodes that are called *folders*. One has the permits. The
//! other has the *applicants*, the callers that wait for permits. In place of a role, the name of an applicant has the
//! number of permits that it wants.

use crate::backend::session::config::CuratorElection;
use crate::backend::session::path::{escape, unescape};
use crate::backend::session::snapshot::{Entry, Role};
use crate::backend::session::store::NewEntry;
use crate::base::owner::Owner;

/// The parent of a semaphore's applicants, as in Curator's `InterProcessSemaphoreV2`.
pub(super) const APPLICANTS: &str = "locks";

/// The parent of a semaphore's permits.
pub(super) const PERMITS: &str = "leases";

/// The child of a name's node that stores the name's record.
pub(super) const RECORD: &str = "lockkeeper_record";

/// The start of the name of the *version node*, an empty sibling of the record. Each write of the record replaces it
/// with one that has a new name.
///
/// A client that writes the record must be sure that no other has written since its read. So its transaction checks
/// that the version node which it has read still exists. ZooKeeper's own numbers cannot show this:
///
/// - The record's version restarts when the node is deleted and created again.
/// - The zxid, the global id of the last write, cannot be checked by a transaction.
pub(super) const VERSION_NODE_PREFIX: &str = "lockkeeper_stamp-";

/// The highest sequence number, because a parent's counter has 32 bits.
///
/// Once the counter has reached it, new nodes get this number again or a negative one. `parse` gives all of them this
/// position, and `NodeTree::complete` then orders them by their creation.
pub(super) const LAST_NUMBER: i64 = i32::MAX as i64;

const LOCK_LABEL: &str = "lock-";

/// The labels that Curator and the Python client kazoo put before the number.
///
/// If a role has several, Lockkeeper recognizes all, and writes the one that is listed first.
const FOREIGN_LABELS: [(&str, Role); 7] = [
    (LOCK_LABEL, Role::Mutex),
    ("latch-", Role::Candidate),
    ("__READ__", Role::Reader),
    ("__WRIT__", Role::Writer),
    ("lease-", Role::Permit),
    ("__lock__", Role::Mutex),
    ("__rlock__", Role::Reader),
];

/// The folder for the entries of this role. `None` if they are direct children of the name's node.
pub(super) const fn folder_of(role: Role) -> Option<&'static str> {
    match role {
        Role::Applicant(_) => Some(APPLICANTS),
        Role::Permit => Some(PERMITS),
        _ => None,
    }
}

/// The name of a new node.
///
/// It normally ends with the label, and the server appends the number. If the entry must take a given position, as a
/// writer takes that of the reader in an upgrade, the name already includes that number.
pub(super) fn name_of(entry: &NewEntry, serial: &str, election: CuratorElection) -> String {
    let word = match entry.role {
        Role::Applicant(permits) => permits.to_string(),
        role => role.word().to_owned(),
    };
    let label = match FOREIGN_LABELS.iter().find(|(_, role)| *role == entry.role) {
        Some((_, Role::Candidate)) if election == CuratorElection::LeaderSelector => LOCK_LABEL,
        known => known.map_or(LOCK_LABEL, |(label, _)| label),
    };
    let number = entry.position.map(|position| format!("{position:010}"));
    let number = number.unwrap_or_default();
    format!("_c_{}~{serial}~{word}-{label}{number}", escape(entry.owner.as_str()))
}

/// Parses the name of the node `child` under the path `parent`. Returns `None` if that node is no entry.
///
/// `folder` is set if `parent` is a folder of a semaphore, and `None` if it is the object's own node.
pub(super) fn parse(parent: &str, folder: Option<&str>, child: &str, election: CuratorElection) -> Option<Entry> {
    let stem = child.trim_end_matches(|character: char| character.is_ascii_digit());
    let digits = &child[stem.len()..];

    // The server pads the number to ten characters. One may be a minus sign, so there are at least nine digits.
    let number: i64 = digits.parse().ok().filter(|_| digits.len() >= 9)?;

    // A minus sign between the label and the digits means that the parent's counter has overflowed.
    let ((head, label_role), position) = match strip_label(stem) {
        Some(found) => (found, number),
        None => (strip_label(stem.strip_suffix('-')?)?, LAST_NUMBER),
    };

    let own = parse_own(head);
    let is_foreign = own.is_none();
    let (owner, role) = own.unwrap_or_else(|| {
        // Another library's node has only its label to show its role. Curator uses a mutex's label also for an
        // applicant, which wants one permit, and for the candidate of a `LeaderSelector`.
        let role = match label_role {
            Role::Mutex if folder.is_some() => Role::Applicant(1),
            Role::Mutex if election == CuratorElection::LeaderSelector => Role::Candidate,
            role => role,
        };
        (Owner::from_text(child), role)
    });

    // A node in the wrong folder for its role is no entry.
    (folder_of(role) == folder).then(|| Entry {
        held_for: None,
        key: [parent, child].join("/"),
        owner,
        is_foreign,
        may_be_data: false,
        role,
        position,
        token: None,
        text: None,
        session: None,
        time_left: None,
    })
}

/// The serial in the path of one of Lockkeeper's entries.
pub(super) fn serial_of(path: &str) -> Option<&str> {
    path.rsplit('~').nth(1)
}

pub(super) fn parent_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

/// Removes the label from the end of `stem`. Returns the part before it, and the role that the label stands for.
fn strip_label(stem: &str) -> Option<(&str, Role)> {
    FOREIGN_LABELS
        .iter()
        .find_map(|(label, role)| Some((stem.strip_suffix(label)?, *role)))
}

/// Parses the owner id and the role from the part before the label. Returns `None` for a node of another library.
fn parse_own(head: &str) -> Option<(Owner, Role)> {
    let mut parts = head.strip_prefix("_c_")?.strip_suffix('-')?.rsplitn(3, '~');
    let word = parts.next()?;
    let _serial = parts.next()?;
    let owner = parts.next()?;
    let role = Role::from_word(word).or_else(|| word.parse().ok().map(Role::Applicant))?;

    // Skip the decoding if nothing is escaped, as in all generated ids. This is a hot path, because a long queue is
    // parsed for each of its waiters.
    let owner = if owner.contains('%') {
        Owner::from_text(&unescape(owner)?)
    } else {
        Owner::from_text(owner)
    };
    Some((owner, role))
}

/// Turns the empty root path into `/`, as ZooKeeper spells it.
pub(super) const fn or_slash(path: &str) -> &str {
    if path.is_empty() { "/" } else { path }
}

#[cfg(test)]
mod tests {
    use super::CuratorElection::{LeaderLatch, LeaderSelector};
    use super::*;
    use crate::backend::session::snapshot::ROLE_WORDS;

    #[test]
    fn every_role_is_read_back_with_either_kind_of_election() {
        let roles = ROLE_WORDS.iter().map(|row| row.1).chain([Role::Applicant(12)]);
        for (role, writer, reader) in
            roles.flat_map(|role| [(role, LeaderLatch, LeaderSelector), (role, LeaderSelector, LeaderLatch)])
        {
            let new = NewEntry {
                position: Some(7),
                ..NewEntry::new(&Owner::from_text("a-b:1~/lock-"), role)
            };
            let found = parse("/a", folder_of(role), &name_of(&new, "3", writer), reader).unwrap();
            assert_eq!(
                (found.owner, found.role, found.position, found.is_foreign),
                (new.owner, role, 7, false)
            );
        }
    }

    #[test]
    fn the_nodes_of_other_libraries_count_by_their_number() {
        for (folder, child, expected) in [
            (None, "_c_1f-2e-lock-0000000004", Some((Role::Mutex, 4))),
            (None, "1f2e__lock__0000000005", Some((Role::Mutex, 5))),
            (None, "_c_1f-2e-__READ__0000000006", Some((Role::Reader, 6))),
            (None, "lock--2147483648", Some((Role::Mutex, LAST_NUMBER))),
            (None, "__WRIT__-000000001", Some((Role::Writer, LAST_NUMBER))),
            (Some(APPLICANTS), "_c_1f-lock-0000000000", Some((Role::Applicant(1), 0))),
            (Some(PERMITS), "_c_1f-lease-0000000001", Some((Role::Permit, 1))),
            (None, "block-1", None),
            (None, RECORD, None),
        ] {
            let found = parse("/a", folder, child, LeaderLatch).filter(|entry| entry.is_foreign);
            assert_eq!(found.map(|entry| (entry.role, entry.position)), expected, "{child}");
        }
    }
}
