//! Rust's `core`, with the test kit's attribute `#[test]` in its prelude.
//!
//! `#[tokio::test]` expands to `#[::core::prelude::v1::test]`. In a program without Rust's own runner, the compiler
//! silently removes such a function. So each test program imports this crate under the name `core`.

pub use core::*;

/// The preludes.
pub mod prelude {
    /// The prelude that macros name.
    pub mod v1 {
        pub use core::prelude::v1::*;

        pub use lockkeeper_testkit_macros::test;
    }
}
