//! The baseline for a remote hand-off: one script sets the new owner and publishes it.

use lockkeeper_testkit::boot_time_ns;
use redis::{PushInfo, PushKind, Value};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{sleep, timeout};

use crate::client::{LEASE, connection, connection_with_messages};
use crate::stage::{CHILD_TIMEOUT, two_workers};
use crate::work::remote_handoff::HOLD_TIME;
use crate::work::{ready_and_wait, report_to_parent};

const HANDOFF_SCRIPT: &str =
    "redis.call('SET', KEYS[1], ARGV[1], 'PX', ARGV[2]) return redis.call('PUBLISH', KEYS[2], ARGV[1])";

/// Formats the start and end of one hold for the parent.
pub(crate) fn turn(acquired: u64, released: u64) -> String {
    format!(" {acquired}-{released}")
}

/// Runs in each of the two children. The child with `place` 0 holds the lock first.
pub(crate) fn run(url: &str, name: &str, place: u8, turns: u32) {
    two_workers().block_on(async {
        let (mut signals, messages) = connection_with_messages(url).await;
        let mut commands = connection(url).await;
        signals
            .subscribe(channel(name, place))
            .await
            .expect("the server accepts the subscription");
        let script: String = redis::cmd("SCRIPT")
            .arg("LOAD")
            .arg(HANDOFF_SCRIPT)
            .query_async(&mut commands)
            .await
            .expect("the server accepts the script");
        ready_and_wait();
        let name = name.to_owned();
        let events = tokio::spawn(async move {
            let mut messages = messages;
            let mut events = String::new();
            for number in 0..turns {
                if number > 0 || place > 0 {
                    message(&mut messages).await;
                }
                let acquired = boot_time_ns();
                sleep(HOLD_TIME).await;
                let released = boot_time_ns();
                // No process waits for the very last message, which is harmless.
                let next = 1 - place;
                let _: i64 = redis::cmd("EVALSHA")
                    .arg(&script)
                    .arg(2)
                    .arg(&name)
                    .arg(channel(&name, next))
                    .arg(next)
                    .arg(LEASE.as_millis().to_string())
                    .query_async(&mut commands)
                    .await
                    .expect("the server runs the script");
                events.push_str(&turn(acquired, released));
            }
            events
        })
        .await
        .expect("no task fails");
        drop(signals);
        report_to_parent(&format!("events{events}"));
    });
}

fn channel(name: &str, place: u8) -> String {
    format!("{name}:{place}")
}

/// Waits for the next message.
async fn message(messages: &mut UnboundedReceiver<PushInfo>) -> Vec<Value> {
    let next = async {
        loop {
            let push = messages.recv().await.expect("the connection lives");
            if push.kind == PushKind::Message {
                return push.data;
            }
        }
    };
    timeout(CHILD_TIMEOUT, next)
        .await
        .expect("the other process hands the lock off")
}
