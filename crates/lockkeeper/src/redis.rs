//! What only Redis has: Lua scripts and [optimistic updates](Updates).

pub use crate::backend::redis::optimistic::{Changes, Updates};
pub use crate::backend::redis::{LuaScript, scripts};
