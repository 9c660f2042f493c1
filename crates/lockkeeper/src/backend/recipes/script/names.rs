//! The names of a script's keys and arguments.
//!
//! The header gives each position a name, and the code uses that name:
//!
//! ```lua
//! -- KEYS[1]  lock   a string with the owner id of the holder
//! -- ARGV[1]  lease  in milliseconds
//! call('PEXPIRE', KEYS.lock, ARGV.lease)
//! ```
//!
//! The server receives `call('PEXPIRE', KEYS[1], ARGV[1])`, so a name costs it nothing. A shared function works in
//! every script that declares the names which it uses, at whatever positions.

use std::cmp::Reverse;

/// Replaces each name that `header` declares with its position.
pub(super) fn resolve(header: &str, mut code: String) -> String {
    let mut declarations: Vec<_> = header.lines().filter_map(Declaration::parse).collect();
    // One name may be the start of another, so the longer one is replaced first.
    declarations.sort_by_key(|declaration| Reverse(declaration.name.len()));
    for Declaration { table, position, name } in declarations {
        code = code.replace(&format!("{table}.{name}"), &format!("{table}[{position}]"));
    }
    code
}

/// A line of a header such as `-- KEYS[1]  lock`. A range such as `KEYS[1..n]` has no name.
struct Declaration<'a> {
    table: &'a str,
    position: usize,
    name: &'a str,
}

impl<'a> Declaration<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut words = line.strip_prefix("--")?.split_whitespace();
        let (table, position) = words.next()?.strip_suffix(']')?.split_once('[')?;
        Some(Self {
            table,
            position: position.parse().ok()?,
            name: words.next()?,
        })
    }
}
