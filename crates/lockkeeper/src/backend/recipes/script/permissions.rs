//! The check with which a script makes sure, before its first write, that it may run all its commands.
//!
//! Redis does not undo a script that fails halfway, so a forbidden `PEXPIRE` would leave a lock without expiry. An
//! administrator can change a user at any time, so each call checks again. The error names the command.
//!
//! From Redis 7 on, a script asks `redis.acl_check_cmd` whether it may run each command on its first key. On older
//! servers, and if a command does not exist, the script tries each command on a key that does not exist. That is its
//! first key and the byte 255, which no name contains.

const CHECK: &str = include_str!("permissions.lua");

/// The commands, with arguments that leave a missing key as it is. They are tried in this order.
///
/// `PUBLISH` and `PUBSUB` are left out, because scripts do without them. Waiters then only poll.
const TRIES: [(&str, &str); 10] = [
    // A server that is out of memory refuses these, but only until the script has tried another write. So they come
    // first, and such a refusal ends the check.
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
        "hdel hexists hget hmget hstrlen lindex lpos pexpire pexpireat zmscore zrank zrem zscore",
        ", key, '1'",
    ),
    (
        "getrange lrange lrem zcount zrange zrangebyscore zremrangebyrank zremrangebyscore",
        ", key, '1', '1'",
    ),
    // This one always writes, so a command that has already passed undoes it.
    ("rpush", ", key, '1'"),
    ("lpop", ", key"),
];

/// The Lua code that checks these commands, which are spelled as in an ACL rule.
pub(super) fn check_of(commands: &[String]) -> String {
    let mut tries = Vec::new();
    for (names, arguments) in TRIES {
        let used = names.split(' ').filter(|name| commands.iter().any(|used| used == name));
        tries.extend(used.map(|name| format!("try('{}'{arguments})", name.to_uppercase())));
    }
    CHECK.replace("${TRIES}", &tries.join("\n      and "))
}
