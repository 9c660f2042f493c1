/// The settings of a handle for threads. It needs a field `inner`, the handle for async code, and `new`.
macro_rules! blocking_options {
    ($object:ident) => {
        #[doc = concat!("Sets the lease; see [`lockkeeper::", stringify!($object), "::lease`](crate::", stringify!($object), "::lease).")]
        pub fn lease(self, lease: Lease) -> Self {
            Self::new(self.inner.lease(lease))
        }

        #[doc = concat!(
            "Sets the time kept back at the end of a lease; see [`lockkeeper::", stringify!($object), "::margin`](crate::",
            stringify!($object), "::margin)."
        )]
        pub fn margin(self, margin: Duration) -> Self {
            Self::new(self.inner.margin(margin))
        }

        #[doc = concat!(
            "Sets the longest total time of a hold; see [`lockkeeper::", stringify!($object), "::max_hold`](crate::",
            stringify!($object), "::max_hold)."
        )]
        pub fn max_hold(self, longest: Duration) -> Self {
            Self::new(self.inner.max_hold(longest))
        }

        #[doc = concat!(
            "Sets how long a call that waits may take; see [`lockkeeper::", stringify!($object), "::wait`](crate::",
            stringify!($object), "::wait)."
        )]
        pub fn wait(self, wait: Duration) -> Self {
            Self::new(self.inner.wait(wait))
        }

        #[doc = concat!(
            "Waits by asking again and again; see [`lockkeeper::", stringify!($object), "::polling`](crate::", stringify!($object),
            "::polling)."
        )]
        pub fn polling(self, polling: Polling) -> Self {
            Self::new(self.inner.polling(polling))
        }
    };
}
pub(super) use blocking_options;
