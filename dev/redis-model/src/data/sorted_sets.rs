//! The commands on sorted sets. Only scripts send them, so their replies have the forms of RESP2.

use std::ops::Range;

use super::{Bytes, Database, Outcome, Value, WRONG_TYPE, bulk, integer, span, unknown};
use crate::resp::Reply;

type Members = Vec<(f64, Bytes)>;

impl Database {
    pub(super) fn on_sorted_set(&mut self, command: &str, key: &[u8], arguments: &[Bytes]) -> Outcome {
        let before = match self.get(key).map(|entry| &entry.value) {
            None => Vec::new(),
            Some(Value::SortedSet(members)) => members.clone(),
            Some(_) => return Err(WRONG_TYPE),
        };
        let rank_of = |wanted: &Bytes| before.iter().position(|(_, member)| member == wanted);

        let mut after = before.clone();
        let reply = match (command, arguments) {
            ("ZCARD", []) => Reply::integer(before.len()),
            ("ZRANK", [member]) => rank_of(member).map_or(Reply::Null, Reply::integer),
            ("ZSCORE", [member]) => rank_of(member).map_or(Reply::Null, |rank| Reply::bulk(before[rank].0)),
            ("ZCOUNT", [min, max]) => Reply::integer(between(&before, min, max)?.len()),
            ("ZRANGE", [first, last, options @ ..]) => list(&before[span(before.len(), first, last)?], options)?,
            ("ZRANGEBYSCORE", [min, max, options @ ..]) => list(&before[between(&before, min, max)?], options)?,
            ("ZADD", _) => add(&mut after, arguments)?,
            ("ZREM", unwanted) => Reply::integer(after.extract_if(.., |(_, member)| unwanted.contains(member)).count()),
            ("ZREMRANGEBYRANK", [first, last]) => Reply::integer(after.drain(span(before.len(), first, last)?).count()),
            ("ZREMRANGEBYSCORE", [min, max]) => Reply::integer(after.drain(between(&before, min, max)?).count()),
            _ => unknown(command, arguments),
        };

        if after != before {
            self.store(key, Value::SortedSet(after));
        }
        Ok(reply)
    }
}

fn score(word: &[u8]) -> Result<f64, &'static str> {
    let score = str::from_utf8(word).ok().and_then(|word| word.parse().ok());
    score.ok_or("ERR value is not a valid float")
}

/// The ranks of the members between two scores. A `(` excludes its score.
fn between(members: &Members, min: &[u8], max: &[u8]) -> Result<Range<usize>, &'static str> {
    let below = |limit: f64| members.partition_point(|(score, _)| *score < limit);
    let up_to = |limit: f64| members.partition_point(|(score, _)| *score <= limit);
    let start = match min.strip_prefix(b"(") {
        Some(excluded) => up_to(score(excluded)?),
        None => below(score(min)?),
    };
    let end = match max.strip_prefix(b"(") {
        Some(excluded) => below(score(excluded)?),
        None => up_to(score(max)?),
    };
    Ok(start..end.max(start))
}

fn list(members: &[(f64, Bytes)], options: &[Bytes]) -> Outcome {
    let has_scores = options.iter().any(|option| option == b"WITHSCORES");
    let count = match options
        .iter()
        .position(|option| option == b"LIMIT")
        .map(|at| &options[at..])
    {
        Some([_, offset, count, ..]) if offset == b"0" => usize::try_from(integer(count)?).unwrap_or(usize::MAX),
        Some(_) => unknown("ZRANGEBYSCORE", options),
        None => usize::MAX,
    };

    let mut items = Vec::new();
    for (score, member) in members.iter().take(count) {
        items.push(bulk(member));
        if has_scores {
            items.push(Reply::bulk(score));
        }
    }
    Ok(Reply::Array(items))
}

fn add(members: &mut Members, arguments: &[Bytes]) -> Outcome {
    let first_score = arguments.iter().position(|word| score(word).is_ok());
    let (options, pairs) = arguments.split_at(first_score.ok_or("ERR syntax error")?);
    let has = |wanted: &[u8]| options.iter().any(|option| option == wanted);

    let mut counted = 0;
    let mut last_score = Reply::Null;
    for [given, member] in pairs.as_chunks().0 {
        let old = members
            .iter()
            .find(|(_, known)| known == member)
            .map(|(score, _)| *score);
        if old.is_none() && has(b"XX") {
            continue;
        }

        let new = score(given)? + old.filter(|_| has(b"INCR")).unwrap_or(0.0);
        members.retain(|(_, known)| known != member);
        members.push((new, member.clone()));
        counted += usize::from(old.is_none() || (has(b"CH") && old != Some(new)));
        last_score = Reply::bulk(new);
    }

    members.sort_by(|one, other| one.partial_cmp(other).expect("scores are numbers"));
    Ok(if has(b"INCR") {
        last_score
    } else {
        Reply::integer(counted)
    })
}
