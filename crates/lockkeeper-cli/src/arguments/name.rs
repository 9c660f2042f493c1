//! A name or a pattern on the command line.

use lockkeeper::StoreUrl;

/// Rejects a server's URL, whose password would be printed or stored. `tips.rs` keeps the URL out of the message.
pub(super) fn parse_name(text: &str) -> Result<String, &'static str> {
    if StoreUrl::has_known_scheme(text) {
        return Err("this is the URL of a server, not a name");
    }
    Ok(text.to_owned())
}
