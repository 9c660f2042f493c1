//! Lua libraries: files of functions that several scripts share.
//!
//! The scripts and the embedded steps must use the same constants, so each constant is defined once, in Rust. Lua code
//! refers to it by the placeholder `${NAME}`. A library lists these constants, and `script/mod.rs` fills in their
//! values when it assembles a script.

use std::fmt::Display;

/// A file of shared Lua functions, with the constants that these functions and their callers use.
pub(crate) struct LuaLibrary {
    pub(crate) source: &'static str,
    /// Each placeholder, such as `${QUEUE_TTL}`, with its value.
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
