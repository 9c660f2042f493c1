//! The command line.

use lexopt::prelude::*;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

/// The output of `--help`.
pub(crate) const HELP: &str = "\
Sell tickets to many buyers at once, with and without a lock

Usage: ticket-sale [OPTIONS]

Options:
  --stock NUMBER        Tickets for sale [default: 2000]
  --requests NUMBER     Purchase attempts; use more than there are tickets, so that the last ones
                        must be refused [default: 2200]
  --buyers NUMBER       Concurrent buyers, across all processes [default: 32]
  --processes NUMBER    Processes that run the buyers; more than one needs --redis [default: 1]
  --work DURATION       Extra time between reading and writing the stock, such as 5ms for a slow
                        database [default: 0]
  --redis URL           The URL of a Redis server [default: the embedded engine]
  --password-file FILE  A file whose first line is the server's password (or set
                        LOCKKEEPER_PASSWORD); `ps` would show one in the URL
  --strategy STRATEGY   Only this strategy; may be repeated [default: all]
                          none        read, decrement, write back: oversells
                          optimistic  WATCH, MULTI, EXEC with bounded retries
                          spin        SET NX PX, retried after up to 20 ms, as hand-written locks do
                          mutex       Lockkeeper's mutex
  --json                Print one JSON object per line
  -h, --help            Print this help

Examples:
  # Compare the strategies without a server
  ticket-sale

  # Sell from four processes, with a slow database
  ticket-sale --redis redis://127.0.0.1:6379 --processes 4 --work 5ms";

/// How concurrent buyers are synchronized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Strategy {
    None,
    Optimistic,
    Spin,
    Mutex,
}

impl Strategy {
    /// All strategies, in the order of the result table.
    pub(crate) const ALL: [Self; 4] = [Self::None, Self::Optimistic, Self::Spin, Self::Mutex];

    /// The strategy with this [`name`](Self::name).
    pub(crate) fn named(name: &str) -> Result<Self, &'static str> {
        let strategy = Self::ALL.into_iter().find(|strategy| strategy.name() == name);
        strategy.ok_or("the strategies are none, optimistic, spin and mutex")
    }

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

/// The options, which [`HELP`] describes.
pub(crate) struct Arguments {
    pub(crate) stock: u64,
    pub(crate) requests: u64,
    pub(crate) buyers: u64,
    pub(crate) processes: u64,
    pub(crate) work: Duration,
    pub(crate) redis: Option<String>,
    pub(crate) password_file: Option<PathBuf>,
    strategies: Vec<Strategy>,
    pub(crate) json: bool,
}

impl Arguments {
    /// Parses the words after the program's name. Returns `None` if they ask for help.
    pub(crate) fn parse(words: impl IntoIterator<Item: Into<OsString>>) -> Result<Option<Self>, lexopt::Error> {
        let mut arguments = Self {
            stock: 2_000,
            requests: 2_200,
            buyers: 32,
            processes: 1,
            work: Duration::ZERO,
            redis: None,
            password_file: None,
            strategies: Vec::new(),
            json: false,
        };

        let mut parser = lexopt::Parser::from_args(words);
        while let Some(option) = parser.next()? {
            match option {
                Long("stock") => arguments.stock = count("--stock", parser.value()?, 10_000_000)?,
                Long("requests") => arguments.requests = count("--requests", parser.value()?, 10_000_000)?,
                Long("buyers") => arguments.buyers = count("--buyers", parser.value()?, 100_000)?,
                Long("processes") => arguments.processes = count("--processes", parser.value()?, 256)?,
                Long("work") => arguments.work = parser.value()?.parse_with(lockkeeper::parse_duration)?,
                Long("redis") => arguments.redis = Some(parser.value()?.string()?),
                Long("password-file") => arguments.password_file = Some(parser.value()?.into()),
                Long("strategy") => arguments.strategies.push(parser.value()?.parse_with(Strategy::named)?),
                Long("json") => arguments.json = true,
                Short('h') | Long("help") => return Ok(None),
                _ => return Err(option.unexpected()),
            }
        }

        if arguments.redis.is_none() && arguments.processes > 1 {
            return Err("--processes above 1 needs --redis: processes cannot share the embedded engine".into());
        }
        if arguments.redis.is_none() && arguments.password_file.is_some() {
            return Err("--password-file needs --redis".into());
        }
        Ok(Some(arguments))
    }

    /// The strategies to run, each once, in the order of the table.
    pub(crate) fn chosen(&self) -> Vec<Strategy> {
        Strategy::ALL
            .into_iter()
            .filter(|strategy| self.strategies.is_empty() || self.strategies.contains(strategy))
            .collect()
    }
}

/// Parses the value of `option` as a number from 1 to `max`.
fn count(option: &str, value: OsString, max: u64) -> Result<u64, lexopt::Error> {
    let number = value.parse().ok().filter(|number| (1..=max).contains(number));
    number.ok_or_else(|| format!("{option} needs a number from 1 to {max}").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strategies_repeat_and_default_to_all() {
        let chosen = |line: &str| {
            Arguments::parse(line.split_whitespace())
                .expect(line)
                .expect(line)
                .chosen()
        };
        assert_eq!(chosen(""), Strategy::ALL);
        assert_eq!(
            chosen("--strategy mutex --strategy none"),
            [Strategy::None, Strategy::Mutex]
        );
    }
}
