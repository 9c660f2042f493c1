//! Extracts functions and constants from the source text of the tests. It relies on the layout that `rustfmt` produces.

use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// A function or a constant in test code.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) file: PathBuf,
    pub(super) name: String,
    /// The arguments of its `#[test(..)]`, if it has that attribute.
    pub(super) attribute: String,
    /// The words of its file's `use` declarations that name the same crate.
    imports: Rc<[String]>,
    has_glob_import: bool,
    pub(super) first_line: usize,
    pub(super) lines: Vec<String>,
}

/// The Rust files below a folder.
pub(super) fn sources(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }

    files.sort();
    files
}

pub(super) fn is_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// The functions and constants in the test code of a file.
pub(super) fn items(file: &Path, text: &str) -> Vec<Item> {
    let lines: Vec<&str> = text.lines().collect();
    let imports = imported_words(text);
    let has_glob_import = text.contains("use super::*;");

    let mut found = Vec::new();
    let mut attribute = String::new();
    let mut index = start_of_tests(file, &lines);
    while index < lines.len() {
        let rest = &lines[index..];
        let Some((name, body)) = item_at_start(rest) else {
            if rest[0].trim_start().starts_with("#[test(") {
                attribute = lines_until(rest, |line| line.ends_with(")]")).concat();
            }
            index += 1;
            continue;
        };

        found.push(Item {
            file: file.to_owned(),
            name,
            attribute: std::mem::take(&mut attribute),
            imports: Rc::clone(&imports),
            has_glob_import,
            first_line: index + 1,
            lines: body.iter().map(|line| (*line).to_owned()).collect(),
        });
        index += body.len();
    }
    found
}

/// The index of the first line of test code. Unless the file has only tests, that is its `mod tests {`.
fn start_of_tests(file: &Path, lines: &[&str]) -> usize {
    let has_only_tests = file
        .iter()
        .any(|part| part == "tests" || part.to_string_lossy().ends_with("tests.rs"));
    if has_only_tests {
        return 0;
    }

    let inline_module = lines.iter().position(|line| *line == "mod tests {");
    inline_module.unwrap_or(lines.len())
}

/// The words of the `use` declarations that name the same crate.
fn imported_words(text: &str) -> Rc<[String]> {
    const OWN_ROOTS: [&str; 3] = ["crate::", "self::", "super::"];

    text.split("use ")
        .filter_map(|rest| rest.split_once(';'))
        .filter(|(path, _)| OWN_ROOTS.iter().any(|root| path.starts_with(root)))
        .flat_map(|(path, _)| path.split(|character| !is_word(character)))
        .map(str::to_owned)
        .collect()
}

/// The name and the lines of the function or constant with which `lines` begin, if there is one.
fn item_at_start<'a>(lines: &'a [&'a str]) -> Option<(String, &'a [&'a str])> {
    let first = lines[0];
    let code = first.trim_start();
    let is_keyword = |word: &&str| word.starts_with("pub") || ["async", "const", "fn"].contains(word);
    let keywords: Vec<_> = code.split(' ').take_while(is_keyword).collect();

    let body = match *keywords.last()? {
        "fn" if first.ends_with(['}', ';']) => &lines[..1],
        "fn" => {
            let indent = &first[..first.len() - code.len()];
            let closing_brace = format!("{indent}}}");
            lines_until(lines, |line| line == closing_brace)
        }
        "const" => lines_until(lines, |line| line.ends_with(';')),
        _ => return None,
    };

    let after_keywords = code.split(' ').nth(keywords.len()).unwrap_or_default();
    let name = after_keywords
        .chars()
        .take_while(|character| is_word(*character))
        .collect();
    Some((name, body))
}

/// The lines up to and including the first for which `is_last` holds, or else all.
fn lines_until<'a>(lines: &'a [&'a str], is_last: impl Fn(&str) -> bool) -> &'a [&'a str] {
    match lines.iter().position(|line| is_last(line)) {
        Some(last) => &lines[..=last],
        None => lines,
    }
}

/// Parts of the paths of the files that define fixtures.
const FIXTURES: [&str; 4] = ["fixture", "clocked_engine.rs", "launcher.rs", "tests/mod.rs"];

/// How a name is used.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Usage {
    /// After a dot.
    Method,
    /// As a function or a constant.
    Plain,
}

/// The item that `name` most likely stands for in `user`: one of that name in the nearest folder that has any.
pub(super) fn resolve<'a>(name: &str, usage: Usage, user: &Item, all: &'a [Item]) -> Option<&'a Item> {
    let candidates: Vec<&Item> = all
        .iter()
        .filter(|item| item.name == name && is_visible(item, usage, user))
        .collect();

    // The first place is the user's own file. Within a folder, an item of a `mod.rs` is preferred.
    user.file.ancestors().find_map(|place| {
        let below = candidates.iter().copied().filter(|item| item.file.starts_with(place));
        below.min_by_key(|item| !item.file.ends_with("mod.rs"))
    })
}

/// Beyond the user's own file, a method must be that of a fixture, and anything else must be imported.
fn is_visible(item: &Item, usage: Usage, user: &Item) -> bool {
    if item.file == user.file {
        return true;
    }

    let path = item.file.to_string_lossy();
    let uses_self = item.lines.iter().any(|line| line.contains("self"));
    if usage == Usage::Method {
        return uses_self && FIXTURES.iter().any(|fixture| path.contains(fixture));
    }

    let is_in_parent_module = path.ends_with("mod.rs");
    let is_exported = item.lines[0].contains("pub") || is_in_parent_module;
    let is_imported = user.imports.contains(&item.name) || (user.has_glob_import && is_in_parent_module);
    !uses_self && is_exported && is_imported
}
