//! No program that uses the test kit's runner has a `#[tokio::test]`.
//!
//! That attribute expands to Rust's own `#[test]`. In a program without Rust's runner, the compiler silently drops such
//! a function, so the test would never run.

use std::fs;
use std::path::Path;

use super::items::sources;
use super::untimed::PROGRAMS;

#[test]
fn no_test_has_the_attribute_of_tokio() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();

    let mut found = Vec::new();
    for file in PROGRAMS.iter().flat_map(|folder| sources(&root.join(folder))) {
        for (number, line) in (1..).zip(fs::read_to_string(&file).unwrap().lines()) {
            if line.trim_start().starts_with("#[tokio::test") {
                found.push(format!("{}:{number}", file.display()));
            }
        }
    }

    assert!(
        found.is_empty(),
        "these tests never run; use the test kit's #[test], which accepts async functions: {found:#?}"
    );
}
