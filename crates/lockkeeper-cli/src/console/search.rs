//! What the page's search boxes match: any part of a name or of a holder, in upper or lower case.

use crate::output::abbreviation_for;
use crate::report::LockReport;

/// The maximum length of a pattern. The library has the same limit.
pub(super) const MAX_PATTERN_BYTES: usize = 1_024;

/// The pattern for the names that contain `part`. It ignores case, unless that would make it too long.
///
/// A `*` in it stands for any text, including itself.
pub(super) fn pattern_for(part: &str) -> String {
    if part.is_empty() {
        return "*".to_owned();
    }

    let containing = |element: fn(char) -> String| format!("*{}*", part.chars().map(element).collect::<String>());
    let pattern = containing(in_any_case);
    if pattern.len() <= MAX_PATTERN_BYTES {
        pattern
    } else {
        containing(literal)
    }
}

fn literal(character: char) -> String {
    match character {
        '?' | '[' | '\\' => format!("\\{character}"),
        _ => character.to_string(),
    }
}

/// A class matches one byte, so it is repeated for each byte of the letter. That may also match a related letter.
fn in_any_case(character: char) -> String {
    if "Σσς".contains(character) {
        return "[Σσς]".repeat(character.len_utf8());
    }

    let lower = character.to_lowercase().to_string();
    let upper = character.to_uppercase().to_string();
    if lower == upper || lower.len() != upper.len() {
        return literal(character);
    }
    format!("[{lower}{upper}]").repeat(lower.len())
}

/// Whether the page's words for a holder or for failed tries contain `part`.
///
/// They have only the abbreviated owner id, which is no secret.
pub(super) fn has_holder(lock: &LockReport, part: &str) -> bool {
    let part = part.to_uppercase();
    // An alarm's words find only the locks that it counts, although a program's name or a note may contain them.
    match part.as_str() {
        "FAILED" => return lock.failed_tries.is_some(),
        "NOT CONNECTED" => return lock.holders.iter().any(|holder| holder.connected == Some(false)),
        "NOT RENEWED" => return lock.holders.iter().any(|holder| holder.overdue),
        _ => {}
    }

    let abbreviated = abbreviation_for(lock);
    let mut holders = lock.holders.iter().map(|holder| {
        let alarm = if holder.overdue { ", not renewed" } else { "" };
        format!("{}{alarm} {}", holder.description, abbreviated(&holder.owner))
    });
    let has_part = |words: String| words.to_uppercase().contains(&part);
    holders.any(has_part) || lock.failed_tries.iter().map(ToString::to_string).any(has_part)
}

#[cfg(test)]
mod tests {
    use super::pattern_for;
    use lockkeeper::Keeper;

    #[tokio::test]
    async fn a_part_finds_its_name_and_not_a_similar_one() {
        let long = "x".repeat(300);
        for (part, name, other) in [
            ("acme", "Invoice:ACME", "Invoice:ACNE"),
            ("ÉTÉ", "un été", "un ete"),
            ("ΟΔΟΣ", "lock:οδος", "lock:οδοι"),
            ("οδος", "ΟΔΟΣ", "ΟΔΟΙ"),
            ("a*b", "lock:a*b", "lock:b*a"),
            ("order:*:items", "lock:order:7:items", "lock:order:7"),
            ("straße", "Straße", "Strafe"),
            ("[a]?*\\", "x[A]?*\\", "xa-b\\"),
            (&long, &long, "x"),
        ] {
            let keeper = Keeper::embedded();
            let _named = keeper.mutex(name).lock().await.expect("it is free");
            let _other = keeper.mutex(other).lock().await.expect("it is free");

            let mut scan = keeper.scan(pattern_for(part)).expect("a pattern");
            assert_eq!(scan.next().await.expect("a scan").expect(part).name, name);
            assert!(scan.next().await.expect("a scan").is_none(), "{part}");
        }
    }
}
