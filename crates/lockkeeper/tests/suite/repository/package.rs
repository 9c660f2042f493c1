//! Checks the READMEs against the manifests. Their Rust code runs as doctests.

use std::fs;
use std::path::Path;

/// Returns the `key = value` lines of the first TOML table with this header.
fn table<'a>(text: &'a str, header: &str) -> Vec<(&'a str, &'a str)> {
    let (_, rest) = text.split_once(header).expect(header);
    rest.lines()
        .take_while(|line| !line.starts_with(['[', '`']))
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once(" = "))
        .collect()
}

#[test]
fn the_readmes_recommend_the_versions_that_are_tested() {
    let locked = include_str!("../../../../../Cargo.lock");
    let readmes = [
        include_str!("../../../README.md"),
        include_str!("../../../../../README.md"),
    ];

    for readme in readmes {
        for (name, value) in table(readme, "[dependencies]") {
            let version = value.split('"').nth(1).unwrap();
            let entry = format!("name = \"{name}\"\nversion = \"{version}.");
            assert!(value.contains("path =") || locked.contains(&entry), "{name} = {value}");
        }
    }
}

#[test]
fn the_crates_readme_lists_every_example_and_feature() {
    let features = table(include_str!("../../../Cargo.toml"), "[features]");
    let examples = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("examples")).unwrap();
    let names = examples
        .map(|entry| entry.unwrap().file_name().to_string_lossy().replace(".rs", ""))
        .chain(features.iter().map(|(name, _)| (*name).to_owned()));

    for name in names.filter(|name| name != "default" && !name.starts_with("__")) {
        assert!(
            include_str!("../../../README.md").contains(&format!("| `{name}` |")),
            "{name} is not listed"
        );
    }
}
