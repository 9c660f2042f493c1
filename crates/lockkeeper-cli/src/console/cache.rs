//! A cached value that many HTTP requests share, used for `/health` and `/metrics`.
//!
//! Without it, each probe or scrape would cause requests to the lock server, and any client could overload that server.

use crate::runtime::spawn;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// A value that is refreshed on demand, by one task at a time.
#[derive(Debug)]
pub(super) struct Cache<T>(watch::Sender<Cached<T>>);

#[derive(Debug)]
struct Cached<T> {
    value: T,
    /// `None` during a refresh.
    expires: Option<Instant>,
}

impl<T: Clone + Send + Sync + 'static> Cache<T> {
    /// Creates a cache whose value has already expired.
    pub(super) fn new(value: T) -> Self {
        let expires = Some(Instant::now());
        Self(watch::Sender::new(Cached { value, expires }))
    }

    /// Returns the value. If it has expired, runs `refresh`, which yields the next value and its lifetime.
    ///
    /// Returns the previous value if the refresh takes longer than `wait`. The refresh continues in any case.
    pub(super) async fn get(&self, wait: Duration, refresh: impl Future<Output = (T, Duration)> + Send + 'static) -> T {
        let now = Instant::now();
        let claim = |cached: &mut Cached<T>| cached.expires.take_if(|expires| *expires <= now).is_some();
        if self.0.send_if_modified(claim) {
            let sender = self.0.clone();
            spawn(async move {
                let (value, lifetime) = refresh.await;
                let expires = Some(Instant::now() + lifetime);
                sender.send_replace(Cached { value, expires });
            });
        }

        let mut receiver = self.0.subscribe();
        drop(timeout(wait, receiver.wait_for(|cached| cached.expires.is_some())).await);
        self.0.borrow().value.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_slow_refresh_outlives_its_request_and_is_shared() {
        const LONG: Duration = Duration::from_mins(1);
        let cache = Cache::new(0);
        let (finish, finished) = tokio::sync::oneshot::channel();
        let slow = async { (finished.await.expect("a value"), LONG) };
        assert_eq!(cache.get(Duration::ZERO, slow).await, 0);

        finish.send(1).expect("the refresh is running");
        for _ in 0..2 {
            assert_eq!(cache.get(LONG, async { (2, LONG) }).await, 1);
        }
    }
}
