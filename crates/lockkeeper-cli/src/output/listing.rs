//! Prints a list of locks for `ls` and `watch`, as a table or as JSON.
//!
//! This file also abbreviates owner ids for the table and the console, because a full id is enough to release its lock.

use super::colour::Paint;
use super::messages::print_error;
use super::terminal::Screen;
use super::text::{sanitized, sanitized_within, write_json};
use crate::observation::{Change, Snapshot};
use crate::report::{HolderReport, LockReport, LockState};
use comfy_table::{Attribute, Cell, CellAlignment, Color, ColumnConstraint, ContentArrangement, Table, presets};
use serde::Serialize;
use std::io::{self, Write};

/// Maximum number of holders, and of waiters, that are listed for one lock.
const MAX_ENTRIES_PER_LOCK: usize = 4;
/// On a terminal with fewer columns, the table has less padding, no tokens or hashes, and only counts the waiters.
const MIN_WIDE_COLUMNS: u16 = 100;
/// Characters shown of an owner id: enough to distinguish owners, too few to release a lock.
const OWNER_PREFIX_CHARS: usize = 8;
/// Maximum length of an owner id: a UUID, a colon, a 64-bit number and `:write`.
const MAX_OWNER_CHARS: usize = 36 + 1 + 20 + 6;
/// Digits shown of an owner id's number: enough to distinguish the holds of one process.
const OWNER_NUMBER_DIGITS: usize = 6;

/// One line of `watch --json`.
#[derive(Serialize)]
struct ChangeLine<'a> {
    change: Change,
    #[serde(flatten)]
    lock: &'a LockReport,
}

/// Prints the locks as one line of JSON each. A notice goes to standard error if the list was cut off.
///
/// # Errors
///
/// Writing to `out` failed.
pub(crate) fn write_json_list(out: &mut dyn Write, snapshot: &Snapshot) -> io::Result<()> {
    for lock in snapshot.locks.values() {
        write_json(out, lock)?;
    }
    warn_if_cut_off(snapshot);
    Ok(())
}

/// Says on standard error that more locks match than the limit allows, if that is so.
pub(crate) fn warn_if_cut_off(snapshot: &Snapshot) {
    if snapshot.more {
        print_error(footer(snapshot, snapshot.locks.len()));
    }
}

/// The lines of a table with all locks, which fits `columns` if possible.
pub(crate) fn whole_table(snapshot: &Snapshot, paint: Paint, columns: Option<u16>) -> Vec<String> {
    table_of_first(snapshot.locks.len(), snapshot, paint, columns)
}

/// The lines of a table with as many whole locks as fit on the screen.
pub(crate) fn fitted_table(snapshot: &Snapshot, paint: Paint, screen: Screen) -> Vec<String> {
    let rows = usize::from(screen.rows);
    let table = |count| table_of_first(count, snapshot, paint, Some(screen.columns));

    let mut tables = (1..=snapshot.locks.len().min(rows)).rev().map(table);
    tables.find(|lines| lines.len() <= rows).unwrap_or_else(|| table(0))
}

fn table_of_first(count: usize, snapshot: &Snapshot, paint: Paint, columns: Option<u16>) -> Vec<String> {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    let mut is_narrow = false;
    if let Some(columns) = columns {
        table.set_content_arrangement(ContentArrangement::Dynamic);
        table.set_width(columns);
        is_narrow = columns < MIN_WIDE_COLUMNS;
    }

    // Use the table's own colours. It would count the escape codes of `Paint` towards the column width.
    if paint.is_coloured() {
        table.enforce_styling()
    } else {
        table.force_no_tty()
    };

    let headings = ["name", "kind", "state", "held by", "left", "waiters", "token"];
    table.set_header(headings.map(|heading| Cell::new(heading).add_attribute(Attribute::Bold)));
    for lock in snapshot.locks.values().take(count) {
        table.add_rows(rows(lock, is_narrow));
    }

    if is_narrow {
        for (column, heading) in table.column_iter_mut().zip(headings) {
            column.set_padding((0, 1));
            match heading {
                "token" => _ = column.set_constraint(ColumnConstraint::Hidden),
                "state" | "left" | "waiters" => _ = column.set_constraint(ColumnConstraint::ContentWidth),
                _ => {}
            }
        }
    }
    if let Some(left) = table.column_mut(4) {
        left.set_cell_alignment(CellAlignment::Right);
    }

    let lines = table.lines().map(|line| line.trim_end().to_owned());
    lines.chain([footer(snapshot, count)]).collect()
}

