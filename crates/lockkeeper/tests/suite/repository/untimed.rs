//! Checks that the tests of the lanes `wire` and `stores` do not depend on how long anything takes.
//!
//! The check reads the source of each such test, and of the functions that it calls. Some lines only look as if they
//! depended on time, such as a short lease that the client rejects. To exempt such a line, put a comment before it that
//! starts with `// untimed:` and gives the reason.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::items::{Item, Usage, is_word, items, resolve, sources};

/// The folders of the programs that use the test kit's runner.
pub(super) const PROGRAMS: [&str; 7] = [
    "crates/lockkeeper/src",
    "crates/lockkeeper/tests/suite",
    "crates/lockkeeper-cli/tests",
    "dev/testkit/tests",
    "examples/flash-sale/tests",
    "examples/integrations/tests",
    "examples/ticket-sale/tests",
];

/// The default lease.
const LEASE: Duration = Duration::from_secs(30);
/// A timeout of this length only ends a test that hangs.
const WATCHDOG: Duration = Duration::from_secs(10);

/// The texts that a duration follows, and the shortest one that is allowed there.
const SHORTEST: [(&str, Duration); 8] = [
    ("Lease::fixed(", LEASE),
    ("Lease::renewed(", LEASE),
    (".max_hold(", LEASE),
    ("--lease\", \"", LEASE),
    ("--lease ", LEASE),
    ("response-timeout=", Duration::from_millis(1_900)),
    ("timeout(", WATCHDOG),
    ("wait_until(", WATCHDOG),
];

/// Whether the test has a row in the lane `wire` or `stores`, judging by the words of its attribute.
fn is_untimed(test: &Item) -> bool {
    let words: Vec<&str> = test.attribute.split(|character| !is_word(character)).collect();
    let has = |word| words.contains(&word);

    let is_conformance_case = has("STORES") || has("StoreSet");
    let is_in_another_lane = has("in_virtual_time") || has("timed") || has("load");
    has("wire") || has("stores") || (is_conformance_case && !is_in_another_lane)
}

/// The duration with which `text` starts, as Rust or as in a URL. It may name a constant.
fn duration(text: &str, user: &Item, all: &[Item]) -> Option<Duration> {
    let text = text.trim_start().trim_start_matches("std::time::");
    let end_of_path = text.find(|character| !is_word(character) && character != ':');
    let (path, rest) = text.split_at(end_of_path.unwrap_or(text.len()));
    let argument = || number(rest.strip_prefix('(')?.split([')', ' ']).next()?);

    match path {
        "ms" | "Duration::from_millis" => argument().map(Duration::from_millis),
        "secs" | "Duration::from_secs" => argument().map(Duration::from_secs),
        "Duration::from_mins" => argument().map(Duration::from_mins),
        "Duration::from_hours" => argument().map(Duration::from_hours),
        "Duration::MAX" => Some(Duration::MAX),
        _ if rest.starts_with(" / ") => None,
        _ if path.starts_with(char::is_numeric) => duration_with_unit(path),
        _ => {
            let constant = resolve(path, Usage::Plain, user, all)?;
            let (_, value) = constant.lines[0].split_once(" = ")?;
            duration(value, constant, all)
        }
    }
}

/// Parses a duration as in a URL, such as `500ms` or `2s`.
fn duration_with_unit(text: &str) -> Option<Duration> {
    let units = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)];
    units.into_iter().find_map(|(unit, unit_ms)| {
        let count = number(text.strip_suffix(unit)?)?;
        Some(Duration::from_millis(count * unit_ms))
    })
}

fn number(digits: &str) -> Option<u64> {
    digits.replace('_', "").parse().ok()
}

/// Why a line depends on time, if it does.
fn offence(line: &str, item: &Item, all: &[Item]) -> Option<&'static str> {
    if line.contains("sleep(") || line.contains("sleep_until(") {
        return Some("sleeps");
    }

    if line.split(".elapsed()").skip(1).any(|rest| !rest.starts_with(" >")) || line.contains("duration_since(") {
        return Some("may bound a time from above");
    }

    SHORTEST.iter().find_map(|(marker, shortest)| {
        let (start, mut rest) = line.split_once(marker)?;
        if *marker == "wait_until(" {
            // The timeout follows the description.
            rest = rest.split_once("\", ")?.1;
        }

        let is_end_of_longer_name = start.ends_with(is_word);
        let is_short = duration(rest, item, all).is_none_or(|length| length < *shortest);
        (is_short && !is_end_of_longer_name).then_some("has a short or unknown lease or timeout")
    })
}

