//! Compares two replies apart from their addresses, ids and counters. The model may leave out only those fields
//! that the library does not read.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::LazyLock;

use redis::Value;

/// An age in milliseconds up to this one belongs to a healthy peer, which is heard once a second.
const RECENT_MS: u64 = 2_500;

/// The source of the Redis back end, without its tests.
static LIBRARY: LazyLock<String> =
    LazyLock::new(|| source_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/backend/redis")));

/// Fields whose names the library has for other things.
const UNREAD: [&str; 2] = ["name", "quorum"];

fn source_in(path: &Path) -> String {
    if path.file_name().unwrap().to_str().unwrap().contains("tests") {
        String::new()
    } else if path.is_dir() {
        let entries = path.read_dir().unwrap();
        entries.map(|entry| source_in(&entry.unwrap().path())).collect()
    } else {
        let source = fs::read_to_string(path).unwrap();
        source.split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned()
    }
}

/// What the model's reply says and the real one does not, and each field that it lacks although the library names it.
pub(super) fn unmatched(model: &Value, real: &Value) -> Vec<String> {
    let [model, real] = [model, real].map(|reply| facts("reply", reply));
    let show = |fact: &String| {
        let (place, _) = fact.split_once(" is ").unwrap();
        let instead: Vec<_> = real.iter().filter(|other| other.starts_with(place)).collect();
        format!("the model says {fact:?}, and the server {instead:?}")
    };
    let [modelled, fields] = [&model, &real].map(fields_of);
    let is_read = |field: &&&str| !UNREAD.contains(field) && LIBRARY.contains(&format!("\"{field}\""));
    let read = fields.difference(&modelled).filter(is_read);
    let lacking = read.map(|field| format!("the model lacks the field {field}"));
    model.difference(&real).map(show).chain(lacking).collect()
}

/// The last part of each place, except for the positions in a list.
fn fields_of(facts: &BTreeSet<String>) -> BTreeSet<&str> {
    let places = facts.iter().map(|fact| fact.split_once(" is ").unwrap().0);
    let names = places.map(|place| place.rsplit('/').next().unwrap());
    names.filter(|name| name.parse::<usize>().is_err()).collect()
}

/// Sentences of the form "PLACE is VALUE".
fn facts(place: &str, reply: &Value) -> BTreeSet<String> {
    let only = |value: String| BTreeSet::from([format!("{place} is {value}")]);
    match reply {
        Value::ServerError(error) => only(format!("the error {}", error.code())),
        Value::Int(number) if place == "reply" => only(number.to_string()),
        Value::Int(_) => only("an integer".to_owned()),
        Value::SimpleString(text) => only(text.split(' ').next().unwrap().to_owned()),
        Value::BulkString(bytes) => only(blur(place, str::from_utf8(bytes).unwrap())),
        Value::VerbatimString { text, .. } => text.lines().flat_map(facts_of_line).collect(),
        Value::Array(items) => {
            // The order of a list of entries is arbitrary.
            let is_entry = |item: &Value| matches!(item, Value::Map(_) | Value::Array(_));
            let of_items = items.iter().enumerate().flat_map(|(index, item)| match is_entry(item) {
                true => facts(&format!("{place}/entry"), item),
                false => facts(&format!("{place}/{index}"), item),
            });
            of_items.chain(only(format!("a list of {}", items.len()))).collect()
        }
        Value::Map(fields) => {
            let of_field = |(name, value): &(Value, Value)| {
                let name: String = redis::from_redis_value_ref(name).unwrap();
                facts(&format!("{place}/{name}"), value)
            };
            fields.iter().flat_map(of_field).collect()
        }
        other => only(format!("{other:?}")),
    }
}

/// A line of `INFO` or of `CLUSTER NODES`.
fn facts_of_line(line: &str) -> Vec<String> {
    let fact = |(name, value)| format!("{name} is {}", blur(name, value));
    match line.split_once(':') {
        _ if is_node(line) => vec![fact(("node", line))],
        Some((_, fields)) if fields.contains('=') => {
            let fields = fields.split(',').filter_map(|field| field.split_once('='));
            fields.map(fact).collect()
        }
        field => field.map(fact).into_iter().collect(),
    }
}

fn blur(place: &str, value: &str) -> String {
    let is_recent = |unit_ms| value.parse::<u64>().unwrap() * unit_ms <= RECENT_MS;
    let age = |unit_ms| if is_recent(unit_ms) { "recent" } else { "long ago" }.to_owned();

    match place.rsplit('/').next().unwrap() {
        "server" | "version" => "a name".to_owned(),
        "total_net_repl_input_bytes" => if value == "0" { "none" } else { "some" }.to_owned(),
        "lag" => age(1_000),
        "last-ping-sent" | "last-ok-ping-reply" | "master-link-down-time" => age(1),
        "connected_slaves" | "num-slaves" | "repl_backlog_active" => value.to_owned(),
        _ if is_node(value) => blur_node(value),
        _ => blur_word(value).to_owned(),
    }
}

fn is_node(line: &str) -> bool {
    line.split_once(' ')
        .is_some_and(|(first, _)| blur_word(first) == "an id")
}

/// Keeps the flags, whether a ping is unanswered, the state of the link, and how many ranges of slots the node has.
fn blur_node(line: &str) -> String {
    let words: Vec<_> = line.split_whitespace().collect();
    let [id, _address, flags, master, ping_sent, _pong, _epoch, link, ranges @ ..] = &words[..] else {
        panic!("no node: {line}");
    };
    let ping = if *ping_sent == "0" { "answered" } else { "unanswered" };
    let [id, master] = [id, master].map(|word| blur_word(word));
    format!("{id} {flags} of {master}, {ping}, {link}, {} ranges", ranges.len())
}

fn blur_word(word: &str) -> &str {
    let is_id = word.len() == 40 && word.chars().all(|digit| digit.is_ascii_hexdigit());
    match word {
        _ if is_id && word.chars().all(|digit| digit == '0') => "no id",
        _ if is_id => "an id",
        _ if word.parse::<i64>().is_ok() => "a number",
        _ if word.parse::<Ipv4Addr>().is_ok() => "an address",
        _ => word,
    }
}
