//! The commands on hashes.

use super::{Bytes, Database, Outcome, Value, WRONG_TYPE, bulk, unknown};
use crate::resp::Reply;

impl Database {
    pub(super) fn on_hash(&mut self, command: &str, key: &[u8], arguments: &[Bytes]) -> Outcome {
        let fields: &[_] = match self.get(key).map(|entry| &entry.value) {
            None => &[],
            Some(Value::Hash(fields)) => fields,
            Some(_) => return Err(WRONG_TYPE),
        };
        let value_of = |wanted: &Bytes| fields.iter().find(|(field, _)| field == wanted).map(|(_, value)| value);
        let reply_for = |field: &Bytes| value_of(field).map_or(Reply::Null, |value| bulk(value));
        let all = || {
            Reply::Array(
                fields
                    .iter()
                    .flat_map(|(field, value)| [bulk(field), bulk(value)])
                    .collect(),
            )
        };

        Ok(match (command, arguments) {
            ("HLEN", []) => Reply::integer(fields.len()),
            ("HEXISTS", [field]) => Reply::integer(value_of(field).is_some()),
            ("HSTRLEN", [field]) => Reply::integer(value_of(field).map_or(0, Vec::len)),
            ("HGET", [field]) => reply_for(field),
            ("HMGET", wanted) => Reply::Array(wanted.iter().map(reply_for).collect()),
            ("HKEYS", []) => Reply::Array(fields.iter().map(|(field, _)| bulk(field)).collect()),
            ("HGETALL", []) => all(),
            // A small hash comes whole, whatever the count.
            ("HSCAN", _) => Reply::Array(vec![Reply::bulk(0), all()]),
            ("HSET", pairs) => self.set_fields(key, fields.to_vec(), pairs),
            ("HDEL", unwanted) => self.remove_fields(key, fields.to_vec(), unwanted),
            _ => unknown(command, arguments),
        })
    }

    fn set_fields(&mut self, key: &[u8], mut fields: Vec<(Bytes, Bytes)>, pairs: &[Bytes]) -> Reply {
        let before = fields.len();
        for [field, value] in pairs.as_chunks().0 {
            match fields.iter_mut().find(|(known, _)| known == field) {
                Some((_, old)) => old.clone_from(value),
                None => fields.push((field.clone(), value.clone())),
            }
        }

        let added = fields.len() - before;
        self.store(key, Value::Hash(fields));
        Reply::integer(added)
    }

    fn remove_fields(&mut self, key: &[u8], mut fields: Vec<(Bytes, Bytes)>, unwanted: &[Bytes]) -> Reply {
        let removed = fields.extract_if(.., |(field, _)| unwanted.contains(field)).count();
        if removed > 0 {
            self.store(key, Value::Hash(fields));
        }
        Reply::integer(removed)
    }
}