/// The last line of a list that shows `shown` locks.
fn footer(snapshot: &Snapshot, shown: usize) -> String {
    match (snapshot.locks.len(), snapshot.more) {
        (found, true) if shown < found => format!("showing {shown} of more than {found}; ls prints more"),
        (found, false) if shown < found => format!("showing {shown} of {found}; ls prints all"),
        (found, true) => format!("showing the first {found} found; there are more (--limit)"),
        (0, false) => "nothing matches".to_owned(),
        (found, false) => format!("{found} in total"),
    }
}

/// Prints what changed, one JSON object per line.
///
/// # Errors
///
/// Writing to `out` failed.
pub(crate) fn write_changes(out: &mut dyn Write, changes: &[(Change, &LockReport)]) -> io::Result<()> {
    for (change, lock) in changes {
        write_json(out, &ChangeLine { change: *change, lock })?;
    }
    Ok(())
}

/// Abbreviates the owner ids, so that the console's data cannot be used to release a lock.
#[must_use]
pub(crate) fn with_abbreviated_owners(mut lock: LockReport) -> LockReport {
    let abbreviated = abbreviation_for(&lock);
    for holder in &mut lock.holders {
        holder.owner = abbreviated(&holder.owner);
        holder.candidate = holder.candidate.as_ref().map(sanitized);
    }
    for waiter in &mut lock.waiters {
        waiter.owner = abbreviated(&waiter.owner);
    }
    lock
}

/// The rows of one lock. Each holder has its own, so that its time stays beside it even if its text wraps.
fn rows(lock: &LockReport, is_narrow: bool) -> Vec<Vec<Cell>> {
    let (state, colour) = match lock.state {
        LockState::Held => ("held", Color::Yellow),
        LockState::Unknown => ("unknown", Color::Yellow),
        LockState::Free => ("free", Color::Green),
        LockState::Set => ("set", Color::Reset),
    };

    let kind = match lock.layout.as_deref() {
        Some("plain") => "mutex (plain)".to_owned(),
        _ => lock.kind.map(|kind| kind.to_string()).unwrap_or_default(),
    };
    let token = lock.token.map(|token| token.to_string()).unwrap_or_default();

    let held_by = held_by_lines(lock, is_narrow);
    let left: Vec<_> = lock.holders.iter().take(MAX_ENTRIES_PER_LOCK).map(left_cell).collect();
    let columns = [
        vec![Cell::new(sanitized(&lock.name))],
        vec![Cell::new(kind)],
        vec![Cell::new(state).fg(colour)],
        held_by.into_iter().map(Cell::new).collect(),
        left,
        waiter_lines(lock, is_narrow).into_iter().map(Cell::new).collect(),
        vec![Cell::new(token)],
    ];

    let height = columns.iter().map(Vec::len).max().unwrap_or(0);
    let cell = |column: &[Cell], row: usize| column.get(row).cloned().unwrap_or_else(|| Cell::new(""));
    (0..height)
        .map(|row| columns.iter().map(|column| cell(column, row)).collect())
        .collect()
}

