//! The commands on strings.

use super::{Bytes, Database, Entry, Outcome, Value, WRONG_TYPE, bulk, integer, span, unknown};
use crate::resp::Reply;

impl Database {
    pub(super) fn on_string(&mut self, command: &str, key: &[u8], arguments: &[Bytes]) -> Outcome {
        match (command, arguments) {
            ("SET", [value, options @ ..]) => self.set(key, value, options),
            ("GETRANGE", [first, last]) => {
                let text = self.string(key)?.unwrap_or_default();
                Ok(bulk(&text[span(text.len(), first, last)?]))
            }
            ("INCRBY", [amount]) => self.add(key, integer(amount)?),
            ("DECRBY", [amount]) => self.add(key, -integer(amount)?),
            _ => unknown(command, arguments),
        }
    }

    fn string(&self, key: &[u8]) -> Result<Option<&[u8]>, &'static str> {
        match self.get(key).map(|entry| &entry.value) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(WRONG_TYPE),
        }
    }

    fn set(&mut self, key: &[u8], value: &[u8], options: &[Bytes]) -> Outcome {
        let mut expires = None;
        let mut words = options.iter();
        while let Some(option) = words.next() {
            match &option[..] {
                b"NX" if self.exists(key) => return Ok(Reply::Null),
                b"NX" => {}
                b"KEEPTTL" => expires = self.get(key).and_then(|entry| entry.expires),
                b"PX" => match integer(words.next().expect("a time"))? {
                    ttl @ 1.. => expires = Some(self.now_ms() + ttl),
                    _ => return Err("ERR invalid expire time in 'set' command"),
                },
                _ => unknown("SET", options),
            }
        }

        let value = Value::String(value.to_vec());
        self.put(key, Entry { value, expires });
        Ok(Reply::ok())
    }

    fn add(&mut self, key: &[u8], amount: i64) -> Outcome {
        let sum = self.string(key)?.map_or(Ok(0), integer)? + amount;
        self.store(key, Value::String(sum.to_string().into_bytes()));
        Ok(Reply::Integer(sum))
    }
}
