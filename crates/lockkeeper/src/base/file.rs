//! Reads the files that settings name: certificates, keys and passwords.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Some twenty times the size of a system's whole bundle of root certificates.
const MAX_FILE_MIB: u64 = 4;

/// Reads a whole file.
///
/// Unstable: the CLI reads its files with it too.
///
/// # Errors
/// Those of the file system, and [`io::ErrorKind::FileTooLarge`] above 4 MiB.
pub fn read_small_file(path: &Path) -> io::Result<Vec<u8>> {
    let limit = MAX_FILE_MIB << 20;
    let mut bytes = Vec::new();
    if File::open(path)?.take(limit + 1).read_to_end(&mut bytes)? as u64 > limit {
        let detail = format!("it is larger than {MAX_FILE_MIB} MiB");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, detail));
    }
    Ok(bytes)
}

/// Repairs what keeps a PEM parser from seeing a block: byte order marks, indentation, and files that were joined
/// without a newline.
///
/// Unstable: the CLI reads its certificates with it too.
#[must_use]
pub fn tidy_pem(bytes: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(bytes).replace('\u{feff}', "");
    let tidy = |line: &str| match line.trim() {
        end if end.starts_with("-----END") => end.replace("-----BEGIN", "\n-----BEGIN"),
        other => other.to_owned(),
    };
    text.lines().map(tidy).collect::<Vec<_>>().join("\n").into_bytes()
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_refused() {
        let error = read_small_file(Path::new("/dev/zero")).unwrap_err();
        assert_eq!(error.to_string(), "it is larger than 4 MiB");
    }
}
