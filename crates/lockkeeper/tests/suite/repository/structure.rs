//! Checks the sources for import cycles.
//!
//! The sources are read as text and must be formatted by `rustfmt`. Tests and the simulation are not checked.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// A module's path below the crate root.
type Module = Vec<String>;

/// For each module, the paths that its code names.
type Imports = BTreeMap<Module, Vec<String>>;

/// Each pair of sibling modules of which the first uses the second, with a path that shows it.
type Edges<'a> = BTreeMap<(String, String), &'a String>;

const LIBRARY: &str = "crates/lockkeeper";

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .canonicalize()
        .unwrap()
}

fn source_folder(package: &str) -> PathBuf {
    repository().join(package).join("src")
}

/// Lists the Rust files below `folder`, except test code.
fn files(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let stem = path.file_stem().unwrap().to_str().unwrap();
        if stem.ends_with("tests") || matches!(stem, "simulation" | "samples") {
            continue;
        }

        if path.is_dir() {
            found.extend(files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
    found
}

/// Reads a file up to its inline test module.
fn read_without_tests(file: &Path) -> String {
    let text = fs::read_to_string(file).unwrap();
    let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns the code of each module, without comments and one-line strings.
fn modules(package: &str) -> BTreeMap<Module, String> {
    let root = source_folder(package);

    let mut modules = BTreeMap::<Module, String>::new();
    for file in files(&root) {
        let Some(path) = file.strip_prefix(&root).unwrap().to_str().unwrap().strip_suffix(".rs") else {
            continue;
        };

        let code = without_comments_and_strings(&read_without_tests(&file));

        let module = path.split('/').filter(|part| !matches!(*part, "mod" | "lib" | "main"));
        let module: Module = module.map(String::from).collect();
        modules.entry(module).or_default().push_str(&code);
    }
    modules
}

fn without_comments_and_strings(text: &str) -> String {
    let mut code = String::new();
    for line in text.lines() {
        let unquoted: String = line.split('"').step_by(2).collect();
        code.extend([unquoted.split("//").next().unwrap(), "\n"]);
    }
    code
}

fn is_name_char(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Returns every path with `::` in `code`. Groups are expanded: `a::{b, c}` gives `a::b` and `a::c`.
fn paths(code: &str) -> Vec<String> {
    let is_separator = |character| !is_name_char(character) && character != ':';

    let mut prefixes: Vec<String> = Vec::new();
    let mut found = Vec::new();
    for piece in code.split_inclusive(is_separator) {
        let path = prefixes.last().cloned().unwrap_or_default() + piece.trim_end_matches(is_separator);
        if piece.ends_with("::{") {
            prefixes.push(path);
        } else if path.contains("::") && piece.starts_with(is_name_char) {
            found.push(path);
        }

        if piece.ends_with('}') {
            prefixes.pop();
        }
    }
    found
}

/// Finds the module that defines `path` as seen from `from`, following re-exports. `None` for other crates.
fn resolve(imports: &Imports, from: &Module, path: &str, hops_left: u8) -> Option<Module> {
    let mut module = from.clone();
    for (index, segment) in path.split("::").enumerate() {
        let child = [&module[..], &[segment.to_owned()]].concat();
        match segment {
            "crate" => module.clear(),
            "super" => drop(module.pop()),
            "self" => {}
            _ if imports.contains_key(&child) => module = child,
            _ if index == 0 => return None,
            _ => {
                // The segment names an item, which this module may have imported in turn.
                let suffix = format!("::{segment}");
                let reexport = imports[&module].iter().find(|path| path.ends_with(&suffix));
                let origin = reexport.and_then(|path| resolve(imports, &module, path, hops_left.checked_sub(1)?));
                return origin.or(Some(module));
            }
        }
    }
    Some(module)
}

fn reaches(edges: &Edges<'_>, start: &str, goal: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(module) = pending.pop() {
        if seen.insert(module) {
            let outgoing = edges.keys().filter(|(from, _)| from == module);
            pending.extend(outgoing.map(|(_, to)| to.as_str()));
        }
    }

    seen.contains(goal)
}

fn edges_between_siblings(imports: &Imports) -> Edges<'_> {
    const MAX_REEXPORT_HOPS: u8 = 5;

    let mut edges = Edges::new();
    for (from, paths) in imports {
        for path in paths {
            // The siblings are the two modules at which the paths diverge.
            if let Some(to) = resolve(imports, from, path, MAX_REEXPORT_HOPS)
                && let Some(depth) = from.iter().zip(&to).position(|(left, right)| left != right)
            {
                edges.insert((from[..=depth].join("::"), to[..=depth].join("::")), path);
            }
        }
    }
    edges
}

/// A module and its own children may import each other. So may `base` and `error`, the library's lowest layer.
fn assert_no_import_cycle(package: &str) {
    const MIN_EDGES: usize = 10;

    let imports: Imports = modules(package)
        .into_iter()
        .map(|(module, code)| (module, paths(&code)))
        .collect();
    let edges = edges_between_siblings(&imports);
    assert!(edges.len() >= MIN_EDGES, "the imports of {package} were not recognised");

    let cycles: Vec<_> = edges
        .iter()
        .filter(|((from, to), _)| !matches!((from.as_str(), to.as_str()), ("base", "error") | ("error", "base")))
        .filter(|((from, to), _)| reaches(&edges, to, from))
        .map(|((from, to), path)| format!("{from} -> {to} ({path})"))
        .collect();
    assert!(
        cycles.is_empty(),
        "these imports of {package} are part of a cycle: {cycles:#?}"
    );
}

#[test]
fn the_library_has_no_import_cycle() {
    assert_no_import_cycle(LIBRARY);
}

#[test]
fn the_cli_has_no_import_cycle() {
    assert_no_import_cycle("crates/lockkeeper-cli");
}

#[test]
fn the_ticket_sale_has_no_import_cycle() {
    assert_no_import_cycle("examples/ticket-sale");
}

#[test]
fn the_test_kit_has_no_import_cycle() {
    assert_no_import_cycle("dev/testkit");
}

#[test]
fn the_benchmark_has_no_import_cycle() {
    assert_no_import_cycle("dev/bench");
}
