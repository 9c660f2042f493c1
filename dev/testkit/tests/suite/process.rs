//! Worker processes: input and output, kills and freezes.

use std::io::ErrorKind;
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use lockkeeper_testkit::Process;

const SOON: Duration = Duration::from_secs(10);
const MOMENT: Duration = Duration::from_millis(50);

const SIGKILL: i32 = 9;
const SIGTERM: i32 = 15;

/// A process that copies its input to its output.
fn start_echo() -> Process {
    Process::start("cat", [""; 0]).unwrap()
}

#[test]
async fn lines_go_in_and_come_out_and_the_end_is_seen() {
    let mut echo = start_echo();

    echo.write_line("one").unwrap();
    echo.write_line("value 2").unwrap();
    assert_eq!(echo.next_line(SOON).await.unwrap(), "one");
    assert_eq!(echo.line_starting_with("value ", SOON).await.unwrap(), "2");

    assert_eq!(echo.next_line(MOMENT).await.unwrap_err().kind(), ErrorKind::TimedOut);
    assert_eq!(echo.wait(MOMENT).await.unwrap_err().kind(), ErrorKind::TimedOut);

    echo.close_input();
    assert!(echo.wait(SOON).await.unwrap().success());
    assert_eq!(echo.next_line(SOON).await.unwrap_err().kind(), ErrorKind::UnexpectedEof);
    assert!(echo.write_line("late").is_err());
    assert!(!echo.is_running());
}

#[test(wire)]
async fn a_frozen_process_does_nothing_and_continues_when_thawed() {
    let mut echo = start_echo();

    echo.freeze();
    echo.write_line("hello").unwrap();
    assert_eq!(echo.next_line(MOMENT).await.unwrap_err().kind(), ErrorKind::TimedOut);
    assert!(echo.is_running());

    echo.thaw();
    assert_eq!(echo.next_line(SOON).await.unwrap(), "hello");
}

#[test]
async fn a_process_is_killed_also_while_frozen() {
    let mut echo = start_echo();
    echo.freeze();

    // A second kill, and a wait after it, report the same exit status.
    assert_eq!(echo.kill().unwrap().signal(), Some(SIGKILL));
    assert_eq!(echo.kill().unwrap().signal(), Some(SIGKILL));
    assert_eq!(echo.wait(SOON).await.unwrap().signal(), Some(SIGKILL));
}

#[test]
async fn a_process_ends_when_asked_and_when_dropped() {
    let mut echo = start_echo();
    echo.terminate();
    assert_eq!(echo.wait(SOON).await.unwrap().signal(), Some(SIGTERM));

    let dropped = start_echo();
    let stat = format!("/proc/{}", dropped.pid());
    drop(dropped);
    assert!(!std::path::Path::new(&stat).exists());
}

#[test]
fn a_missing_program_is_an_error() {
    let error = Process::start("/nonexistent/worker", [""; 0]).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);
}
