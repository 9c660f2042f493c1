//! Generates the Lua code with which a script checks its permissions before its first write.
//!
//! Redis does not undo a script that fails halfway. If an ACL allowed `HSET` but not `PEXPIRE`, an acquire would leave
//! a lock that never expires. So a script first makes sure that it may run all its commands, and otherwise fails with
//! an error that names the command. An administrator can change an ACL at any time, so every call checks again.
//!
//! From Redis 7 on, the script asks `redis.acl_check_cmd` whether it may run each command on its first key. That does
//! not work on older servers, or if the server does not know a command. The script then really runs each command, on a
//! key that does not exist. That key is the script's first key followed by the byte 255, which no name contains.

/// The template of the check. Its placeholder `${TRIES}` stands for the commands to try.
const CHECK: &str = include_str!("permissions.lua");

/// The commands that the check knows, in the order in which they are tried.
///
/// Each row has the names of some commands, and Lua code for their arguments. These are chosen so that the missing key
/// is not created: `XX` writes only to an existing key, and `'no value'` and `'no number'` make the command fail as
/// malformed. `RPUSH` is the one exception.
///
/// `PUBLISH`, `PUBSUB` and `INFO` are the only commands of the scripts that are left out, because the scripts also work
/// without them. Waiters then only poll, and a job's mark always has a TTL.
const TRIES: [(&str, &str); 10] = [
    // A server that is out of memory refuses the commands of the next four rows. But once a script has run any other
    // write, such as `DEL`, the server allows it everything. A `DEL` in the check would thus let an acquire write to a
    // full server. So these commands come first, and such a refusal ends the check.
    ("set", ", key, '1', 'XX'"),
    ("zadd", ", key, 'XX', '1', '1'"),
    ("hset", ", key, '1', '1', 'no value'"),
    ("decrby incrby", ", key, 'no number'"),
    ("time", ""),
    (
        "del exists hgetall hkeys hlen llen lpop persist pttl type unlink zcard",
        ", key",
    ),
    (
        "hdel hexists hget hmget hscan hstrlen lindex lpos pexpire zrank zrem zscore",
        ", key, '1'",
    ),
    (
        "getrange lrange lrem zcount zrange zrangebyscore zremrangebyrank zremrangebyscore",
        ", key, '1', '1'",
    ),
    // `RPUSH` always creates the key. `LPOP`, which has passed the check above, removes it again.
    ("rpush", ", key, '1'"),
    ("lpop", ", key"),
];

/// Returns the Lua code that checks the permissions for `commands`, which are spelled as in an ACL rule.
pub(super) fn check_of(commands: &[String]) -> String {
    let mut tries = Vec::new();
    for (names, arguments) in TRIES {
        let used = names.split(' ').filter(|name| commands.iter().any(|used| used == name));
        tries.extend(used.map(|name| format!("try('{}'{arguments})", name.to_uppercase())));
    }
    CHECK.replace("${TRIES}", &tries.join("\n      and "))
}
