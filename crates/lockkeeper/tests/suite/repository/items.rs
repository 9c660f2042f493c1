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
    /// The words of the `use` declarations in its file.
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

pub(super) fn is_word(one: char) -> bool {
    one.is_alphanumeric() || one == '_'
}

/// The items of a file. Unless it has only tests, they begin at its `mod tests {`.
pub(super) fn items(file: &Path, text: &str) -> Vec<Item> {
    let lines: Vec<&str> = text.lines().collect();
    let inline = lines.iter().position(|line| *line == "mod tests {");
    let has_only_tests = (file.iter()).any(|part| part == "tests" || part.to_string_lossy().ends_with("tests.rs"));
    let mut index = if has_only_tests {
        0
    } else {
        inline.unwrap_or(lines.len())
    };
    let declarations = text.split("use ").filter_map(|rest| rest.split_once(';'));
    let own = declarations.filter(|(path, _)| {
        ["crate::", "self::", "super::"]
            .iter()
            .any(|root| path.starts_with(root))
    });
    let imports: Rc<[String]> =
        (own.flat_map(|(path, _)| path.split(|one| !is_word(one)).map(str::to_owned))).collect();
    let has_glob_import = text.contains("use super::*;");
    let mut found = Vec::new();
    let mut attribute = String::new();
    while let Some(line) = lines.get(index) {
        let code = line.trim_start();
        let indent = &line[..line.len() - code.len()];
        let until = |is_last: &dyn Fn(&str) -> bool| {
            let rest = &lines[index..];
            &rest[..=rest.iter().position(|line| is_last(line)).unwrap_or(rest.len() - 1)]
        };
        let is_keyword = |word: &&str| word.starts_with("pub") || ["async", "const", "fn"].contains(word);
        let keywords: Vec<_> = code.split(' ').take_while(is_keyword).collect();
        let closing = format!("{indent}}}");
        let body = match keywords.last() {
            Some(&"fn") => until(&|last| last == closing || last == *line && last.ends_with(['}', ';'])),
            Some(&"const") => until(&|last| last.ends_with(';')),
            _ => {
                if code.starts_with("#[test(") {
                    attribute = until(&|last| last.ends_with(")]")).concat();
                }
                index += 1;
                continue;
            }
        };
        let name = code.split(' ').nth(keywords.len()).unwrap_or_default();
        found.push(Item {
            file: file.to_owned(),
            name: name.chars().take_while(|one| is_word(*one)).collect(),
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

/// Parts of the paths of the files that define fixtures.
const FIXTURES: [&str; 4] = ["fixture", "clocked_engine.rs", "launcher.rs", "tests/mod.rs"];

/// The item that `name` most likely stands for in `user`: one of that name in the nearest folder that has any.
///
/// Beyond the user's own file, a method must be that of a fixture, and anything else must be imported.
pub(super) fn resolve<'a>(name: &str, is_method: bool, user: &Item, all: &'a [Item]) -> Option<&'a Item> {
    let is_visible = |item: &&Item| {
        let path = item.file.to_string_lossy();
        let is_shared = if is_method {
            FIXTURES.iter().any(|fixture| path.contains(fixture))
        } else {
            (item.lines[0].contains("pub") || path.ends_with("mod.rs"))
                && (user.imports.iter().any(|word| word == name) || user.has_glob_import && path.ends_with("mod.rs"))
        };
        let is_alike = item.lines.iter().any(|line| line.contains("self")) == is_method;
        item.file == user.file || is_shared && is_alike
    };
    let visible: Vec<_> = all.iter().filter(|item| item.name == name).filter(is_visible).collect();
    let below = |place| {
        visible
            .iter()
            .filter(move |item| item.file.starts_with(place))
            .collect::<Vec<_>>()
    };
    let nearest = user.file.ancestors().map(below).find(|items| !items.is_empty())?;
    nearest
        .into_iter()
        .min_by_key(|item| !item.file.ends_with("mod.rs"))
        .copied()
}
