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
    match slip_in_name(text) {
        None => Ok(parse_name(text)?),
        Some(slip) => Err(format!(
            "the name begins or ends with {slip}, which would make it another lock; remove it in all clients alike"
        )),
    }
}

/// Describes an invisible character at either end of a name.
pub(crate) fn slip_in_name(text: &str) -> Option<&'static str> {
    let is_slip = |character: &char| character.is_whitespace() || matches!(character, '\u{feff}' | '\u{200b}');
    let ends = [text.chars().next(), text.chars().next_back()];
    Some(match ends.into_iter().flatten().find(is_slip)? {
        '\r' => "a carriage return, as in a script that was saved on Windows",
        '\n' => "a newline",
        '\u{feff}' => "a byte order mark (BOM)",
        _ => "a space",
    })
}
