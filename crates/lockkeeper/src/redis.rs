//! Redis-specific features: connection settings, diagnosis, script loading and optimistic updates.

pub use crate::backend::redis::{
    Loaded, LuaScript, RedisConfig, diagnose, diagnose_all, load_scripts, load_scripts_everywhere, scripts,
};

pub mod optimistic {
    #![doc = "Optimistic updates: read some keys, decide, and write only if they have not changed meanwhile."]
    #![doc = ""]
    #![doc = "See [`Keeper::optimistic`](crate::Keeper::optimistic) and [`Updates`]."]

    pub use crate::backend::redis::optimistic::{Change, Decision, Updates};
}
