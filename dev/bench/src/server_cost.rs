//! Measures the server's work with `INFO commandstats`.
//!
//! The time of a script includes that of its commands, which the statistics list again under their own names. To count
//! each microsecond once, a sample from `MONITOR` first shows which commands the client sends itself.

use std::collections::BTreeMap;

use lockkeeper_testkit::RedisServer;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::load::count;

/// Commands with which the benchmark observes the server, and heartbeats. They are not counted.
const IGNORED: [&str; 5] = ["info", "hello", "client", "config", "ping"];

/// Commands that a script cannot call, so they are requests even if the sample lacks them.
const ALWAYS_DIRECT: [&str; 4] = ["eval", "evalsha", "subscribe", "unsubscribe"];

/// `MONITOR` slows the server down, so the sample ends after this many commands.
const MAX_SAMPLE: usize = 20_000;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ServerCost {
    /// Commands that the client sent.
    pub(crate) requests: f64,
    /// Requests and the commands inside their scripts.
    pub(crate) commands: f64,
    /// The time to execute the requests, without network input and output.
    pub(crate) microseconds: f64,
}

impl ServerCost {
    pub(crate) fn per(self, divisor: f64) -> Self {
        Self {
            requests: self.requests / divisor,
            commands: self.commands / divisor,
            microseconds: self.microseconds / divisor,
        }
    }
}

/// For each command in a sample: the calls that a client sent, and all calls.
#[derive(Debug, Default)]
pub(crate) struct DirectCommands(BTreeMap<String, (u64, u64)>);

impl DirectCommands {
    /// Samples the commands that the server runs during `work`.
    pub(crate) async fn sample(server: &RedisServer, work: impl Future) -> Self {
        let mut stream = TcpStream::connect(server.address()).await.expect("the server answers");
        stream.write_all(b"MONITOR\r\n").await.expect("the server answers");
        let mut lines = BufReader::new(stream).lines();
        lines.next_line().await.expect("the server confirms");
        let mut sample = Self::default();
        let record = async {
            for _ in 0..MAX_SAMPLE {
                let Ok(Some(line)) = lines.next_line().await else { break };
                sample.record(&line);
            }
            drop(lines);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = record => {}
            _ = work => {}
        }
        sample
    }

    fn record(&mut self, line: &str) {
        let mut parts = line.split('"');
        if let (Some(origin), Some(command)) = (parts.next(), parts.next()) {
            let (direct, all) = self.0.entry(command.to_lowercase()).or_default();
            *direct += u64::from(!origin.ends_with("lua] "));
            *all += 1;
        }
    }

    /// The share of a command's calls that are requests.
    fn share(&self, command: &str) -> f64 {
        match self.0.get(command) {
            Some((direct, all)) => count(*direct) / count(*all),
            None => f64::from(ALWAYS_DIRECT.contains(&command)),
        }
    }

    /// Runs `work` and returns what the server did meanwhile.
    pub(crate) async fn cost_of<T>(&self, server: &RedisServer, work: impl Future<Output = T>) -> (T, ServerCost) {
        let () = server.query(redis::cmd("CONFIG").arg("RESETSTAT")).await;
        let result = work.await;
        let mut cost = ServerCost::default();
        for (name, statistics) in server.command_stats().await {
            let command = name.split('|').next().unwrap_or_default();
            if !IGNORED.contains(&command) {
                cost.commands += count(statistics.calls);
                cost.requests += count(statistics.calls) * self.share(command);
                cost.microseconds += count(statistics.microseconds) * self.share(command);
            }
        }
        (result, cost)
    }
}

#[cfg(test)]
mod tests {
    use super::DirectCommands;

    #[test]
    fn commands_inside_scripts_are_not_requests() {
        let mut sample = DirectCommands::default();
        sample.record(r#"+1.5 [0 127.0.0.1:50000] "SET" "lua] " "1""#);
        sample.record(r#"+1.6 [0 127.0.0.1:50000] "GET" "a""#);
        sample.record(r#"+1.7 [0 lua] "get" "a""#);
        sample.record(r#"+1.8 [0 lua] "DEL" "a""#);
        let shares = ["set", "get", "del", "evalsha", "hset"].map(|command| sample.share(command));
        assert_eq!(shares, [1.0, 0.5, 0.0, 1.0, 0.0]);
    }
}
