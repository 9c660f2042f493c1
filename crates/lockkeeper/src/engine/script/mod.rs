//! The scripts: one file a step, each hashed once. `EVALSHA` runs them; a server that does not know one is given it.

use std::sync::OnceLock;

use redis::{Arg, Cmd};

/// What every script begins with.
const BASICS: &str = include_str!("basics.lua");

/// One script with its hash.
#[derive(Debug)]
pub(crate) struct Script {
    name: &'static str,
    source: String,
    hash: String,
    /// The same for servers on which messages stay within their shard.
    sharded: OnceLock<(String, String)>,
}

impl Script {
    /// The parts `before` stand between the header and the body of the source.
    pub(crate) fn new(name: &'static str, before: &[&str], source: &[&str]) -> Self {
        let source = source.concat();
        let header: usize = source
            .split_inclusive('\n')
            .take_while(|line| line.starts_with("--"))
            .map(str::len)
            .sum();
        let (header, body) = source.split_at(header);
        let source = [header, BASICS, &before.concat(), body].concat();
        Self {
            name,
            hash: redis::Script::new(&source).get_hash().to_owned(),
            source,
            sharded: OnceLock::new(),
        }
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    /// Text and hash, as they are and where messages stay within their shard.
    pub(crate) fn texts(&self) -> ((&str, &str), (&str, &str)) {
        let (source, hash) = self.sharded();
        ((&self.source, &self.hash), (source, hash))
    }

    #[cfg(test)]
    pub(crate) fn source(&self) -> &str {
        &self.source
    }

    #[cfg(test)]
    pub(crate) fn hash(&self) -> &str {
        &self.hash
    }

    /// The commands that it runs, as a user is allowed them.
    pub(crate) fn commands(&self) -> Vec<&'static str> {
        let source = without_unused(self.source.clone());
        let calls = source.split("call('").skip(1);
        let command = |call: &str| {
            let mut words = call.split('\'');
            let command = words.next().unwrap_or_default().to_lowercase();
            let command = match &*command {
                "memory" | "pubsub" => format!("{command}|{}", words.nth(1).unwrap_or_default().to_lowercase()),
                _ => command,
            };
            &*command.leak()
        };
        calls.map(command).collect()
    }

    /// The beginning of a call: keys, then arguments, are to follow. `size` is about how many bytes they have.
    pub(crate) fn call(&self, keys: usize, arguments: usize, size: usize) -> Cmd {
        let mut command = Cmd::with_capacity(3 + keys + arguments, 64 + size);
        command.arg("EVALSHA").arg(&self.hash).arg(keys);
        command
    }

    /// Source and hash for a server on which messages stay within their shard.
    fn sharded(&self) -> &(String, String) {
        self.sharded.get_or_init(|| {
            let source = self
                .source
                .replace("'PUBLISH'", "'SPUBLISH'")
                .replace("'NUMSUB'", "'SHARDNUMSUB'");
            let hash = redis::Script::new(&source).get_hash().to_owned();
            (source, hash)
        })
    }

    /// A call with the text of the script in the place of its hash.
    pub(crate) fn whole_call(&self, call: &Cmd, sharded: bool) -> Cmd {
        let source = if sharded { &self.sharded().0 } else { &self.source };
        with_first(call, "EVAL", source)
    }

    /// The same call where messages stay within their shard.
    pub(crate) fn sharded_call(&self, call: &Cmd) -> Cmd {
        with_first(call, "EVALSHA", &self.sharded().1)
    }

    pub(crate) fn load_command(&self, sharded: bool) -> Cmd {
        let source = if sharded { &self.sharded().0 } else { &self.source };
        let mut command = Cmd::with_capacity(3, 16 + source.len());
        command.arg("SCRIPT").arg("LOAD").arg(source);
        command
    }
}

/// The source without the functions that nothing in it calls: not every script needs all of a part that it shares.
fn without_unused(mut source: String) -> String {
    const BEGIN: &str = "\nlocal function ";
    loop {
        let mut functions = source.match_indices(BEGIN);
        let unused = functions.find_map(|(begin, _)| {
            let (name, _) = source[begin + BEGIN.len()..].split_once('(')?;
            let end = begin + source[begin..].find("\nend\n")? + "\nend".len();
            (source.matches(&format!("{name}(")).count() == 1).then_some(begin..end)
        });
        match unused {
            Some(unused) => source.replace_range(unused, ""),
            None => return source,
        }
    }
}

/// A call of the same keys and arguments, by another command with another first word.
fn with_first(call: &Cmd, name: &str, first: &str) -> Cmd {
    let mut command = redis::cmd(name);
    command.arg(first);
    for argument in call.args_iter().skip(2) {
        if let Arg::Simple(bytes) = argument {
            command.arg(bytes);
        }
    }
    command
}

/// Parts of scripts that several objects share.
pub(crate) const DATA: &str = include_str!("data.lua");
pub(crate) const GRANT: &str = include_str!("grant.lua");
pub(crate) const NUMBER: &str = include_str!("number.lua");
pub(crate) const OPENING: &str = include_str!("opening.lua");
pub(crate) const RECORD: &str = include_str!("record.lua");
pub(crate) const RENEWAL: &str = include_str!("renewal.lua");
pub(crate) const SIGNAL: &str = include_str!("signal.lua");

/// Declares the scripts of one folder, and a function that has all of them. Each is the file of its name, with parts that stand between its
/// header and its body, and with parts behind it.
macro_rules! scripts {
    ($folder:literal: $($constant:ident = $file:literal $(after ($($before:ident)+))? $(then $behind:ident)?;)+) => {
        $(
            static $constant: std::sync::LazyLock<$crate::engine::script::Script> =
                std::sync::LazyLock::new(|| {
                    $crate::engine::script::Script::new(
                        concat!($folder, "/", $file),
                        &[$($($before),+)?],
                        &[include_str!(concat!($file, ".lua")), $($behind)?],
                    )
                });
        )+

        pub(crate) fn all() -> Vec<&'static $crate::engine::script::Script> {
            vec![$(&*$constant),+]
        }
    };
}
pub(crate) use scripts;
