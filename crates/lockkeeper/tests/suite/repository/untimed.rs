//! Checks that the tests of the lanes `wire` and `stores` do not depend on how long anything takes.
//!
//! The check reads the source of each such test, and of the functions that it calls. Some lines only look as if they
//! depended on time, such as a short lease that the client rejects. To exempt such a line, put a comment before it that
//! starts with `// untimed:` and gives the reason.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::items::{Item, is_word, items, resolve, sources};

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

fn is_untimed(test: &Item) -> bool {
    let has = |word| test.attribute.split(|one| !is_word(one)).any(|other| other == word);
    has("wire")
        || has("stores")
        || (has("STORES") || has("StoreSet")) && !has("in_virtual_time") && !has("timed") && !has("load")
}

/// The duration with which `text` starts, as Rust or as in a URL. It may name a constant.
fn duration(text: &str, user: &Item, all: &[Item]) -> Option<Duration> {
    let text = text.trim_start().trim_start_matches("std::time::");
    let (word, rest) = text.split_at(text.find(|one| !is_word(one) && one != ':').unwrap_or(text.len()));
    let number = |digits: &str| digits.replace('_', "").parse::<u64>().ok();
    let argument = || number(rest.strip_prefix('(')?.split([')', ' ']).next()?);
    let with_unit = |unit| number(word.strip_suffix(unit)?);
    match word {
        "ms" | "Duration::from_millis" => argument().map(Duration::from_millis),
        "secs" | "Duration::from_secs" => argument().map(Duration::from_secs),
        "Duration::MAX" => Some(Duration::MAX),
        _ if rest.starts_with(" / ") => None,
        _ if word.starts_with(char::is_numeric) => [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)]
            .into_iter()
            .find_map(|(unit, factor)| Some(Duration::from_millis(with_unit(unit)? * factor))),
        _ => {
            let constant = resolve(word, false, user, all)?;
            duration(constant.lines[0].split_once(" = ")?.1, constant, all)
        }
    }
}

/// Why a line depends on time, if it does.
fn offence(line: &str, item: &Item, all: &[Item]) -> Option<&'static str> {
    if line.contains("sleep(") || line.contains("sleep_until(") {
        return Some("sleeps");
    }
    if line.split(".elapsed()").skip(1).any(|rest| !rest.starts_with(" >")) || line.contains("duration_since(") {
        return Some("may bound a time from above");
    }
    SHORTEST.iter().find_map(|(before, shortest)| {
        let (start, mut rest) = line.split_once(before)?;
        if *before == "wait_until(" {
            rest = rest.split_once("\", ")?.1;
        }
        let is_short = duration(rest, item, all).is_none_or(|length| length < *shortest);
        (is_short && !start.ends_with(is_word)).then_some("has a short or unknown lease or timeout")
    })
}

/// The timed lines that an untimed test reaches.
fn offences(all: &[Item]) -> Vec<String> {
    let mut found = Vec::new();
    for test in all.iter().filter(|item| is_untimed(item)) {
        let mut reached = vec![test];
        let mut next = 0;
        while let Some(item) = reached.get(next).copied() {
            next += 1;
            for (index, line) in item.lines.iter().enumerate() {
                let is_excused = index > 0 && item.lines[index - 1].contains("// untimed:");
                if is_excused || line.trim_start().starts_with("//") {
                    continue;
                }
                if let Some(offence) = offence(line, item, all) {
                    let file = item.file.display();
                    let number = item.first_line + index;
                    found.push(format!(
                        "{}: {} {offence}: {file}:{number}",
                        test.file.display(),
                        test.name
                    ));
                }
                let called = line.split('(').rev().skip(1);
                for before in called {
                    let (start, name) = before.split_at(before.trim_end_matches(is_word).len());
                    let is_new = |callee: &&Item| !reached.iter().any(|known| std::ptr::eq(*known, *callee));
                    reached.extend(resolve(name, start.ends_with('.'), item, all).filter(is_new));
                }
            }
        }
    }
    found
}

fn offences_below(root: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for program in PROGRAMS {
        let read = |file: &Path| items(file.strip_prefix(root).unwrap(), &fs::read_to_string(file).unwrap());
        let all: Vec<_> = sources(&root.join(program))
            .iter()
            .flat_map(|file| read(file))
            .collect();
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