/// The holders, followed by the object's counts, its mark and its failed tries.
fn held_by_lines(lock: &LockReport, is_narrow: bool) -> Vec<String> {
    let holders = lock.holders.iter().map(|holder| holder_text(holder, is_narrow));
    let mut lines = first_entries(holders, lock.holder_count());

    lines.extend(lock.counts.iter().map(|(what, number)| format!("{number} {what}")));
    lines.extend(lock.mark.iter().map(|mark| format!("has run for {mark}")));
    lines.extend(lock.failed_tries.iter().map(ToString::to_string));
    lines
}

/// The time left in whole seconds, so that `watch` need not redraw more often.
fn left_cell(holder: &HolderReport) -> Cell {
    match holder.ttl_ms {
        _ if holder.expired => Cell::new("expired"),
        Some(left) => Cell::new(format!("{} s", left.div_ceil(1_000))),
        None if holder.session.is_some() => Cell::new("in session"),
        // Without an expiry, the lock stays held even if its holder has crashed.
        None => Cell::new("no expiry").fg(Color::Red),
    }
}

fn waiter_lines(lock: &LockReport, is_narrow: bool) -> Vec<String> {
    let count = lock.waiters.len();
    let waiters = lock.waiters.iter().map(|waiter| match &waiter.description {
        Some(process) => sanitized(process),
        None => abbreviation_for(lock)(&waiter.owner),
    });

    match count {
        0 if lock.waiters_unknown => vec!["unknown".to_owned()],
        _ if lock.waiters_unknown && is_narrow => vec![format!("{count} or more")],
        _ if lock.waiters_unknown => [vec![format!("{count} or more:")], first_entries(waiters, count)].concat(),
        1.. if is_narrow => vec![count.to_string()],
        _ => first_entries(waiters, count),
    }
}

fn holder_text(holder: &HolderReport, is_narrow: bool) -> String {
    // On Redis, other libraries reveal only their owner id.
    let is_anonymous = holder.process.is_none() && holder.held_ms.is_none() && holder.session.is_none();
    let mut text = if is_anonymous && !holder.detached {
        abbreviated(&holder.owner)
    } else {
        sanitized(&holder.description)
    };

    // The default candidate name is `HOST:PID`, which the description of the process already shows.
    let default = holder
        .process
        .as_ref()
        .map(|process| format!("{}:{}", process.host, process.pid));
    if let Some(candidate) = &holder.candidate
        && !candidate.is_empty()
        && holder.candidate != default
    {
        text = format!("{}: {text}", sanitized(candidate));
    }

    if holder.holds != 1 {
        text.push_str(&format!(" ({} holds)", holder.holds));
    }
    if let Some(mode) = holder.mode {
        text.push_str(&format!(", {mode}s"));
    }

    if is_narrow {
        text
    } else {
        format!("{text} [{}]", holder.owner_hash)
    }
}

/// The first of `count` entries, and how many were left out.
fn first_entries(entries: impl Iterator<Item = String>, count: usize) -> Vec<String> {
    let mut lines: Vec<_> = entries.take(MAX_ENTRIES_PER_LOCK).collect();
    if count > lines.len() {
        lines.push(format!("and {} more", count - lines.len()));
    }
    lines
}

/// Returns the function that abbreviates the owner ids of a lock.
pub(crate) fn abbreviation_for(lock: &LockReport) -> fn(&str) -> String {
    if lock.holders.iter().all(|holder| holder.session.is_none()) {
        return abbreviated;
    }

    // On stores with sessions, the start of another library's owner id does not distinguish its holders. Such keys end
    // with a counter, and all leases of one etcd member start with the same digits. So show the end.
    |owner| match owner.char_indices().nth_back(OWNER_PREFIX_CHARS - 1) {
        Some((cut @ 1.., _)) if !owner.contains(':') => format!("…{}", sanitized(&owner[cut..])),
        _ => abbreviated(owner),
    }
}

