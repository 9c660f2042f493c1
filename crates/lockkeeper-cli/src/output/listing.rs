//! What `ls` and `watch` print.

use super::colour::Paint;
use super::locks::{LockReport, LockState};
use super::text::{shown, shown_within, write_json};
use crate::observation::{Change, View};
use comfy_table::{Attribute, Cell, CellAlignment, Color, ContentArrangement, Table, presets};
use serde::Serialize;
use std::io::{self, Write};

/// Holders and waiters that a row has room for.
const LISTED: usize = 4;
/// On fewer columns the table stands closer.
const COMFORTABLE: u16 = 100;
/// As much of an owner text as tells owners apart, and lets nobody free a lock with it.
const SHORT: usize = 8;
/// A UUID, a number of 64 bits, and what side of a lock it is.
const LONGEST_OWNER: usize = 36 + 1 + 20 + 6;
/// As many digits as tell holds of one process apart.
const DIGITS: usize = 6;

/// One line of `watch --json`.
#[derive(Serialize)]
struct ChangeLine<'a> {
    change: Change,
    #[serde(flatten)]
    lock: &'a LockReport,
}

/// Prints what was found: a table, which is kept within so many columns if that can be, or one JSON object a line.
///
/// # Errors
///
/// The stream's own.
pub fn write_list(out: &mut impl Write, view: &View, json: bool, paint: Paint, columns: Option<u16>) -> io::Result<()> {
    if json {
        for lock in view.locks.values() {
            write_json(out, lock)?;
        }
        return Ok(());
    }
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    let mut is_narrow = false;
    if let Some(columns) = columns {
        table.set_content_arrangement(ContentArrangement::Dynamic);
        table.set_width(columns);
        is_narrow = columns < COMFORTABLE;
    }
    // The table counts its own colours when it measures columns; those of `Paint` it would take for text.
    if paint.is_coloured() {
        table.enforce_styling()
    } else {
        table.force_no_tty()
    };
    let headings = ["name", "kind", "state", "held by", "left", "waits", "token"];
    table.set_header(headings.map(|heading| Cell::new(heading).add_attribute(Attribute::Bold)));
    for lock in view.locks.values() {
        table.add_row(row(lock));
    }
    if is_narrow {
        for column in table.column_iter_mut() {
            column.set_padding((0, 1));
        }
    }
    if let Some(left) = table.column_mut(4) {
        left.set_cell_alignment(CellAlignment::Right);
    }
    for line in table.lines() {
        writeln!(out, "{}", line.trim_end())?;
    }
    match (view.locks.len(), view.more) {
        (count, true) => writeln!(out, "the first {count} that were met; there are more (--limit)"),
        (0, false) => writeln!(out, "nothing matches"),
        (1, false) => writeln!(out, "1 in all"),
        (count, false) => writeln!(out, "{count} in all"),
    }
}

/// Prints what changed, one JSON object a line.
///
/// # Errors
///
/// The stream's own.
pub fn write_changes(out: &mut impl Write, changes: &[(Change, &LockReport)]) -> io::Result<()> {
    for (change, lock) in changes {
        write_json(out, &ChangeLine { change: *change, lock })?;
    }
    Ok(())
}

fn row(lock: &LockReport) -> Vec<Cell> {
    let (state, colour) = match lock.state {
        LockState::Held => ("held", Color::Yellow),
        LockState::Free => ("free", Color::Green),
        LockState::Cooldown => ("resting", Color::Yellow),
        LockState::Set => ("set", Color::Reset),
    };
    let holders = lock.holders.iter().map(|holder| {
        let mut text = holder
            .candidate
            .as_deref()
            .map_or_else(|| abbreviated(&holder.owner), shown);
        if holder.holds != 1 {
            text.push_str(&format!(" ({} holds)", holder.holds));
        }
        if let Some(mode) = holder.mode {
            text.push_str(&format!(" {mode}s"));
        }
        text
    });
    let counts = lock.counts.iter().map(|(what, number)| format!("{number} {what}"));
    let held_by = some_of(holders.chain(counts), lock.holders.len() + lock.counts.len());
    let ends = lock.holders.iter().map(|holder| left(holder.ttl_ms));
    let ends = ends.chain(lock.cooldown_ms.map(|rest| left(Some(rest))));
    let ends = Cell::new(ends.take(LISTED).collect::<Vec<_>>().join("\n"));
    // A hold without an end does not free itself, whatever became of its holder.
    let has_no_end = lock.holders.iter().any(|holder| holder.ttl_ms.is_none());
    let waiters = lock.waiters.iter().map(|waiter| abbreviated(&waiter.owner));
    let kind = lock.kind.map(|kind| kind.to_string()).unwrap_or_default();
    vec![
        Cell::new(shown(&lock.name)),
        Cell::new(match lock.layout.as_deref() {
            Some("plain") => "mutex (plain)",
            _ => &kind,
        }),
        Cell::new(state).fg(colour),
        Cell::new(held_by),
        if has_no_end { ends.fg(Color::Red) } else { ends },
        Cell::new(some_of(waiters, lock.waiters.len())),
        Cell::new(lock.token.map_or_else(String::new, |token| token.to_string())),
    ]
}

