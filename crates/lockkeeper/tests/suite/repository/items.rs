//! Reads the functions and constants of the tests from their sources, which `rustfmt` has laid out.

use std::fs;
use std::path::{Path, PathBuf};

/// A function or a constant in test code.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) file: PathBuf,
    pub(super) name: String,
    /// The arguments of its `#[test(..)]`, if it has that attribute.
    pub(super) attribute: String,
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
    let mut index = if has_only_tests { 0 } else { inline.unwrap_or(lines.len()) };
    let (mut found, mut attribute) = (Vec::new(), String::new());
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
            first_line: index + 1,
            lines: body.iter().map(|line| (*line).to_owned()).collect(),
        });
        index += body.len();
    }
    found
}

/// The item that `name` most likely stands for in `user`: the only one of that name in the nearest folder that has any.
pub(super) fn resolve<'a>(name: &str, user: &Item, all: &'a [Item]) -> Option<&'a Item> {
    let named: Vec<_> = all.iter().filter(|item| item.name == name).collect();
    let nearest = user.file.ancestors().find_map(|place| {
        let is_shared = |item: &Item| item.lines[0].contains("pub") || item.file.ends_with("mod.rs");
        let is_visible = |item: &&&Item| item.file == user.file || item.file.starts_with(place) && is_shared(item);
        Some(named.iter().filter(is_visible).collect::<Vec<_>>()).filter(|visible| !visible.is_empty())
    })?;
    (nearest.len() == 1).then(|| *nearest[0])
}
