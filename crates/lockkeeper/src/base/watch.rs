//! tokio's `watch` channel, for the values that several tasks of a keeper wait for.
//!
//! That channel wakes its receivers in a random order, which no seed controls. So a build for the simulation wraps it,
//! and wakes the receivers of a seeded thread in a fixed order.

#[cfg(not(feature = "__simulation"))]
pub(crate) use tokio::sync::watch::{Receiver, Sender};

#[cfg(feature = "__simulation")]
pub(crate) use self::ordered::{Receiver, Sender};

#[cfg(feature = "__simulation")]
mod ordered {
    use std::sync::Arc;

    use tokio::sync::watch::Ref;
    use tokio::sync::watch::error::RecvError;
    use tokio::sync::{Notify, watch};

    use crate::base::random::seeded::is_seeded;

    #[derive(Clone, Debug, Default)]
    pub(crate) struct Sender<T> {
        inner: watch::Sender<T>,
        /// It is dropped after `inner`, so the receivers then find the channel closed.
        changed: NotifyOnDrop,
    }

    #[derive(Clone, Debug, Default)]
    struct NotifyOnDrop(Arc<Notify>);

    impl Drop for NotifyOnDrop {
        fn drop(&mut self) {
            self.0.notify_waiters();
        }
    }

    impl<T> Sender<T> {
        pub(crate) fn new(value: T) -> Self {
            Self {
                inner: watch::Sender::new(value),
                changed: NotifyOnDrop::default(),
            }
        }

        pub(crate) fn subscribe(&self) -> Receiver<T> {
            Receiver {
                inner: self.inner.subscribe(),
                changed: Arc::clone(&self.changed.0),
            }
        }

        pub(crate) fn borrow(&self) -> Ref<'_, T> {
            self.inner.borrow()
        }

        pub(crate) fn is_closed(&self) -> bool {
            self.inner.is_closed()
        }

        pub(crate) fn send_modify(&self, modify: impl FnOnce(&mut T)) {
            self.inner.send_modify(modify);
            self.changed.0.notify_waiters();
        }

        pub(crate) fn send_replace(&self, value: T) -> T {
            let previous = self.inner.send_replace(value);
            self.changed.0.notify_waiters();
            previous
        }
    }

    #[derive(Clone, Debug)]
    pub(crate) struct Receiver<T> {
        inner: watch::Receiver<T>,
        changed: Arc<Notify>,
    }

    impl<T> Receiver<T> {
        pub(crate) async fn changed(&mut self) -> Result<(), RecvError> {
            while is_seeded() {
                let notified = self.changed.notified();
                if self.inner.has_changed().unwrap_or(true) {
                    break;
                }
                notified.await;
            }
            self.inner.changed().await
        }
    }

    impl<T> std::ops::Deref for Receiver<T> {
        type Target = watch::Receiver<T>;

        fn deref(&self) -> &Self::Target {
            &self.inner
        }
    }

    impl<T> std::ops::DerefMut for Receiver<T> {
        fn deref_mut(&mut self) -> &mut Self::Target {
            &mut self.inner
        }
    }
}
