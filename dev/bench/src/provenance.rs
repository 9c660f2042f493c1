//! Says when, and on which code, a result was measured.

use std::process::Command;
use std::time::SystemTime;

/// A paragraph with today's date in UTC and the current commit, to follow a table.
pub(crate) fn paragraph() -> String {
    let commit = git(&["rev-parse", "--short=8", "HEAD"]);
    // The benchmark itself changes pages and charts.
    let changes = git(&["diff", "--name-only", "HEAD", "--", ":/", ":/!*.md", ":/!*.svg"]);
    describe(SystemTime::now(), commit.as_deref(), &changes.unwrap_or_default())
}

fn describe(time: SystemTime, commit: Option<&str>, changed_files: &str) -> String {
    let time = jiff::Timestamp::try_from(time).expect("a time of this age").to_string();
    let (date, _) = time.split_once('T').expect("a date and a time");
    let code = match commit {
        Some(commit) if changed_files.is_empty() => format!("commit `{commit}`"),
        Some(commit) => format!("commit `{commit}`, with uncommitted changes"),
        None => "an unknown commit".to_owned(),
    };
    format!("Measured on {date} at {code}.\n\n")
}

/// The command's output, or `None` without git or outside a repository.
fn git(arguments: &[&str]) -> Option<String> {
    let folder = env!("CARGO_MANIFEST_DIR");
    let output = Command::new("git").args(arguments).current_dir(folder).output().ok()?;
    let text = String::from_utf8_lossy(&output.stdout);
    output.status.success().then(|| text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::describe;

    #[test]
    fn changed_code_is_not_passed_off_as_its_commit() {
        let paragraph = |commit, changes| describe(UNIX_EPOCH, commit, changes);

        assert_eq!(
            paragraph(Some("abc"), ""),
            "Measured on 1970-01-01 at commit `abc`.\n\n"
        );
        assert!(paragraph(Some("abc"), "lib.rs").contains("uncommitted"));
        assert!(paragraph(None, "").contains("unknown"));
    }
}
