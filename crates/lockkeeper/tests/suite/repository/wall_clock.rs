//! Checks the sources for reads of the wall clock.

use std::path::Path;

/// No lock decision reads a wall clock. The embedded engine acts as the server and reads it once, so that tokens rise
/// across restarts. From lukas-krecan/ShedLock#231.
#[test]
fn the_library_reads_no_wall_clock() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = 0;
    let mut checks = Vec::new();
    let mut folders = vec![folder];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                // Unit tests are exempt.
                if !path.ends_with("tests") {
                    folders.push(path);
                }
                continue;
            }
            if path.extension().is_none_or(|ending| ending != "rs") {
                continue;
            }
            files += 1;
            let text = std::fs::read_to_string(&path).unwrap();
            for forbidden in [
                "SystemTime::now",
                "UNIX_EPOCH.elapsed",
                "ClockId::Realtime",
                "OffsetDateTime",
                "Utc::now",
            ] {
                checks.extend(text.matches(forbidden).map(|_| (path.clone(), forbidden)));
            }
        }
    }
    assert!(files > 30, "the sources were looked through: {files}");
    checks.sort();
    // No deadline depends on any of these.
    let mut allowed = [
        // etcd reports no time, so the clients expire records, and a cooldown after an election. A user
        // of ZooKeeper who may only read is shown an estimate of a cooldown.
        "backend/session/store.rs",
        // The embedded engine seeds its server time.
        "backend/embedded/mod.rs",
        // The doctor only reports the offset from the server's clock.
        "doctor/redis/facts.rs",
    ];
    allowed.sort_unstable();
    assert_eq!(checks.len(), allowed.len(), "{checks:?}");
    for (look, allowed) in checks.iter().zip(allowed) {
        assert!(look.0.ends_with(allowed), "{checks:?}");
    }
}
