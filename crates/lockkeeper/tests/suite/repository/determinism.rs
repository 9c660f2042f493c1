//! Checks that every `select!` in the simulated sources is `biased`, so that a seed replays a run exactly.
//! `clippy.toml` forbids the other sources of randomness.

use std::fs;
use std::path::{Path, PathBuf};

/// The folders below `src` that the simulation runs.
const SIMULATED: [&str; 13] = [
    "backend/embedded",
    "backend/kubernetes",
    "backend/quorum",
    "backend/recipes",
    "backend/redis",
    "backend/session",
    "base",
    "connect",
    "engine",
    "keeper",
    "object",
    "service",
    "simulation",
];

/// The drivers of real stores, and tests.
const EXEMPT: [&str; 4] = ["etcd", "postgres", "zookeeper", "tests"];

fn simulated_files() -> Vec<PathBuf> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut pending = Vec::from(SIMULATED.map(|folder| source.join(folder)));

    let mut files = Vec::new();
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

fn has_unbiased_select(text: &str) -> bool {
    let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));

    // The code without comments and white space.
    let code: String = lines
        .flat_map(|line| line.split("//").next().unwrap().split_whitespace())
        .collect();
    let code = code.replace("cfg_select!", "");
    code.split("select!").skip(1).any(|body| !body.starts_with("{biased;"))
}

#[test]
fn each_simulated_select_is_biased() {
    assert!(has_unbiased_select("tokio::select! {\n    () = a => {}\n}"));

    let mut files = simulated_files();
    assert!(files.len() > 100, "the sources were not found");

    files.retain(|file| has_unbiased_select(&fs::read_to_string(file).unwrap()));
    assert!(files.is_empty(), "begin each `select!` with `biased;` in {files:#?}");
}
