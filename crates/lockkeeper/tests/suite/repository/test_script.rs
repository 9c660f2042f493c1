//! Runs `./test` with stand-ins for `uname` and `cargo`.

use std::process::{Command, Output};

/// Runs the script on a system that has no Redis.
fn run_on(system: &str) -> Output {
    let script = r#"
        uname() { echo "$SYSTEM"; }
        cargo() { echo "lanes: $LOCKKEEPER_LANES."; }
        export -f uname cargo
        LOCKKEEPER_LANES= LOCKKEEPER_REDIS_SERVER=/nonexistent ../../test
    "#;
    let mut bash = Command::new("bash");
    bash.current_dir(env!("CARGO_MANIFEST_DIR")).env("SYSTEM", system);
    bash.args(["-c", script]).output().unwrap()
}

#[test]
fn other_systems_than_linux_run_the_model_lane_without_servers() {
    let output = run_on("Darwin");

    assert!(output.status.success(), "{output:?}");
    assert!(output.stdout.starts_with(b"lanes: model."), "{output:?}");
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("need Linux"),
        "{output:?}"
    );
}

#[test(wire)]
fn linux_needs_a_server() {
    let output = run_on("Linux");

    assert!(!output.status.success(), "{output:?}");
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("names no program"),
        "{output:?}"
    );
}
