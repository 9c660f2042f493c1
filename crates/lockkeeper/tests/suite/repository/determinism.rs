//! Checks the sources that the simulation runs for chance that no seed decides.

use std::fs;
use std::path::{Path, PathBuf};

/// The folders below `src` that the simulation runs.
const SIMULATED: [&str; 10] = [
    "backend/embedded",
    "backend/quorum",
    "backend/recipes",
    "backend/session",
    "base",
    "engine",
    "keeper",
    "object",
    "service",
    "simulation",
];

/// The drivers of real stores, tests, and the one module that may ask the system.
const EXEMPT: [&str; 5] = ["etcd", "postgres", "zookeeper", "tests", "random"];

fn simulated_files() -> Vec<PathBuf> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut pending, mut files) = (Vec::from(SIMULATED.map(|folder| source.join(folder))), Vec::new());
    while let Some(path) = pending.pop() {
        if EXEMPT.iter().any(|name| path.file_stem().unwrap() == *name) {
            continue;
        }
        if path.is_dir() {
            pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            files.push(path);
        }
    }
    files
}

/// Returns the advice for each statement of `text` whose outcome no seed decides.
fn unseeded(text: &str) -> Vec<&'static str> {
    let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
    let code = lines.flat_map(|line| line.split("//").next().unwrap().split_whitespace());
    let mut advice = Vec::new();
    for statement in String::from_iter(code).split(';') {
        if statement.contains("select!") && !statement.ends_with("select!{biased") {
            advice.push("begin each `select!` with `biased;`");
        }
        if statement.contains("std::collections::")
            && ["HashMap", "HashSet"].iter().any(|name| statement.contains(name))
        {
            advice.push("take hash maps and sets from `base::random`");
        }
        if statement.contains("getrandom::") || statement.contains("RandomState") {
            advice.push("take chance from `fastrand` or `base::random`");
        }
    }
    advice
}

#[test]
fn the_simulated_sources_leave_nothing_to_unseeded_chance() {
    let files = simulated_files();
    assert!(files.len() > 100, "the sources were not found");
    let advice = |file: &PathBuf| (file.clone(), unseeded(&fs::read_to_string(file).unwrap()));
    let found = Vec::from_iter(files.iter().map(advice).filter(|(_, advice)| !advice.is_empty()));
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn unseeded_chance_is_recognised() {
    for code in [
        "tokio::select! {\n    () = a => {}\n}",
        "use std::collections::{BTreeMap, HashMap};",
        "getrandom::fill(&mut bytes);",
    ] {
        assert_eq!(unseeded(code).len(), 1, "{code}");
    }
    assert!(unseeded("tokio::select! {\n    biased;\n    () = a => {}\n}").is_empty());
}
