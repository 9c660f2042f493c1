//! A name or a pattern on the command line.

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
    let is_slip = |character: char| character.is_whitespace() || matches!(character, '\u{feff}' | '\u{200b}');
    let ends = [text.chars().next(), text.chars().next_back()];
    let slip = match ends.into_iter().flatten().find(|character| is_slip(*character)) {
        None => return Ok(parse_name(text)?),
        Some('\r') => "a carriage return, as in a script that was saved on Windows",
        Some('\n') => "a newline",
        Some('\u{feff}') => "a byte order mark (BOM)",
        Some(_) => "a space",
    };
    Err(format!(
        "the name begins or ends with {slip}, which would make it another lock; remove it in all clients alike"
    ))
}
