//! Makes untrusted text safe to print: escapes control and invisible characters, and limits the length.
//!
//! Any client of the server can choose a lock's name or an owner id. Printed as it is, such text could send escape
//! sequences to the operator's terminal.

use serde::Serialize;
use serde_json::ser::{CompactFormatter, Formatter, Serializer};
use std::fmt::{Display, Write as _};
use std::io::{self, Write};

/// Maximum number of characters that are printed of one value.
const MAX_CHARS: usize = 4_000;

/// Escapes and truncates untrusted text. All human-readable output must use this.
#[must_use]
pub(crate) fn sanitized(text: impl Display) -> String {
    sanitized_within(MAX_CHARS, text)
}

/// Like [`sanitized`], but truncates after `max_chars` characters.
pub(super) fn sanitized_within(max_chars: usize, text: impl Display) -> String {
    let text = text.to_string();
    let mut sanitized = String::with_capacity(text.len().min(max_chars));
    for (number, character) in text.chars().enumerate() {
        if number == max_chars {
            sanitized.push('…');
            break;
        }
        if is_hidden(character) {
            sanitized.extend(character.escape_default());
        } else {
            sanitized.push(character);
        }
    }
    sanitized
}

/// Whether the character is a control character, a line separator, a bidirectional mark, or has zero width.
pub(crate) fn is_hidden(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{ad}'
                | '\u{61c}'
                | '\u{180e}'
                | '\u{200b}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{feff}'
                | '\u{fff9}'..='\u{fffb}'
                | '\u{e0000}'..='\u{e007f}'
        )
}

/// Prints one line of JSON, escaped as by [`to_json`].
///
/// # Errors
///
/// Writing to `out` failed.
pub(crate) fn write_json(out: &mut dyn Write, value: &impl Serialize) -> io::Result<()> {
    writeln!(out, "{}", to_json(value)?)
}

/// Serializes a value as compact JSON that is safe for a terminal.
///
/// Control and invisible characters become `\u` escapes, which do not change the parsed value.
///
/// # Errors
///
/// The value cannot be represented as JSON.
pub(crate) fn to_json(value: &impl Serialize) -> io::Result<String> {
    let mut json = Vec::new();
    value.serialize(&mut Serializer::with_formatter(&mut json, EscapingFormatter))?;
    String::from_utf8(json).map_err(io::Error::other)
}

/// Compact JSON whose strings have no hidden characters.
struct EscapingFormatter;

impl Formatter for EscapingFormatter {
    fn write_string_fragment<W: ?Sized + Write>(&mut self, out: &mut W, fragment: &str) -> io::Result<()> {
        if !fragment.contains(is_hidden) {
            return CompactFormatter.write_string_fragment(out, fragment);
        }

        let mut escaped = String::with_capacity(fragment.len() + 8);
        for character in fragment.chars() {
            if is_hidden(character) {
                for unit in character.encode_utf16(&mut [0; 2]) {
                    write!(escaped, "\\u{unit:04x}").map_err(io::Error::other)?;
                }
            } else {
                escaped.push(character);
            }
        }
        out.write_all(escaped.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_CHARS, sanitized, write_json};

    #[test]
    fn only_invisible_characters_are_escaped() {
        for (text, expected) in [
            ("a\u{1b}[2J\nb\u{9b}", "a\\u{1b}[2J\\nb\\u{9b}"),
            ("\u{202e}gnp.exe\u{2069}", "\\u{202e}gnp.exe\\u{2069}"),
            ("\"C:\\x\" é 漢 🦀", "\"C:\\x\" é 漢 🦀"),
        ] {
            assert_eq!(sanitized(text), expected);
        }

        let long = sanitized("x".repeat(1_000_000));
        assert!(long.ends_with("x…") && long.chars().count() == MAX_CHARS + 1);
    }

    #[test]
    fn json_means_the_same_and_has_nothing_hidden() {
        let text = "\"\\\n\u{7f}\u{9b}\u{202e}\u{e0041}é";
        let mut line = Vec::new();
        write_json(&mut line, &text).expect("memory");
        let line = String::from_utf8(line).expect("text");
        assert_eq!(line, "\"\\\"\\\\\\n\\u007f\\u009b\\u202e\\udb40\\udc41é\"\n");
        assert_eq!(serde_json::from_str::<String>(&line).expect("JSON"), text);
    }
}
