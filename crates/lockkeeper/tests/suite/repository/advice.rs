//! Checks that no message or page of documentation gives advice that could lead to two holders of one lock.
//!
//! A client that moves to a new name no longer excludes those that keep the old one. Removing a key or a schema frees
//! locks whose holders go on working.

use std::fs;
use std::path::{Path, PathBuf};

use super::items::sources;

/// Each advice is a verb, a determiner and a place, in this order.
const UNSAFE_ADVICE: [(&str, &str); 2] = [
    (
        "choose|pick|use|try|name|switch to",
        "another|a different|a new|a fresh|an empty or new",
    ),
    (
        "remove|delete|drop|flush|truncate|rename",
        "that|this|the|its|those|these",
    ),
];
const PLACES: &str = "name|key|keys|prefix|path|node|schema|table|tables|database";

/// The words after which a verb is a command, and not a description of what the code does.
const LEADS: [&str; 8] = ["\"", ". ", "; ", ": ", ", ", "- ", " or ", " so "];

fn unsafe_advice(text: &str) -> Vec<String> {
    let words = text
        .split_whitespace()
        .filter(|word| !["///", "//!", "\\"].contains(word));
    let text = Vec::from_iter(words).join(" ").to_lowercase();
    let mut found = Vec::new();
    for (verbs, determiners) in UNSAFE_ADVICE {
        for (start, verb) in verbs.split('|').flat_map(|verb| text.match_indices(verb)) {
            let rest = &text[start + verb.len()..];
            let names_place = |determiner| {
                let place = rest.strip_prefix(&format!(" {determiner} "));
                let place = place.and_then(|place| place.split([' ', ',', '.', ';', '"']).next());
                PLACES.split('|').any(|known| Some(known) == place)
            };
            let is_command = LEADS.iter().any(|lead| text[..start].ends_with(lead));
            if is_command && (determiners.split('|').any(names_place) || verb == "drop" && rest.starts_with(" it,")) {
                found.push(text[start..].chars().take(60).collect());
            }
        }
    }
    found
}

fn pages(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|file| file.extension().is_some_and(|extension| extension == "md"))
}

#[test]
fn no_message_or_page_gives_unsafe_advice() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap();
    let code = ["crates/lockkeeper/src", "crates/lockkeeper-cli/src"].map(|folder| sources(&root.join(folder)));
    let folders = ["", "docs", "crates/lockkeeper/src/guide", "crates/lockkeeper-cli"];
    let mut found = Vec::new();
    for file in folders
        .iter()
        .flat_map(|folder| pages(&root.join(folder)))
        .chain(code.concat())
    {
        let advice = unsafe_advice(&fs::read_to_string(&file).unwrap());
        found.extend(advice.iter().map(|advice| format!("{}: {advice}", file.display())));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn advice_is_told_from_a_description() {
    for (text, count) in [
        ("not a mutex; choose another name or remove that key", 2),
        ("upgrade, or choose \\\n another schema", 1),
        ("if the schema is damaged, drop it, and retry", 1),
        ("The script must delete the key, or drop the guard.", 0),
    ] {
        assert_eq!(unsafe_advice(text).len(), count, "{text}");
    }
}
