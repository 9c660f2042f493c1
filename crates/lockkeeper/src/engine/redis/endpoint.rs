use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

use super::config::RedisConfig;
use crate::error::UrlError;

/// An address at which the state is kept, until it is known to have moved away.
pub(super) struct Endpoint {
    pub(super) config: RedisConfig,
    /// Whether the server must say that it is a master before it is used.
    pub(super) must_be_master: bool,
    over: AtomicBool,
    ended: Notify,
}

impl Endpoint {
    /// What cannot be used is told at once, and not by each connection.
    pub(super) fn new(config: RedisConfig, must_be_master: bool) -> Result<Self, UrlError> {
        config.check_credentials()?;
        config.client()?;
        Ok(Self {
            config,
            must_be_master,
            over: AtomicBool::new(false),
            ended: Notify::new(),
        })
    }

    /// Whether the state has moved to another place. What is said here after that does not count.
    pub(super) fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    /// The state has moved away: whoever waits for an answer from here gets none.
    pub(super) fn end(&self) {
        self.over.store(true, Ordering::Release);
        self.ended.notify_waiters();
    }

    /// Ends when the state has moved away.
    pub(super) async fn ended(&self) {
        let ended = self.ended.notified();
        tokio::pin!(ended);
        ended.as_mut().enable();
        if !self.is_over() {
            ended.await;
        }
    }

    /// Whether it can ever be over.
    pub(super) const fn can_end(&self) -> bool {
        self.must_be_master
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Place")
            .field("config", &self.config)
            .field("over", &self.is_over())
            .finish_non_exhaustive()
    }
}
