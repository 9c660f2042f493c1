//! The command line.

use clap::{Parser, ValueEnum};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;
use std::time::Duration;

/// How concurrent buyers are synchronized.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ValueEnum)]
pub(crate) enum Strategy {
    /// Read, decrement, write back: oversells
    None,
    /// WATCH, MULTI, EXEC with bounded retries
    Optimistic,
    /// SET NX PX, retried after up to 20 ms, as hand-written locks do
    Spin,
    /// Lockkeeper's mutex
    Mutex,
}

impl Strategy {
    /// All strategies, in the order of the result table.
    pub(crate) const ALL: [Self; 4] = [Self::None, Self::Optimistic, Self::Spin, Self::Mutex];

    /// The name on the command line and in the output.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Optimistic => "optimistic",
            Self::Spin => "spin",
            Self::Mutex => "mutex",
        }
    }
}

const EXAMPLES: &str = "\
Examples:
  # Compare the strategies without a server
  ticket-sale

  # Sell from four processes, with a slow database
  ticket-sale --redis redis://127.0.0.1:6379 --processes 4 --work 5ms";

/// Sell tickets to many buyers at once, with and without a lock
#[derive(Parser)]
#[command(version, after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// Tickets for sale
    #[arg(long, value_name = "NUMBER", default_value_t = 2_000, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub(crate) stock: u64,

    /// Purchase attempts; use more than there are tickets, so that the last ones must be refused
    #[arg(long, value_name = "NUMBER", default_value_t = 2_200, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub(crate) requests: u64,

    /// Concurrent buyers, across all processes
    #[arg(long, value_name = "NUMBER", default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) buyers: u32,

    /// The number of processes that run the buyers; more than one needs --redis
    #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) processes: u32,

    /// Extra time between reading and writing the stock, such as 5ms for a slow database
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = humantime::parse_duration)]
    pub(crate) work: Duration,

    /// The URL of a Redis server [default: the embedded engine]
    #[arg(long, value_name = "URL")]
    pub(crate) redis: Option<String>,

    /// A file whose first line is the server's password (or set LOCKKEEPER_PASSWORD); `ps` shows one in the URL
    #[arg(long, value_name = "FILE", requires = "redis")]
    pub(crate) password_file: Option<PathBuf>,

    /// Only this strategy; may be repeated [default: all]
    #[arg(long = "strategy", value_enum, value_name = "STRATEGY")]
    pub(crate) strategies: Vec<Strategy>,

    /// Print one JSON object per line
    #[arg(long)]
    pub(crate) json: bool,
}

impl Arguments {
    /// The strategies to run, each once, in the order of the table.
    pub(crate) fn chosen(&self) -> Vec<Strategy> {
        let wanted = |strategy: &Strategy| self.strategies.is_empty() || self.strategies.contains(strategy);
        Strategy::ALL.into_iter().filter(wanted).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strategies_repeat_and_default_to_all() {
        let chosen = |line: &str| Arguments::try_parse_from(line.split(' ')).expect(line).chosen();
        assert_eq!(chosen("ticket-sale"), Strategy::ALL);
        assert_eq!(
            chosen("ticket-sale --strategy mutex --strategy none"),
            [Strategy::None, Strategy::Mutex]
        );
    }
}
