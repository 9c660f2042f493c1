//! Signals for engines that are made of other engines: the cluster and the quorum.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

use crate::engine::{Channel, SignalChange, SignalTable};

/// A signal table that runs one `relay` task for each channel in use, and aborts it with the last subscription.
pub(crate) fn relayed_signals(
    keeper: &Handle,
    relay: impl Fn(Arc<Channel>) -> BoxFuture<'static, ()> + Send + Sync + 'static,
) -> Arc<SignalTable> {
    let (keeper, tasks) = (keeper.clone(), Mutex::new(HashMap::new()));
    Arc::new(SignalTable::new(move |change| {
        let mut tasks = tasks.lock().unwrap_or_else(PoisonError::into_inner);
        let unused = match change {
            SignalChange::First(channel) => tasks.insert(Arc::clone(channel.name()), keeper.spawn(relay(channel))),
            SignalChange::Last(channel) => tasks.remove(channel.name()),
        };
        if let Some(task) = unused {
            task.abort();
        }
    }))
}
