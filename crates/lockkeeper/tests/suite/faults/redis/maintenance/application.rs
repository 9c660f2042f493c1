//! An application that keeps its own data on the server of the locks.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use lockkeeper_testkit::{RedisServer, wait_until};
use redis::RedisResult;
use tokio::task::JoinSet;

use super::operator::{admin_url, ask, connect};
use crate::fixture::{SOON, ms};

/// Keeps adding numbers to a set on one node, whatever the node's role. Dropping it ends that.
pub(super) struct Application {
    /// The numbers whose transactions the node has confirmed.
    confirmed: Arc<Mutex<BTreeSet<u32>>>,
    _writer: JoinSet<()>,
}

impl Application {
    pub(super) async fn writing_to(node: &RedisServer) -> Self {
        let confirmed = Arc::<Mutex<BTreeSet<u32>>>::default();
        let mut writer = JoinSet::new();
        writer.spawn(keep_writing(admin_url(node), Arc::clone(&confirmed)));

        wait_until("the first write", SOON, async || !confirmed.lock().unwrap().is_empty()).await;
        Self {
            confirmed,
            _writer: writer,
        }
    }

    pub(super) async fn assert_no_write_is_lost(&self, master: &RedisServer) {
        let confirmed = self.confirmed.lock().unwrap().clone();
        let stored: BTreeSet<u32> = ask(master, "SMEMBERS orders").await;

        let lost: Vec<_> = confirmed.difference(&stored).collect();
        assert!(lost.is_empty(), "lost {} of {} writes", lost.len(), confirmed.len());
    }
}

async fn keep_writing(url: String, confirmed: Arc<Mutex<BTreeSet<u32>>>) {
    for number in 0..100_000 {
        if write(&url, number).await.is_ok() {
            confirmed.lock().unwrap().insert(number);
        }
        tokio::time::sleep(ms(5)).await;
    }
}

/// Uses a transaction, because a restart replays those with the rights of the user `default`.
async fn write(url: &str, number: u32) -> RedisResult<()> {
    let mut transaction = redis::pipe();
    transaction.atomic().cmd("SADD").arg(("orders", number));
    transaction.cmd("INCR").arg("revision");
    transaction.exec_async(&mut connect(url).await?).await
}