/// The first lines, and how many there are beside them.
fn some_of(lines: impl Iterator<Item = String>, count: usize) -> String {
    let mut lines: Vec<_> = lines.take(LISTED).collect();
    if count > LISTED {
        lines.push(format!("and {} more", count - LISTED));
    }
    lines.join("\n")
}

/// Whole seconds are enough for people, and a screen that is drawn anew changes only with them.
fn left(milliseconds: Option<u64>) -> String {
    match milliseconds {
        Some(left) => format!("{} s", left.div_ceil(1_000)),
        None => "no end".to_owned(),
    }
}

/// An owner text as people are shown it: the beginning, and that of the number behind a UUID.
#[must_use]
pub fn abbreviated(owner: &str) -> String {
    let owner = shown_within(LONGEST_OWNER, owner);
    let Some((cut, _)) = owner.char_indices().nth(SHORT) else {
        return owner;
    };
    let number = owner.split_once(':').map(|(_, number)| number);
    match number.filter(|_| owner.find(':') == Some(36)) {
        Some(number) => format!("{}…:{}", &owner[..cut], first_digits(number)),
        None => format!("{}…", &owner[..cut]),
    }
}

/// The number of a thread as it is, and the beginning of a random one; what follows the number stays.
fn first_digits(number: &str) -> String {
    let digits = number.bytes().take_while(u8::is_ascii_digit).count();
    if digits <= SHORT {
        return number.to_owned();
    }
    format!("{}…{}", &number[..DIGITS], &number[digits..])
}

#[cfg(test)]
mod tests {
    use super::{abbreviated, write_list};
    use crate::observation::View;
    use crate::output::{HolderReport, LockReport, LockState, Paint, WaiterReport};
    use std::collections::BTreeMap;

    #[test]
    fn owners_are_cut_so_that_nobody_can_free_a_lock_with_them() {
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
    fn a_table_has_one_row_a_name_without_control_characters() {
        let lock = LockReport {
            name: "a\u{1b}[2J<b>".to_owned(),
            kind: Some(lockkeeper::ObjectKind::FairMutex),
            layout: Some("redisson".to_owned()),
            state: LockState::Held,
            holders: vec![HolderReport {
                owner: "8f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11:42".to_owned(),
                holds: 2,
                ttl_ms: Some(29_004),
                mode: None,
                candidate: None,
            }],
            waiters: (0..6)
                .map(|number| WaiterReport {
                    owner: format!("8f0c5b1e-21a4-4be0-9cf1-0c8a5c2d7e11:{number}"),
                    ttl_ms: None,
                })
                .collect(),
            counts: BTreeMap::new(),
            cooldown_ms: None,
            token: Some(7),
        };
        let view = View {
            locks: BTreeMap::from([(lock.name.clone(), lock)]),
            more: false,
        };
        let mut bytes = Vec::new();
        write_list(&mut bytes, &view, false, Paint::new(false), None).expect("memory");
        let text = String::from_utf8(bytes).expect("text");
        for part in [
            "a\\u{1b}[2J<b>",
            "8f0c5b1e…:42 (2 holds)",
            "30 s",
            "and 2 more",
            "1 in all",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert!(!text.contains('\u{1b}'), "{text}");
        let mut bytes = Vec::new();
        write_list(&mut bytes, &view, false, Paint::new(false), Some(60)).expect("memory");
        let text = String::from_utf8(bytes).expect("text");
        assert!(text.lines().all(|line| line.chars().count() <= 60), "{text}");
    }
}
