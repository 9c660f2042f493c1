//! Checks that the tests named in `tests/README.md` and in the failover guide exist.

use std::collections::HashSet;
use std::fs;
use std::path::Path;

/// Collects the names of all functions and modules below `folder`.
fn functions(folder: &Path, found: &mut HashSet<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            functions(&path, found);
            found.extend(path.file_name().map(|name| name.to_string_lossy().into_owned()));
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            found.extend(path.file_stem().map(|name| name.to_string_lossy().into_owned()));
            let text = fs::read_to_string(&path).unwrap();
            let names = text.lines().filter_map(|line| line.split("fn ").nth(1));
            let is_part = |letter: &char| letter.is_alphanumeric() || *letter == '_';
            found.extend(names.map(|rest| rest.chars().take_while(is_part).collect::<String>()));
        }
    }
}

#[test]
fn every_test_that_is_named_exists() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let root = package.join("../..");
    let mut there = HashSet::new();
    for folder in [
        root.join("crates"),
        root.join("dev/testkit"),
        root.join("dev/interop/tests"),
    ] {
        functions(&folder, &mut there);
    }
    let texts =
        ["tests/README.md", "src/guide/failover.md"].map(|file| fs::read_to_string(package.join(file)).unwrap());
    let (_, promises) = texts[1].split_once("| shown by |").expect("the guide's table of tests");
    let mut missing = Vec::new();
    let mut named = 0;
    // Check each code span that is a full or abbreviated test path.
    for word in texts[0]
        .lines()
        .chain(promises.lines())
        .flat_map(|line| line.split('`').skip(1).step_by(2))
    {
        let is_path = word.contains("::") || word.starts_with(".._");
        if !is_path || word.contains(['/', ' ', '{', '(']) {
            continue;
        }
        let name = word.trim_start_matches(".._").trim_end_matches("::*");
        let name = name.rsplit("::").next().unwrap();
        if name.is_empty() {
            continue;
        }
        named += 1;
        if !there.contains(name) {
            missing.push(word);
        }
    }
    assert!(missing.is_empty(), "{missing:?}");
    assert!(
        named > 300,
        "only {named} were found: has the form of the text changed?"
    );
}
