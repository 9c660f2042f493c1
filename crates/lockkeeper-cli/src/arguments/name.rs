//! A name or a pattern on the command line.

use lockkeeper::StoreUrl;

/// Rejects a server's URL, which belongs after `--url`.
pub(super) fn parse_name(text: &str) -> Result<String, &'static str> {
    if StoreUrl::has_known_scheme(text) {
        return Err("this is the URL of a server, not a name");
    }
    Ok(text.to_owned())
}
