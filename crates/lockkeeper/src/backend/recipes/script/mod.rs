//! Assembles the Lua scripts, and builds the `EVALSHA` commands that call them.
//!
//! A script is one file, with a header comment and a body. Scripts on Redis cannot import code, so this module builds
//! the source that is sent to the server from these parts:
//!
//! 1. The header.
//! 2. The check of the script's [`permissions`], which fails before any write if an ACL forbids one of its commands.
//! 3. The library definitions that the body uses, directly or indirectly. A *library* is a file of shared Lua
//!    functions. Every script may use the libraries in `COMMON`, and those that its folder lists in `scripts!`.
//! 4. The body.
//!
//! It then replaces the [`names`] of keys and arguments, such as `KEYS.lock`, with their positions. It also replaces
//! each placeholder `${NAME}` with the value of the Rust constant `NAME`, so a script and its Rust model always use the
//! same values. Lua comments are sent too, so editing one changes the script's hash.
//!
//! The Lua code must follow these rules:
//!
//! - A library is split into *paragraphs* at the empty lines between its functions. Each paragraph defines one `local`,
//!   and may use only the definitions above it.
//! - The code reads a field of a reply by its name in [`fields`], unless the same line shows what the field is.
//! - A script that builds key names must start with `--!df flags=allow-undeclared-keys`. Dragonfly, a server that is
//!   compatible with Redis, requires that line, and for Redis it is a comment.
//! - A script whose name ends in `_uncontended` must be fast, and gets no check of its permissions. An ACL must still
//!   not be able to stop it halfway through a change. So it must do one of these:
//!   - Change the lock with a single command.
//!   - First prove that a later command is allowed, by running it where it does no harm. For example, the script calls
//!     `PEXPIRE` on the lock's key before that key exists.
//!
//! If the server refuses a command of an `_uncontended` script, that script declines the request. The client then runs
//! the object's general script, which reports the error.

mod fields;
mod names;
mod permissions;
pub(crate) mod status;

use std::sync::OnceLock;

use redis::{Arg, Cmd, ToRedisArgs};

use self::fields::{
    FIRST_MEMBER, FIRST_SCORE, MICROSECONDS, RETRY_AFTER, SECOND_SUBSCRIBER_COUNT, SECONDS, STATUS, SUBSCRIBER_COUNT,
    TIME_LEFT,
};
use self::status::{BUSY, DECLINED, DONE, LATE, NAME_DECLINED, NOT_HELD, NOT_THERE, WRONG_KIND};
use crate::backend::recipes::library::{LuaLibrary, library};
use crate::backend::recipes::message::RELEASED;
use crate::backend::recipes::store::token::{MAX_HIGH_WATER_MARK_STEP, MAX_NAMES_AHEAD, MAX_PRUNED_BLOCKS, MIN_BLOCK};
use crate::backend::recipes::stored::{GRANT_SUFFIX, MAX_MODE_LEN, NUMBER_LIMIT, TOKENS_EXHAUSTED};
use crate::backend::recipes::turns::record::YIELD_RECORD_LUA;
use crate::backend::recipes::turns::tickets::TICKETS_LUA;
use crate::backend::recipes::turns::yielding::YIELD_LUA;
use crate::base::owner::Owner;
use crate::engine::IDEMPOTENCY_TTL_MS;

/// Declares a static `Script` for each Lua file of one folder, and the static `SCRIPTS`, which lists them.
///
/// `$libraries` are the libraries that these scripts may use besides the common ones.
macro_rules! scripts {
    ($folder:literal with $libraries:expr; $($script:ident = $file:literal;)+) => {
        $(pub(crate) static $script: Script =
            Script::new(concat!($folder, "/", $file), &$libraries, include_str!(concat!($file, ".lua")));)+
        static SCRIPTS: &[&Script] = &[$(&$script),+];
    };
}
pub(crate) use scripts;

/// The argument that a renewal script gets instead of a lease, if it must only check its holds.
pub(crate) const ONLY_CHECK: &str = "check";

/// The libraries that every script may use.
const COMMON: &[LuaLibrary] = &[
    library!(
        "basics.lua",
        IDEMPOTENCY_TTL_MS,
        MAX_MODE_LEN,
        NUMBER_LIMIT,
        RELEASED,
        DONE,
        BUSY,
        NOT_THERE,
        LATE,
        WRONG_KIND,
        NOT_HELD,
        STATUS,
        TIME_LEFT,
        RETRY_AFTER,
        SECONDS,
        MICROSECONDS,
        FIRST_MEMBER,
        FIRST_SCORE,
        SUBSCRIBER_COUNT,
        SECOND_SUBSCRIBER_COUNT
    ),
    library!(
        "grant.lua",
        TOKENS_EXHAUSTED,
        GRANT_SUFFIX,
        MIN_BLOCK,
        MAX_HIGH_WATER_MARK_STEP,
        MAX_NAMES_AHEAD,
        MAX_PRUNED_BLOCKS
    ),
    library!("renewal.lua", ONLY_CHECK),
    library!("transfer.lua"),
    library!("uncontended.lua", DECLINED, NAME_DECLINED),
    YIELD_RECORD_LUA,
    YIELD_LUA,
    TICKETS_LUA,
];

