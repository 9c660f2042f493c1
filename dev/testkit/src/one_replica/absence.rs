//! The ways in which a replica can fail to confirm writes.

use std::io::{self, Write};
use std::net::TcpStream;
use std::thread;

use redis::cmd;

use super::{LONG_TIMEOUT, TAG, wait_for_confirmation, wait_for_replication_info};
use crate::{RedisServer, wait_until};

/// Why a replica confirms nothing. Each absence lasts for more than a minute.
#[derive(Clone, Copy, Debug)]
pub enum Absence {
    /// The replica is killed.
    Dead,
    /// The replica is frozen.
    Silent,
    /// The replica waits for a full copy.
    Synchronizing,
    /// The replica loads a full copy. The master lists it as online, at offset 0.
    Loading,
    /// The replica stays healthy. A further one only reads the master's writes, as `redis-cli --replica` does.
    Listening,
}

impl Absence {
    /// Runs a scenario for a dead, a silent and a synchronizing replica. They run at once, because they mostly wait.
    pub async fn run_each(scenario: impl AsyncFn(Self)) {
        let run = |absence| Box::pin(scenario(absence));
        tokio::join!(run(Self::Dead), run(Self::Silent), run(Self::Synchronizing));
    }

    /// Returns when the absence has begun.
    ///
    /// # Panics
    ///
    /// If a server refuses a setting, or the master does not show the expected state.
    pub async fn begin(self, master: &RedisServer, replica: &RedisServer) {
        match self {
            Self::Dead => replica.kill(),
            Self::Silent => replica.freeze(),
            Self::Synchronizing => {
                master.set_config("repl-diskless-sync", "yes").await;
                master.set_config("repl-diskless-sync-delay", "600").await;
                replica.restart_empty();
                wait_for_replication_info(master, "state=wait_bgsave").await;
            }
            Self::Loading => load_slowly(master, replica).await,
            Self::Listening => listen_to(master).await,
        }
    }
}

/// Makes the replica load 2,000 keys, at 50 ms each.
async fn load_slowly(master: &RedisServer, replica: &RedisServer) {
    let mut fill = cmd("MSET");
    for number in 0..2_000 {
        fill.arg(format!("{TAG}:filler:{number}")).arg("x".repeat(1_000));
    }
    let () = master.query(&fill).await;
    wait_for_confirmation(master).await;

    // A loading server replies only after so many bytes. Redis 6.0 lacks the setting, and stays silent.
    master.set_config("rdbcompression", "no").await;
    if replica.version().at_least(6, 2) {
        replica
            .set_config("loading-process-events-interval-bytes", "1024")
            .await;
    }
    replica.set_config("key-load-delay", "50000").await;

    // With another id, the master cannot continue where the link has ended.
    let () = master.query(cmd("DEBUG").arg("CHANGE-REPL-ID")).await;
    master.disconnect_replicas().await;
    wait_for_replication_info(master, "state=online,offset=0,").await;
}

/// Requests the master's writes with `SYNC`, and discards them until the master ends.
async fn listen_to(master: &RedisServer) {
    let mut stream = TcpStream::connect(master.address()).expect("the master accepts connections");
    stream.write_all(b"SYNC\r\n").expect("the master reads requests");
    thread::spawn(move || io::copy(&mut stream, &mut io::sink()));

    wait_until("a second replica", LONG_TIMEOUT, async || {
        let info: String = master.query(cmd("INFO").arg("replication")).await;
        if info.matches("state=online").count() == 2 {
            Ok(())
        } else {
            Err(info)
        }
    })
    .await;
}
