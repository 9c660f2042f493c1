//! A name or a pattern on the command line.

use crate::output::is_hidden;
use lockkeeper::StoreUrl;

/// Rejects a server's URL, which belongs after `--url`.
pub(super) fn parse_name(text: &str) -> Result<String, &'static str> {
    if StoreUrl::has_known_scheme(text) {
        return Err("this is the URL of a server, not a name");
    }
    Ok(text.to_owned())
}

/// Reads a name to lock. Also rejects the invisible slips that would silently make it another lock.
pub(super) fn parse_name_to_lock(text: &str) -> Result<String, String> {
    match slip_in_name(text) {
        None => Ok(parse_name(text)?),
        Some(slip) => Err(format!(
            "{slip}, which would make it another lock; remove it in all clients alike"
        )),
    }
}

/// The spaces and joiners that belong between the words or letters of some scripts, and of emoji.
const ALLOWED_INSIDE: [char; 4] = [' ', '\u{3000}', '\u{200c}', '\u{200d}'];

/// Describes an invisible character in a name, such as the end of a line in the value of a variable.
pub(crate) fn slip_in_name(text: &str) -> Option<String> {
    let is_invisible = |character: &char| character.is_whitespace() || is_hidden(*character);
    let ends = [text.chars().next(), text.chars().next_back()];
    if let Some(slip) = ends.into_iter().flatten().find(is_invisible) {
        return Some(format!("the name begins or ends with {}", describe(slip)));
    }

    // As in `lock:$STAGE:report`, if a space follows the value. A space after a colon is ordinary prose.
    if text.contains(" :") {
        return Some("the name contains a space before a colon".to_owned());
    }

    let mut invisible = text.chars().filter(is_invisible);
    let slip = invisible.find(|character| !ALLOWED_INSIDE.contains(character))?;
    Some(format!("the name contains {}", describe(slip)))
}

fn describe(character: char) -> String {
    let kind = match character {
        '\r' => "a carriage return, as in a file that was saved on Windows",
        '\n' => "a newline",
        '\t' => "a tab",
        '\u{feff}' => "a byte order mark, or BOM",
        _ if character.is_whitespace() => "a space",
        _ => "an invisible character",
    };
    format!("{kind} (U+{:04X})", u32::from(character))
}
