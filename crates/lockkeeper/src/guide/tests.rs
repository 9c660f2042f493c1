//! Checks the guide's links and examples, and compares its tables of events and metrics with the code.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::error::LossReason;

const CHAPTER: &str = include_str!("monitoring.md");
const ALL_EVENTS: &str = include_str!("../../../../docs/events.md");
const METERS: &str = concat!(
    include_str!("../service/meters/recorder.rs"),
    include_str!("../service/meters/loops.rs")
);

/// The cells, without backticks, of the table whose header starts with `head`.
fn rows(page: &str, head: &str) -> Vec<Vec<String>> {
    let from = page.find(head).unwrap_or_else(|| panic!("no table {head}"));
    page[from..]
        .lines()
        .skip(2)
        .take_while(|line| line.starts_with('|'))
        .map(|line| {
            line.trim_matches('|')
                .split('|')
                .map(|cell| cell.trim().replace('`', ""))
                .collect()
        })
        .collect()
}

/// Name, kind and labels of every metric that the code registers.
fn metrics_in_code() -> BTreeSet<[String; 3]> {
    let mut found = BTreeSet::new();
    for kind in ["counter", "gauge", "histogram"] {
        let call = format!("{kind}!(");
        for (at, _) in METERS.match_indices(&call) {
            let arguments = METERS[at + call.len()..].split_once(')').expect("a closed call").0;
            // Every second part between quotes is a string literal: first the name, and then the labels.
            let mut words = arguments.split('"').skip(1).step_by(2);
            let name = words.next().expect("a name").to_owned();
            let labels: Vec<_> = words.collect();
            found.insert([name, kind.to_owned(), labels.join(", ")]);
        }
    }
    found
}

#[test]
fn the_table_of_metrics_matches_the_code() {
    let table: BTreeSet<_> = rows(CHAPTER, "| name | kind | labels |")
        .into_iter()
        .map(|row| [row[0].clone(), row[1].clone(), row[2].clone()])
        .collect();
    assert!(table.len() >= 10, "the table was not read: {table:?}");
    assert_eq!(table, metrics_in_code());
}

#[test]
fn the_table_of_reasons_matches_the_code() {
    let table: BTreeSet<_> = rows(CHAPTER, "| `reason` | meaning |")
        .into_iter()
        .map(|row| row[0].clone())
        .collect();
    assert_eq!(
        table,
        LossReason::COUNTED_LABELS.iter().map(ToString::to_string).collect()
    );
}

fn sources(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("the sources") {
        let path = entry.expect("the sources").path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// The arguments of a macro call that begins at `text`, up to its closing parenthesis.
fn arguments(text: &str) -> &str {
    let mut depth = 1;
    let mut quoted = false;
    for (at, character) in text.char_indices() {
        match character {
            '"' => quoted = !quoted,
            '(' if !quoted => depth += 1,
            ')' if !quoted => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return &text[..at];
        }
    }
    panic!("unclosed macro call: {text}")
}

/// Level, message and fields of every event that the code logs.
fn events_in_code() -> BTreeSet<[String; 3]> {
    let mut files = Vec::new();
    sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut files);

    let mut found = BTreeSet::new();
    for file in files.iter().filter(|file| !file.ends_with("guide/tests.rs")) {
        let text = fs::read_to_string(file).expect("a source");
        for level in ["error", "warn", "info", "debug", "trace"] {
            let call = format!("tracing::{level}!(");
            for (at, _) in text.match_indices(&call) {
                // The message is the last string literal of the call, and the fields come before it.
                let (fields, message) = arguments(&text[at + call.len()..]).rsplit_once("\"").map_or_else(
                    || panic!("an event without a message in {file:?}"),
                    |(before, _)| before.rsplit_once('"').expect("a whole message"),
                );

                let (level, fields) = match fields.trim_start().strip_prefix("target: SETUP_TARGET,") {
                    Some(fields) => (format!("{level}, setup"), fields),
                    None => (level.to_owned(), fields),
                };

                let name = |field: &str| {
                    let name = field.split('=').next().unwrap_or(field);
                    name.trim().trim_start_matches(['?', '%']).to_owned()
                };
                let fields: Vec<_> = split_fields(fields)
                    .into_iter()
                    .map(name)
                    .filter(|name| !name.is_empty())
                    .collect();

                // `rows` drops the backticks of a message too.
                found.insert([level, message.replace('`', ""), fields.join(", ")]);
            }
        }
    }

    found
}

/// Splits at the commas outside parentheses.
fn split_fields(text: &str) -> Vec<&str> {
    let mut depth = 0;
    text.split(|character| {
        match character {
            '(' => depth += 1,
            ')' => depth -= 1,
            _ => {}
        }
        character == ',' && depth == 0
    })
    .collect()
}

#[test]
fn the_table_of_events_matches_the_code() {
    let table: BTreeSet<_> = rows(ALL_EVENTS, "| level | message | fields |")
        .into_iter()
        .map(|row| [row[0].clone(), row[1].clone(), row[2].clone()])
        .collect();
    let code = events_in_code();

    let missing: Vec<_> = code.difference(&table).collect();
    let stale: Vec<_> = table.difference(&code).collect();
    assert!(missing.is_empty(), "not in docs/events.md: {missing:?}");
    assert!(stale.is_empty(), "not in the code: {stale:?}");
}

#[test]
fn the_guide_has_every_error_and_only_events_of_the_code() {
    let level_and_message = |row: &[String]| (row[0].replace(", setup", ""), row[1].clone());
    let table = rows(CHAPTER, "| level | message | when |");
    let in_guide: BTreeSet<_> = table.iter().map(|row| level_and_message(row)).collect();
    let in_code: BTreeSet<_> = events_in_code().iter().map(|event| level_and_message(event)).collect();

    let stale: Vec<_> = in_guide.difference(&in_code).collect();
    let missing: Vec<_> = in_code
        .difference(&in_guide)
        .filter(|(level, _)| level == "error")
        .collect();
    assert!(stale.is_empty(), "not in the code: {stale:?}");
    assert!(missing.is_empty(), "not in monitoring.md: {missing:?}");
}

/// The anchors of a chapter's headings, which rustdoc and code hosts derive in the same way.
fn anchors(chapter: &str) -> impl Iterator<Item = String> {
    let titles = chapter.lines().filter(|line| line.starts_with('#'));
    titles.map(|title| title.trim_start_matches(['#', ' ']).to_lowercase().replace(' ', "-"))
}

/// A chapter defines each link as `[page#anchor]: page.md#anchor`, which works on a code host. For rustdoc,
/// `rustdoc-links.txt` must define the same labels.
#[test]
fn links_between_chapters_work_on_a_code_host_and_in_rustdoc() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/guide");
    let read = |file: &str| fs::read_to_string(folder.join(file)).unwrap_or_else(|error| panic!("{file}: {error}"));

    let mut expected = BTreeSet::new();
    for entry in fs::read_dir(&folder).expect("the guide") {
        let file = entry.expect("the guide").file_name().into_string().expect("a name");
        if Path::new(&file).extension().is_none_or(|extension| extension != "md") {
            continue;
        }

        let text = read(&file);
        assert!(
            !text.contains("](crate::"),
            "{file} has a link that only rustdoc can follow"
        );

        for (label, target) in text
            .lines()
            .filter_map(|line| line.strip_prefix('[')?.split_once("]: "))
        {
            assert_eq!(target.replacen(".md", "", 1), label, "in {file}");
            let (page, anchor) = target.split_once('#').unwrap_or((target, ""));
            let page = read(page);
            let exists = anchor.is_empty() || anchors(&page).any(|found| found == anchor);
            assert!(exists, "{file} links to {target}, which does not exist");

            expected.insert(format!("[{label}]: crate::guide::{label}"));
        }
    }

    let overrides = read("rustdoc-links.txt");
    assert_eq!(expected, overrides.trim().lines().map(str::to_owned).collect());
}