/// A script, and the command that runs it.
pub(crate) type ScriptCall = (&'static Script, Cmd);

/// A value that adds zero or more arguments to a script call.
pub(crate) trait ScriptArg {
    fn add_to(&self, command: &mut Cmd);
}

pub(crate) const NO_ARGUMENTS: &dyn ScriptArg = &None::<&str>;

impl<T: ToRedisArgs> ScriptArg for T {
    fn add_to(&self, command: &mut Cmd) {
        self.write_redis_args(command);
    }
}

impl ScriptArg for Owner {
    fn add_to(&self, command: &mut Cmd) {
        command.arg(self.as_str());
    }
}

/// The kind of pub/sub that a server is used with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PubSubKind {
    #[default]
    Ordinary,
    /// `SPUBLISH` and `SSUBSCRIBE`, which a cluster has from Redis 7 on.
    Sharded,
}

/// A script as the server gets it.
#[derive(PartialEq, Eq)]
pub(crate) struct ScriptText {
    pub(crate) source: String,
    pub(crate) hash: String,
}

impl ScriptText {
    fn new(source: String) -> Self {
        Self {
            hash: redis::Script::new(&source).get_hash().to_owned(),
            source,
        }
    }
}

/// A Lua script. It is assembled and hashed on first use.
pub(crate) struct Script {
    name: &'static str,
    libraries: &'static [LuaLibrary],
    /// The content of the script's own file: its header and its body.
    file: &'static str,
    ordinary: OnceLock<ScriptText>,
    sharded: OnceLock<ScriptText>,
}

impl Script {
    pub(crate) const fn new(name: &'static str, libraries: &'static [LuaLibrary], file: &'static str) -> Self {
        Self {
            name,
            libraries,
            file,
            ordinary: OnceLock::new(),
            sharded: OnceLock::new(),
        }
    }

    pub(crate) fn name(&self) -> &'static str {
        self.name
    }

    /// The script's own file and its libraries, as they are written.
    #[cfg(test)]
    pub(crate) fn files(&self) -> impl Iterator<Item = &'static str> {
        let libraries = COMMON.iter().chain(self.libraries);
        libraries.map(|library| library.source).chain([self.file])
    }

    pub(crate) fn text(&self, pub_sub: PubSubKind) -> &ScriptText {
        match pub_sub {
            PubSubKind::Ordinary => self.ordinary.get_or_init(|| ScriptText::new(self.assemble())),
            PubSubKind::Sharded => self.sharded.get_or_init(|| {
                let source = self.assemble().replace("'PUBLISH'", "'SPUBLISH'");
                ScriptText::new(source.replace("'NUMSUB'", "'SHARDNUMSUB'"))
            }),
        }
    }

    pub(crate) fn ordinary_source(&self) -> &str {
        &self.text(PubSubKind::Ordinary).source
    }

    pub(crate) fn ordinary_hash(&self) -> &str {
        &self.text(PubSubKind::Ordinary).hash
    }

    /// Builds the complete source, as the module's documentation describes.
    ///
    /// Library definitions that the script does not use are left out, for two reasons:
    ///
    /// - Each definition costs time in every call.
    /// - The ACL permissions that an object needs are derived from the commands in its scripts. An unused definition
    ///   would make it demand commands that it never runs.
    fn assemble(&self) -> String {
        let header = self
            .file
            .split_inclusive('\n')
            .take_while(|line| line.starts_with("--"));
        let (header, body) = self.file.split_at(header.map(str::len).sum());

        let libraries = || COMMON.iter().chain(self.libraries);
        let definitions = libraries().flat_map(|library| paragraphs_of(library.source));
        let code = names::resolve(header, with_definitions(body, definitions.collect()));
        let check = if self.name.ends_with("_uncontended") {
            String::new()
        } else {
            permissions::check_of(&commands_in(&code))
        };

        let mut source = [header, &check, &code].join("\n");
        for (placeholder, value) in libraries().flat_map(|library| library.constants) {
            source = source.replace(placeholder, &value.to_string());
        }
        source
    }

    /// The commands that the script runs, spelled as in an ACL rule.
    pub(crate) fn commands(&self) -> Vec<String> {
        commands_in(self.ordinary_source())
    }

    /// Builds the `EVALSHA` command.
    pub(crate) fn call(&'static self, keys: &[&str], arguments: &[&dyn ScriptArg]) -> ScriptCall {
        self.call_joined(keys, &[], arguments)
    }

    /// Like [`call`](Self::call), but takes the keys as two slices, so that the caller need not allocate to join them.
    pub(crate) fn call_joined(&'static self, keys: &[&str], more: &[&str], arguments: &[&dyn ScriptArg]) -> ScriptCall {
        let count = keys.len() + more.len();
        let key_bytes: usize = keys.iter().chain(more).map(|key| key.len()).sum();

        // The room for 10 more words and 288 more bytes is enough for the rest of an acquire or a release. A batch of
        // renewals needs more, and the buffers then grow.
        let mut command = Cmd::with_capacity(count + 10, key_bytes + 288);

        // A connection that uses sharded pub/sub replaces the hash before it sends the command.
        command.arg("EVALSHA").arg(self.ordinary_hash()).arg(count);
        command.arg(keys).arg(more);
        for argument in arguments {
            argument.add_to(&mut command);
        }
        (self, command)
    }

    /// Converts an `EVALSHA` call into an `EVAL` that carries the whole source.
    pub(crate) fn whole_call(&self, call: &Cmd, pub_sub: PubSubKind) -> Cmd {
        let mut command = redis::cmd("EVAL");
        command.arg(&self.text(pub_sub).source);
        // Skips `EVALSHA` and the hash. The rest is the same for both commands.
        for word in words_of(call).skip(2) {
            command.arg(word);
        }
        command
    }

    pub(crate) fn load_command(&self, pub_sub: PubSubKind) -> Cmd {
        redis::cmd("SCRIPT").arg("LOAD").arg(&self.text(pub_sub).source).take()
    }
}

