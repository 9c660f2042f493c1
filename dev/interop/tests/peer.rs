//! The line protocol between a test and a peer process.

use std::process::Command;

use lockkeeper_interop::{Peer, PeerError};

/// A fake peer that answers two requests in reverse order, and exits at the third.
///
/// A request is a line `NUMBER THREAD REST`. The second request gets an error, and then the first gets the value 7.
const SHELL: &str = r#"
echo ready
read first thread rest
read second thread rest
echo "$second error Trouble: with $rest"
echo "$first ok 7"
read last
"#;

fn shell() -> Peer {
    let mut command = Command::new("sh");
    command.args(["-c", SHELL]);
    Peer::start(command)
}

#[tokio::test]
async fn answers_find_their_requests() {
    let peer = shell();
    let first = peer.thread("a").start("mutex lock x");
    assert!(first.is_under_way());

    let second = peer.thread("b").attempt("mutex unlock x").await;
    assert_eq!(second, Err(PeerError("Trouble: with mutex unlock x".to_owned())));
    assert_eq!(first.value::<u64>().await, 7);
}

#[tokio::test]
#[should_panic(expected = "the peer ended before it answered")]
async fn a_peer_that_ends_answers_nothing() {
    let peer = shell();
    let pending = peer.thread("a").start("mutex lock x");

    peer.kill();
    let _ = pending.answer().await;
}