/// Abbreviates an owner id to the start of its UUID and the start of its number.
fn abbreviated(owner: &str) -> String {
    let owner = sanitized_within(MAX_OWNER_CHARS, owner);
    let Some((cut, _)) = owner.char_indices().nth(OWNER_PREFIX_CHARS) else {
        return owner;
    };
    let number = owner.split_once(':').map(|(_, number)| number);
    match number.filter(|_| owner.find(':') == Some(36)) {
        Some(number) => format!("{}…:{}", &owner[..cut], first_digits(number)),
        None => format!("{}…", &owner[..cut]),
    }
}

/// Shortens a long random number, but not a short one such as a Java thread id. Keeps any suffix.
fn first_digits(number: &str) -> String {
    let digits = number.bytes().take_while(u8::is_ascii_digit).count();
    if digits <= OWNER_PREFIX_CHARS {
        return number.to_owned();
    }
    format!("{}…{}", &number[..OWNER_NUMBER_DIGITS], &number[digits..])
}

#[cfg(test)]
mod tests {
    use super::{abbreviated, waiter_lines, whole_table};
    use crate::observation::Snapshot;
    use crate::output::Paint;
    use crate::report::{HolderReport, LockReport, LockState, WaiterReport, report};
    use std::collections::BTreeMap;

    #[test]
    fn owner_ids_are_abbreviated() {
        assert_eq!(
            abbreviated("8f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11:42:write"),
            "8f0c5b1e…:42:write"
        );
        assert_eq!(
            abbreviated("8f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11:8673445659311243724:write"),
            "8f0c5b1e…:867344…:write"
        );

        let endless = format!("8f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11:42{}", "x".repeat(1_000_000));
        assert!(abbreviated(&endless).len() < 64);

        assert_eq!(abbreviated("b5d1c9c04c0f11ef"), "b5d1c9c0…");
        assert_eq!(abbreviated("1"), "1");
        assert_eq!(abbreviated("é\u{1b}[2Jxxxxxxxx"), "é\\u{1b}[…");
    }

    #[test]
    fn the_known_standbys_are_named_if_there_is_room() {
        let election = LockReport {
            waiters: vec![WaiterReport {
                description: Some("web-7".to_owned()),
                ..WaiterReport::default()
            }],
            waiters_unknown: true,
            ..report(&lockkeeper::Inspection::default())
        };

        for (is_narrow, expected) in [(true, "1 or more"), (false, "1 or more:\nweb-7")] {
            assert_eq!(waiter_lines(&election, is_narrow).join("\n"), expected);
        }
    }

    #[test]
    fn a_table_has_no_control_characters_and_fits_its_width() {
        let lock = LockReport {
            name: "a\u{1b}[2J<b>".to_owned(),
            kind: Some(lockkeeper::ObjectKind::FairMutex),
            layout: Some("redisson".to_owned()),
            state: LockState::Held,
            silent_nodes: Vec::new(),
            holders: vec![HolderReport {
                owner: "8f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11:42".to_owned(),
                holds: 2,
                ttl_ms: Some(29_004),
                mode: Some("write"),
                ..HolderReport::default()
            }],
            waiters: (0..6)
                .map(|number| WaiterReport {
                    owner: format!("8f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11:{number}"),
                    ..WaiterReport::default()
                })
                .collect(),
            waiters_unknown: false,
            counts: BTreeMap::new(),
            mark: None,
            first_due: None,
            failed_tries: None,
            token: Some(7),
        };
        let snapshot = Snapshot {
            locks: BTreeMap::from([(lock.name.clone(), lock)]),
            more: false,
        };

        let text = whole_table(&snapshot, Paint::new(false), None).join("\n");
        for part in [
            "a\\u{1b}[2J<b>",
            "8f0c5b1e…:42 (2 holds), writes",
            "30 s",
            "and 2 more",
            "1 in total",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert!(!text.contains('\u{1b}'), "{text}");

        let text = whole_table(&snapshot, Paint::new(false), Some(60)).join("\n");
        assert!(text.lines().all(|line| line.chars().count() <= 60), "{text}");
    }
}