/// Splits a library at its empty lines, except for those inside a function, which an indented line follows.
fn paragraphs_of(source: &str) -> Vec<&str> {
    let mut paragraphs = Vec::new();
    let mut start = 0;
    for (end, gap) in source.match_indices("\n\n") {
        let next = end + gap.len();
        if !source[next..].starts_with(' ') {
            paragraphs.push(&source[start..end]);
            start = next;
        }
    }

    paragraphs.push(source[start..].trim_end());
    paragraphs
}

/// Returns `code`, preceded by those `definitions` that it uses directly or indirectly.
///
/// A definition can use only earlier ones, so one pass from the last to the first finds them all.
fn with_definitions(code: &str, definitions: Vec<&str>) -> String {
    let mut paragraphs = vec![code];
    for definition in definitions.into_iter().rev() {
        if let Some(name) = defined_name(definition)
            && paragraphs.iter().any(|paragraph| uses(paragraph, name))
        {
            paragraphs.insert(0, definition);
        }
    }
    paragraphs.join("\n\n")
}

/// The commands that some code runs, spelled as in an ACL rule.
///
/// This is a text search for `call('`, which also finds `pcall('`. The result is in lower case, and `PUBSUB` comes with
/// its subcommand, as in `pubsub|numsub`.
fn commands_in(code: &str) -> Vec<String> {
    code.split("call('").skip(1).map(command_at_start).collect()
}

/// The name of a command, given the code that follows its opening quote.
fn command_at_start(call: &str) -> String {
    let mut words = call.split('\'');
    let command = words.next().unwrap_or_default().to_lowercase();
    match &*command {
        "pubsub" => format!("{command}|{}", words.nth(1).unwrap_or_default().to_lowercase()),
        _ => command,
    }
}

/// The text by which other code refers to the `local` of a paragraph: `name(` for a function, `name` for a value.
fn defined_name(paragraph: &str) -> Option<&str> {
    let definition = paragraph.lines().find_map(|line| line.strip_prefix("local "))?;
    match definition.strip_prefix("function ") {
        Some(function) => function.split_inclusive('(').next(),
        None => definition.split(' ').next(),
    }
}

/// Whether a paragraph has a word that starts with `name`, outside its comment lines.
///
/// A word after a dot, as in `ARGV.timeout`, is no `local` and does not count.
fn uses(paragraph: &str, name: &str) -> bool {
    paragraph.match_indices(name).any(|(at, _)| {
        let before = paragraph[..at].rsplit('\n').next().unwrap_or_default();
        !before.trim_start().starts_with("--")
            && !before.ends_with(|c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.'))
    })
}

/// The words of a command, starting with its name.
pub(crate) fn words_of(command: &Cmd) -> impl Iterator<Item = &[u8]> {
    command.args_iter().filter_map(|word| match word {
        Arg::Simple(bytes) => Some(bytes),
        _ => None,
    })
}

/// The keys of a script call.
pub(crate) fn keys_of(call: &Cmd) -> Vec<&str> {
    // After `EVALSHA` and the hash come the number of keys, and then the keys.
    let mut words = words_of(call).skip(2).map_while(|word| str::from_utf8(word).ok());
    let count = words.next().and_then(|count| count.parse().ok());
    words.take(count.unwrap_or(0)).collect()
}
