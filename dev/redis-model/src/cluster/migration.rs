//! Moves a slot from one master to another, in the steps of `redis-cli --cluster reshard`.

use std::time::Duration;

use super::{SLOTS, slot_of};
use crate::address::NodeId;
use crate::history::SlotMove;
use crate::world::World;

/// How often the operator's tool asks a source that is down.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The end of a move that goes on. It is later than any run, and leaves room for sums.
const NOT_YET: Duration = Duration::from_hours(1_000_000);

impl World {
    /// Marks the slot as migrating. Its keys move after half of `length`, and the target owns it after all of it.
    ///
    /// An operator moves one slot at a time, and only in a healthy cluster. Otherwise this does nothing.
    pub(crate) fn begin_slot_move(&mut self, slot: u16, target: NodeId, length: Duration) {
        let source = self.latest_owner(slot);
        let is_busy = self
            .history
            .slot_moves
            .last()
            .is_some_and(|last| last.ended >= self.now);
        let agrees = |id| self.member(id).claims == self.member(source).claims;
        let is_healthy = self.active_faults.is_empty() && self.deployment.servers().all(agrees);
        if is_busy || !is_healthy || source == target || !self.is_master(target) {
            return;
        }

        self.note(format!(
            "slot {slot} begins to move from node {source} to node {target}"
        ));
        self.history.slot_moves.push(SlotMove {
            slot,
            source,
            target,
            began: self.now,
            ended: NOT_YET,
        });
        self.split_ranges_around(slot);
        self.member_mut(source).migrating = Some((slot, target));
        self.member_mut(target).importing = Some(slot);

        self.continue_slot_move(slot, length / 2, move |world, owner| {
            world.move_keys(slot, owner, target);
            world.continue_slot_move(slot, length / 2, move |world, owner| {
                world.member_mut(source).migrating = None;
                world.end_slot_move(slot, owner, target);
            });
        });
    }

    /// Takes the move's next step after `delay`, or else as soon as the master that has the slot replies.
    fn continue_slot_move(
        &mut self,
        slot: u16,
        delay: Duration,
        step: impl FnOnce(&mut Self, NodeId) + Send + 'static,
    ) {
        self.after(delay, move |world| {
            let owner = world.latest_owner(slot);
            if world.is_running(owner) && !world.is_loading(owner) {
                step(world, owner);
            } else {
                world.continue_slot_move(slot, RETRY_PAUSE, step);
            }
        });
    }

    /// Ends the subscriptions to channels whose slot a node's shard no longer has.
    pub(super) fn end_foreign_subscriptions(&mut self, id: NodeId) {
        let own_master = self.master_of(id).unwrap_or(id);
        for (channel, subscribers) in self.nodes[id].database.channels.clone() {
            if self.member(id).claim_to(slot_of(&channel)).owner == own_master {
                continue;
            }
            for connection in subscribers {
                let push = self.unsubscribe(connection, b"SUNSUBSCRIBE", &channel);
                self.send_to_client(connection, &push);
            }
        }
    }

    fn split_ranges_around(&mut self, slot: u16) {
        for id in self.deployment.servers() {
            let member = self.member_mut(id);
            for first in [slot, slot + 1].into_iter().filter(|first| *first < SLOTS) {
                member.claims.insert(first, member.claim_to(first));
            }
        }
    }

    fn move_keys(&mut self, slot: u16, source: NodeId, target: NodeId) {
        let keys = &mut self.nodes[source].database.keys;
        let moved = keys.extract_if(.., |key, _| slot_of(key) == slot);
        let added: Vec<_> = moved.map(|(key, entry)| (key, Some(entry))).collect();
        let removed: Vec<_> = added.iter().map(|(key, _)| (key.clone(), None)).collect();

        self.nodes[target].database.apply(&added);
        self.replicate(target, &added);
        self.replicate(source, &removed);
    }

    /// The operator's tool reaches the target, whatever fault has begun meanwhile.
    fn end_slot_move(&mut self, slot: u16, source: NodeId, target: NodeId) {
        self.note(format!("node {target} owns slot {slot}"));
        self.history.slot_moves.last_mut().expect("the move has begun").ended = self.now;
        self.move_keys(slot, source, target);
        self.member_mut(target).importing = None;

        let owner = self.master_of(target).unwrap_or(target);
        self.member_mut(owner)
            .claims
            .entry(slot)
            .and_modify(|claim| claim.owner = owner);
        self.claim_anew(owner, owner);

        let claim = self.member(owner).claim_to(slot);
        self.accept_claim(source, slot, claim);
    }
}
