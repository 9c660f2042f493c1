//! Pairs a Lua file with the Rust constants that it uses, which the embedded steps use too.

use std::fmt::Display;

/// Lua functions that several scripts share, and the constants that they and those scripts use.
pub(crate) struct LuaLibrary {
    pub(crate) source: &'static str,
    pub(crate) constants: &'static [(&'static str, &'static (dyn Display + Sync))],
}

/// Makes a [`LuaLibrary`] from a file and a list of constants.
macro_rules! library {
    ($file:literal $(, $constant:ident)*) => {
        $crate::backend::recipes::library::LuaLibrary {
            source: include_str!($file),
            constants: &[$((concat!("${", stringify!($constant), "}"), &$constant)),*],
        }
    };
}
pub(crate) use library;
