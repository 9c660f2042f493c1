//! The options of the blocking locks.

/// Defines setters that forward to the wrapped async handle.
macro_rules! blocking_options {
    () => {
        /// Sets the lease, like [`lockkeeper::Mutex::lease`](crate::Mutex::lease).
        pub fn lease(self, lease: $crate::Lease) -> Self {
            Self(self.0.lease(lease))
        }

        /// Sets the safety margin at the end of the lease, like [`lockkeeper::Mutex::margin`](crate::Mutex::margin).
        pub fn margin(self, margin: std::time::Duration) -> Self {
            Self(self.0.margin(margin))
        }

        /// Sets the maximum hold time, like [`lockkeeper::Mutex::max_hold`](crate::Mutex::max_hold).
        pub fn max_hold(self, max_hold: std::time::Duration) -> Self {
            Self(self.0.max_hold(max_hold))
        }

        /// Sets the time limit for acquiring, like [`lockkeeper::Mutex::wait`](crate::Mutex::wait).
        pub fn wait(self, wait: std::time::Duration) -> Self {
            Self(self.0.wait(wait))
        }

        /// Waits by polling instead of pub/sub, like [`lockkeeper::Mutex::polling`](crate::Mutex::polling).
        pub fn polling(self, polling: $crate::Polling) -> Self {
            Self(self.0.polling(polling))
        }
    };
}
pub(super) use blocking_options;
