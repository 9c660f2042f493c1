//! The command line.

use clap::builder::PossibleValuesParser;
use clap::{Parser, Subcommand};

use crate::consensus;
use crate::contender::Contender;
use crate::work::{self, Role};

/// Compares Lockkeeper with the bare Redis driver and with other locks.
#[derive(Debug, Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
pub(crate) struct Arguments {
    /// Take about two minutes: fewer rounds, shorter ones, and fewer holds to renew.
    #[arg(long)]
    pub(crate) quick: bool,

    /// Run only this benchmark; may be repeated.
    #[arg(long, value_name = "NAME", value_parser = PossibleValuesParser::new(work::ALL.iter().map(|work| work.0)))]
    pub(crate) only: Vec<String>,

    /// Run only these contenders, separated by commas.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub(crate) contenders: Vec<Contender>,

    /// Number of rounds; each result is their median.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=100))]
    pub(crate) rounds: Option<u16>,

    /// Print the text for dev/bench/README.md instead of tables.
    #[arg(long)]
    pub(crate) markdown: bool,

    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Compares Lockkeeper with other locks on etcd and ZooKeeper, instead of Redis.
    Consensus(consensus::Options),
    /// Runs as a child process of a multi-process benchmark.
    #[command(hide = true)]
    Child {
        #[command(subcommand)]
        role: Role,
    },
}

impl Arguments {
    pub(crate) fn includes(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|only| only == name)
    }
}
