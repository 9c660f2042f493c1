//! Checks the library's sources for duplicate type names, import cycles and retired words, and the CLI's sources for
//! import cycles.
//!
//! The sources are read as text and must be formatted by `rustfmt`. Tests and the simulation are not checked.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Retired words, each with its replacement. Words that also have an ordinary meaning ("line", "rest") are not listed.
const RETIRED_WORDS: &[(&str, &str)] = &[
    ("all the same", "anyway"),
    ("answer life", "idempotency TTL"),
    ("ballot", "owner state"),
    ("claim time", "pickup timeout"),
    ("cooldown", "the mark of a job"),
    ("deaf", "disconnected"),
    ("guest", "outside subscriber"),
    ("hand over", "hand-off"),
    ("handover", "hand-off"),
    ("place in line", "queue entry"),
    ("wait in line", "queued"),
    ("longest hold", "max hold"),
    ("mend", "fix"),
    ("owner text", "owner id"),
    ("passing reason", "transient"),
    ("patience", "retry deadline"),
    ("pump", "dispatcher"),
    ("seeker", "dispatcher"),
    ("so many milliseconds", "a name with a unit"),
    ("time limit", "timeout"),
    ("to be had", "available"),
    ("trouble", "last error"),
    ("turn budget", "hand-off budget"),
    ("wait limit", "wait timeout"),
    ("whoever", "a named subject"),
];

/// A module's path below the crate root.
type Module = Vec<String>;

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

/// Lists the Rust, Lua and Markdown files below `folder`, except test code.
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
        } else if matches!(path.extension().and_then(|end| end.to_str()), Some("rs" | "lua" | "md")) {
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
        let mut code = String::new();
        for line in read_without_tests(&file).lines() {
            let unquoted: String = line.split('"').step_by(2).collect();
            code.extend([unquoted.split("//").next().unwrap(), "\n"]);
        }
        let module = path.split('/').filter(|part| !matches!(*part, "mod" | "lib" | "main"));
        let module: Module = module.map(String::from).collect();
        modules.entry(module).or_default().push_str(&code);
    }
    modules
}

fn is_name_char(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Returns the name of the type or trait that `line` defines.
fn defined_type(line: &str) -> Option<&str> {
    let mut words = line
        .split_whitespace()
        .skip_while(|word| word.starts_with("pub") || word.ends_with(')'));
    let keyword = words.next()?;
    // An indented `type` is an associated type.
    let defines = matches!(keyword, "struct" | "enum" | "trait") || keyword == "type" && !line.starts_with(' ');
    let name = words.next()?.split(|character| !is_name_char(character)).next()?;
    (defines && !name.is_empty()).then_some(name)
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
fn resolve(imports: &BTreeMap<Module, Vec<String>>, from: &Module, path: &str, hops_left: u8) -> Option<Module> {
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
                let suffix = format!("::{segment}");
                let reexport = imports[&module].iter().find(|path| path.ends_with(&suffix));
                let origin = reexport.and_then(|path| resolve(imports, &module, path, hops_left.checked_sub(1)?));
                return origin.or(Some(module));
            }
        }
    }
    Some(module)
}

fn reaches(edges: &BTreeMap<(String, String), &String>, start: &str, goal: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(module) = pending.pop() {
        if seen.insert(module) {
            pending.extend(
                edges
                    .keys()
                    .filter(|(from, _)| from == module)
                    .map(|(_, to)| to.as_str()),
            );
        }
    }
    seen.contains(goal)
}

#[test]
fn each_type_name_is_defined_once() {
    let mut definitions = BTreeMap::<String, Vec<String>>::new();
    for (module, code) in modules(LIBRARY) {
        for name in code.lines().filter_map(defined_type) {
            definitions.entry(name.into()).or_default().push(module.join("::"));
        }
    }
    assert!(
        definitions.contains_key("Keeper"),
        "type definitions were not recognised"
    );
    definitions.retain(|_, modules| modules.len() > 1);
    assert!(
        definitions.is_empty(),
        "give these types distinct names: {definitions:#?}"
    );
}

/// A module and its own children may import each other. So may `base` and `error`, the library's lowest layer.
fn assert_no_import_cycle(package: &str) {
    const MAX_REEXPORT_HOPS: u8 = 5;
    const MIN_EDGES: usize = 10;
    let imports: BTreeMap<_, _> = modules(package)
        .into_iter()
        .map(|(module, code)| (module, paths(&code)))
        .collect();
    let mut edges = BTreeMap::new();
    for (from, paths) in &imports {
        for path in paths {
            // The siblings are the two modules at which the paths diverge.
            if let Some(to) = resolve(&imports, from, path, MAX_REEXPORT_HOPS)
                && let Some(depth) = from.iter().zip(&to).position(|(left, right)| left != right)
            {
                edges.insert((from[..=depth].join("::"), to[..=depth].join("::")), path);
            }
        }
    }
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

/// Splits prose and identifiers into lower-case words, with a space on both sides of each.
fn words(line: &str) -> String {
    let mut words = String::from(" ");
    let mut previous = ' ';
    for character in line.chars() {
        if previous.is_lowercase() && character.is_uppercase() {
            words.push(' ');
        }
        words.push(if character.is_alphabetic() { character } else { ' ' });
        previous = character;
    }
    words.to_lowercase() + " "
}

#[test]
fn retired_words_are_not_used() {
    let documents = [
        "README.md",
        "ARCHITECTURE.md",
        "CHANGELOG.md",
        "crates/lockkeeper/tests/README.md",
    ];
    let mut found = Vec::new();
    for file in files(&source_folder(LIBRARY))
        .into_iter()
        .chain(documents.map(|name| repository().join(name)))
    {
        let lines: Vec<_> = read_without_tests(&file).lines().map(words).collect();
        for (retired, replacement) in RETIRED_WORDS {
            let (singular, plural) = (format!(" {retired} "), format!(" {retired}s "));
            for (number, line) in (1..).zip(&lines) {
                if line.contains(&singular) || line.contains(&plural) {
                    found.push(format!("{}:{number}: {retired} -> {replacement}", file.display()));
                }
            }
        }
    }
    assert!(found.is_empty(), "replace these retired words: {found:#?}");
}
