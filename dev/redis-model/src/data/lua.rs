//! Runs scripts in Lua 5.1, and converts values as Redis does.
//!
//! Scripts keep no state. So all servers of a thread share one interpreter, which compiles each script once.

use std::cell::RefCell;
use std::collections::BTreeMap;

use mlua::{Function, Lua, Value, Variadic};

use super::{Bytes, Database};
use crate::resp::Reply;

struct Interpreter {
    lua: Lua,
    /// The function that `prelude.lua` returns.
    run: Function,
    /// The compiled scripts, by their SHA-1.
    scripts: BTreeMap<String, Function>,
}

thread_local! {
    static INTERPRETER: RefCell<Interpreter> = RefCell::new(Interpreter::new().expect("the prelude is valid"));
}

/// Compiles a script, and returns its hash.
pub(crate) fn load(source: &[u8]) -> String {
    let hash = sha1_smol::Sha1::from(source).digest().to_string();
    INTERPRETER.with_borrow_mut(|Interpreter { lua, scripts, .. }| {
        let compile = || lua.load(source).set_name("user_script").into_function();
        scripts
            .entry(hash.clone())
            .or_insert_with(|| compile().expect("the script is valid"));
    });
    hash
}

/// Runs a script that has been [loaded](load).
pub(crate) fn evaluate(database: &mut Database, hash: &str, keys: &[Bytes], arguments: &[Bytes]) -> Reply {
    INTERPRETER.with_borrow(|interpreter| {
        // The script's commands find the database in the interpreter.
        interpreter.lua.set_app_data(std::mem::take(database));
        let reply = interpreter.evaluate(hash, keys, arguments);
        *database = interpreter.lua.remove_app_data().expect("it was set above");
        reply.expect("the prelude catches errors")
    })
}

impl Interpreter {
    fn new() -> mlua::Result<Self> {
        let lua = Lua::new();
        let execute = lua.create_function(|lua, words: Variadic<Value>| {
            let words: Vec<_> = words.iter().map(word_of).collect();
            let mut database = lua.app_data_mut::<Database>().expect("a script is running");
            to_lua(lua, database.execute(&words))
        })?;

        Ok(Self {
            run: lua.load(include_str!("prelude.lua")).call(execute)?,
            scripts: BTreeMap::new(),
            lua,
        })
    }

    fn evaluate(&self, hash: &str, keys: &[Bytes], arguments: &[Bytes]) -> mlua::Result<Reply> {
        let table = |words: &[Bytes]| {
            to_lua(
                &self.lua,
                Reply::Array(words.iter().cloned().map(Reply::Bulk).collect()),
            )
        };
        from_lua(self.run.call((&self.scripts[hash], table(keys)?, table(arguments)?))?)
    }
}

fn word_of(value: &Value) -> Bytes {
    match value {
        Value::String(text) => text.as_bytes().to_vec(),
        Value::Integer(number) => number.to_string().into_bytes(),
        Value::Number(number) => number.to_string().into_bytes(),
        other => panic!("a script has passed {other:?} to a command"),
    }
}

fn to_lua(lua: &Lua, reply: Reply) -> mlua::Result<Value> {
    Ok(match reply {
        Reply::Null => Value::Boolean(false),
        Reply::Integer(number) => Value::Integer(number),
        Reply::Bulk(bytes) => Value::String(lua.create_string(bytes)?),
        Reply::Status(text) => Value::Table(lua.create_table_from([("ok", text)])?),
        Reply::Error(text) => Value::Table(lua.create_table_from([("err", text)])?),
        Reply::Array(items) => {
            let items: mlua::Result<Vec<_>> = items.into_iter().map(|item| to_lua(lua, item)).collect();
            Value::Table(lua.create_sequence_from(items?)?)
        }
        Reply::Text(_) | Reply::Map(_) | Reply::Push(_) => unreachable!("a script speaks RESP2"),
    })
}

fn from_lua(value: Value) -> mlua::Result<Reply> {
    Ok(match value {
        Value::Boolean(true) => Reply::Integer(1),
        Value::Integer(number) => Reply::Integer(number),
        #[expect(clippy::cast_possible_truncation, reason = "Redis truncates too")]
        Value::Number(number) => Reply::Integer(number as i64),
        Value::String(text) => Reply::Bulk(text.as_bytes().to_vec()),
        Value::Table(table) => match (table.raw_get("err")?, table.raw_get("ok")?) {
            (Some(error), _) => Reply::Error(error),
            (None, Some(status)) => Reply::Status(status),
            (None, None) => {
                let items = table.sequence_values().map(|item| from_lua(item?));
                Reply::Array(items.collect::<mlua::Result<_>>()?)
            }
        },
        _ => Reply::Null,
    })
}
