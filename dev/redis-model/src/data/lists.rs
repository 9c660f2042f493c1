//! The commands on lists.

use super::{Bytes, Database, Outcome, Value, WRONG_TYPE, bulk, span, unknown};
use crate::resp::Reply;

impl Database {
    pub(super) fn on_list(&mut self, command: &str, key: &[u8], arguments: &[Bytes]) -> Outcome {
        let mut items = match self.get(key).map(|entry| &entry.value) {
            None => Vec::new(),
            Some(Value::List(items)) => items.clone(),
            Some(_) => return Err(WRONG_TYPE),
        };
        let length = items.len();
        let position_of = |wanted: &Bytes| items.iter().position(|item| item == wanted);

        let reply = match (command, arguments) {
            ("LLEN", []) => Reply::integer(length),
            ("LINDEX", [index]) => items[span(length, index, index)?]
                .first()
                .map_or(Reply::Null, |item| bulk(item)),
            ("LRANGE", [first, last]) => Reply::Array(
                items[span(length, first, last)?]
                    .iter()
                    .map(|item| bulk(item))
                    .collect(),
            ),
            // The model's lists are shorter than any `MAXLEN`.
            ("LPOS", [item, _, _]) => position_of(item).map_or(Reply::Null, Reply::integer),
            ("LPOP", []) if items.is_empty() => Reply::Null,
            ("LPOP", []) => Reply::Bulk(items.remove(0)),
            ("LREM", [count, item]) if count == b"1" => {
                let removed = position_of(item).map(|position| items.remove(position));
                Reply::integer(removed.is_some())
            }
            ("RPUSH", [item]) => {
                items.push(item.clone());
                Reply::integer(items.len())
            }
            _ => unknown(command, arguments),
        };

        if items.len() != length {
            self.store(key, Value::List(items));
        }
        Ok(reply)
    }
}
