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
        let mut relayed = MessageCounts::of(source);

        loop {
            // Each change of this wakes the waiters, so that they retry.
            channel.set_live(source.is_live());
            let has_moved = tokio::select! {
                biased;
                () = source.changed(seen) => false,
                _ = map_changes.changed() => current_master().is_none_or(|current| !Arc::ptr_eq(&current, &master)),
            };
            if has_moved {
                break;
            }
            seen = source.count();

            relayed = relay_messages(source, &channel, relayed);
            while let Some(message) = source.next_notice() {
                channel.notify(message);
            }
        }

        // Messages can be missed until the new master has confirmed the subscription.
        channel.set_live(false);
    }
}

#[derive(Clone, Copy)]
struct MessageCounts {
    zeros: u64,
    all: u64,
}

impl MessageCounts {
    fn of(channel: &Channel) -> Self {
        Self {
            zeros: channel.zeros(),
            all: channel.messages(),
        }
    }
}

/// Relays the messages that `source` has received since `relayed`, and returns its new counts.
///
/// There may be several. Waiters need the last one, and whether any was 0, which for example opens a latch. Those with
/// a ticket also count the others.
fn relay_messages(source: &Channel, channel: &Channel, relayed: MessageCounts) -> MessageCounts {
    let received = MessageCounts::of(source);
    let last = source.last_message();
    let new_messages = received.all - relayed.all;
    let has_zero = received.zeros != relayed.zeros;
    let has_other = new_messages > 0 && last != Some(0);

    for _ in u64::from(has_zero) + u64::from(has_other)..new_messages {
        channel.signal();
    }
    if has_zero {
        channel.message(Some(0));
    }
    if has_other {
        channel.message(last);
    }
    received
}

#[cfg(test)]
mod tests {
    use super::{Channel, MessageCounts, relay_messages};

    #[test]
    fn each_message_of_a_burst_is_one_signal() {
        for burst in [&[0][..], &[0, 0, 0], &[3, 2, 1], &[0, 0, 1, 1], &[1, 0]] {
            let source = Channel::default();
            let channel = Channel::default();
            let before = MessageCounts::of(&source);
            for &message in burst {
                source.message(Some(message));
            }

            let relayed = relay_messages(&source, &channel, before);
            relay_messages(&source, &channel, relayed);

            assert_eq!(channel.count(), burst.len() as u64, "{burst:?}");
            assert_eq!(channel.last_message(), burst.last().copied(), "{burst:?}");
            assert_eq!(channel.zeros() > 0, burst.contains(&0), "{burst:?}");
        }
    }
}