/// The lines of an item with their numbers, without comments and without the lines that a comment exempts.
fn checked_lines(item: &Item) -> Vec<(usize, &str)> {
    let mut checked = Vec::new();
    for (index, line) in item.lines.iter().enumerate() {
        let is_exempt = index > 0 && item.lines[index - 1].contains("// untimed:");
        if !is_exempt && !line.trim_start().starts_with("//") {
            checked.push((item.first_line + index, line.as_str()));
        }
    }
    checked
}

/// The items that a line of `caller` calls. A call is a name before an opening parenthesis.
fn callees<'a>(line: &str, caller: &Item, all: &'a [Item]) -> Vec<&'a Item> {
    let mut callees = Vec::new();
    for before_parenthesis in line.split('(').rev().skip(1) {
        let start = before_parenthesis.trim_end_matches(is_word);
        let name = &before_parenthesis[start.len()..];
        let usage = if start.ends_with('.') {
            Usage::Method
        } else {
            Usage::Plain
        };
        callees.extend(resolve(name, usage, caller, all));
    }
    callees
}

/// The test itself, and every item that it calls, directly or not.
fn reached_from<'a>(test: &'a Item, all: &'a [Item]) -> Vec<&'a Item> {
    let mut reached = vec![test];
    let mut next = 0;
    while let Some(item) = reached.get(next).copied() {
        next += 1;

        for (_, line) in checked_lines(item) {
            for callee in callees(line, item, all) {
                if !reached.iter().any(|known| std::ptr::eq(*known, callee)) {
                    reached.push(callee);
                }
            }
        }
    }
    reached
}

/// The timed lines that an untimed test reaches.
fn offences(all: &[Item]) -> Vec<String> {
    let mut found = Vec::new();
    for test in all.iter().filter(|item| is_untimed(item)) {
        for item in reached_from(test, all) {
            for (number, line) in checked_lines(item) {
                if let Some(offence) = offence(line, item, all) {
                    let place = format!("{}:{number}", item.file.display());
                    found.push(format!("{}: {} {offence}: {place}", test.file.display(), test.name));
                }
            }
        }
    }
    found
}

fn offences_below(root: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for program in PROGRAMS {
        let mut all = Vec::new();
        for file in sources(&root.join(program)) {
            let text = fs::read_to_string(&file).unwrap();
            all.extend(items(file.strip_prefix(root).unwrap(), &text));
        }
        assert!(
            all.iter().any(|item| !item.attribute.is_empty()),
            "no tests in {program}"
        );

        found.extend(offences(&all));
    }
    found
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

#[test]
fn no_untimed_test_depends_on_time() {
    let found = offences_below(root());
    let advice = "wait for a state, move the test into virtual time, or give it the lane `timed`";
    assert!(found.is_empty(), "{advice}:\n{}", found.join("\n"));
}

#[test]
fn each_kind_of_timed_line_is_found() {
    // Counts the offences of a test in `lane` that calls a function with this one line.
    let count = |lane: &str, line: &str| {
        let test = format!("#[test({lane})]\nfn case() {{\n    called();\n}}\n");
        let text = format!("const SHORT: Duration = ms(900);\n{test}fn called() {{\n    {line}\n}}\n");
        offences(&items(Path::new("tests/a.rs"), &text)).len()
    };

    for line in [
        "sleep(ms(5)).await;",
        "assert!(began.elapsed() < SHORT);",
        "mutex.lease(Lease::fixed(SHORT));",
        "mutex.lease(Lease::renewed(length));",
        "connect(\"?response-timeout=1s\");",
        "timeout(ms(50), call).await;",
    ] {
        assert_eq!(count("wire", line), 1, "{line}");
        assert_eq!(count("timed", line), 0, "{line}");
    }

    for line in ["assert!(began.elapsed() >= SHORT);", "Lease::fixed(secs(3_600));"] {
        assert_eq!(count("stores", line), 0, "{line}");
    }
}
