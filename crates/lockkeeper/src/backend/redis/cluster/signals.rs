//! Subscriptions on a cluster.
//!
//! Each channel is subscribed on the master of its slot, and that master can change. So waiters do not subscribe there
//! directly. They get a channel of the cluster engine, and one task for each channel relays the messages of the current
//! master to it. When the slot moves, the task subscribes on the new master.

use std::sync::{Arc, Weak};

use super::shards::Shards;
use crate::backend::redis::slot::slot_of;
use crate::engine::Channel;

/// Relays the signals from the current master of the channel's slot to `channel`, until the task is aborted.
///
/// A `Channel` does not queue its messages. It counts them, and keeps only the last one. Hand-off *notices*, which tell
/// a waiter of a remote hand-off, are the exception, and are relayed one by one.
pub(super) async fn relay(shards: Weak<Shards>, channel: Arc<Channel>) {
    let slot = slot_of(channel.name());
    let current_master = || shards.upgrade()?.known_master(slot);
    while let Some(mut map_changes) = shards.upgrade().map(|shards| shards.changes()) {
        let Some(master) = current_master() else {
            let _ = map_changes.changed().await;
            continue;
        };

        let subscription = master.listen(channel.name());
        let source = subscription.channel();
        let mut seen = source.count();
        let mut messages_seen = source.messages();
        let mut zeros_seen = source.zeros();

        loop {
            // Each change of this wakes the waiters, so that they retry.
            channel.set_live(source.is_live());
            let has_moved = tokio::select! {
                () = source.changed(seen) => false,
                _ = map_changes.changed() => current_master().is_none_or(|current| !Arc::ptr_eq(&current, &master)),
            };
            if has_moved {
                break;
            }
            seen = source.count();

            // Several messages may have arrived since the last pass of this loop. Waiters need the last one, and whether
            // any of them was 0, which for example opens a latch. Those with a ticket also count the others.
            let zeros = source.zeros();
            let messages = source.messages();
            let last = source.last_message();
            let has_zero = zeros != zeros_seen;
            let has_other = messages != messages_seen && last != Some(0);
            for _ in u64::from(has_zero) + u64::from(has_other)..messages - messages_seen {
                channel.signal();
            }
            if has_zero {
                channel.message(Some(0));
            }
            if has_other {
                channel.message(last);
            }

            while let Some(message) = source.next_notice() {
                channel.notify(message);
            }
            messages_seen = messages;
            zeros_seen = zeros;
        }

        // Messages can be missed until the new master has confirmed the subscription.
        channel.set_live(false);
    }
}