#[test]
fn the_doctor_names_only_procedures_that_exist() {
    let mut files = Vec::new();
    sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/doctor"), &mut files);

    let mut titles = BTreeSet::new();
    for file in files {
        let text = fs::read_to_string(file).expect("a source");
        let calls = text.split("follow(").skip(1);
        let literals = calls.filter_map(|call| call.trim_start().strip_prefix('"')?.split('"').next());
        titles.extend(literals.map(str::to_owned));
    }

    assert!(titles.len() >= 10, "the remedies were not read: {titles:?}");
    for title in titles {
        assert!(
            include_str!("maintenance.md").contains(&format!("\n# {title}\n")),
            "{title}"
        );
    }
}

/// The README leads newcomers to these chapters, as Markdown files.
#[test]
fn the_first_chapters_have_no_links_that_only_rustdoc_renders() {
    for chapter in [include_str!("tutorial.md"), include_str!("redisson.md")] {
        // A link to a Rust item ends with a backtick and a bracket. Every second part is outside of the code blocks.
        for prose in chapter.split("```").step_by(2) {
            assert!(!prose.contains("`]"), "{prose}");
        }
    }
}

/// A code host shows such lines, and they do not compile when they are pasted.
#[test]
fn no_example_has_lines_that_rustdoc_hides() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/guide");
    for entry in fs::read_dir(folder).expect("the guide") {
        let path = entry.expect("the guide").path();
        if path.extension().is_none_or(|extension| extension != "md") {
            continue;
        }

        let text = fs::read_to_string(&path).expect("a chapter");
        let examples = text.split("```").filter(|part| part.starts_with("rust"));
        for line in examples.flat_map(str::lines) {
            assert!(!line.trim_start().starts_with("# "), "{path:?}: {line}");
        }
    }
}

/// Only the full build has these crates, and `.ci/run` runs the doctests of no other.
#[test]
fn a_chapter_whose_examples_need_another_driver_is_marked() {
    let drivers = [
        "kube::",
        "rustls::",
        "tokio_postgres::",
        "tonic::",
        "zookeeper_client::",
    ];
    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("src/guide")).unwrap() {
        let file = entry.unwrap().path();
        let text = fs::read_to_string(&file).unwrap();
        let mut examples = text.split("```").skip(1).step_by(2);
        let needs_driver = examples.any(|code| drivers.iter().any(|driver| code.contains(driver)));

        if needs_driver && file.extension().is_some_and(|extension| extension == "md") {
            let marked = format!(")] {}\n", file.file_stem().unwrap().display());
            assert!(include_str!("mod.rs").contains(&marked), "{}", file.display());
        }
    }
}
