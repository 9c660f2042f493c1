//! Escapes a name so that it forms one part of an etcd key or a ZooKeeper path, and unescapes it again.
//!
//! On both stores, everything below `a/` counts as an entry of the name `a`. Without escaping, the entries of the name
//! `a/b` would lie there too, so that name is stored as `a%2Fb`.

use percent_encoding::{percent_decode_str, percent_encode_byte};

/// Percent-encodes `%`, `/`, the characters that ZooKeeper rejects, and the names `.` and `..`.
pub(crate) fn escape(name: &str) -> String {
    let mut part = String::with_capacity(name.len());
    for character in name.chars() {
        if character == '%' || is_forbidden(character) || matches!(name, "." | "..") {
            part.extend(character.encode_utf8(&mut [0; 4]).bytes().map(percent_encode_byte));
        } else {
            part.push(character);
        }
    }
    part
}

/// Returns the name that is stored as `part`. Returns `None` if `escape` turns no name into `part`.
pub(crate) fn unescape(part: &str) -> Option<String> {
    let name = percent_decode_str(part).decode_utf8().ok()?;
    // `%41` decodes to `A`, but that name is stored as `A`. So escape the name again, and compare.
    (escape(&name) == part).then(|| name.into_owned())
}

/// Whether both stores accept `part` between two slashes.
pub(super) fn is_valid_part(part: &str) -> bool {
    !matches!(part, "" | "." | "..") && !part.contains(is_forbidden)
}

/// Whether a character cannot appear in a part: the separator `/`, or a character that ZooKeeper rejects in a path.
fn is_forbidden(character: char) -> bool {
    character.is_control() || matches!(character, '/' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_name_has_exactly_one_valid_part() {
        for (name, part) in [
            ("{größe}: 1.0", "{größe}: 1.0"),
            ("a/b", "a%2Fb"),
            ("a%2Fb", "a%252Fb"),
            ("..", "%2E%2E"),
            ("\0\u{1f512}", "%00%F0%9F%94%92"),
        ] {
            assert_eq!(escape(name), part);
            assert_eq!(unescape(part).as_deref(), Some(name));
            assert!(is_valid_part(part));
        }

        assert_eq!(["%41", "100%", "%FF"].map(unescape), [None, None, None]);
    }
}
