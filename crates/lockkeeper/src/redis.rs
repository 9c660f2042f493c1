//! The parts of the API that exist only on Redis and Valkey.
//!
//! - [`scripts()`] returns the Lua scripts that Lockkeeper runs, so that an administrator can review or preload them.
//! - [`Updates`] changes the application's own keys without a lock, and retries if another client has changed them
//!   first.

pub use crate::backend::redis::optimistic::Changes;
pub use crate::backend::redis::{LuaScript, ScriptLoad, scripts};
pub use crate::keeper::optimistic::Updates;
