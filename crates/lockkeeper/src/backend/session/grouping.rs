//! A queue that lets concurrent calls share one request, which the servers can store with one disk write.
//!
//! A *sender* is a task with one request in flight, and the number of senders is limited. A call that arrives while all
//! senders are occupied waits in the queue. The next free sender takes several waiting calls as one *group*, and sends
//! them together. So a lone call never waits, and the groups grow with the load.
//!
//! This module only keeps the queue and counts the senders. Its users (`etcd/group.rs`, `postgres/calls.rs` and
//! `permit_group.rs`) spawn the senders' tasks, and implement `Group` to say which calls may share a request.

use std::collections::VecDeque;

/// How many waiting calls `fill` may skip for one group. This bounds the work for each request.
const MAX_PASSED: usize = 1_024;

/// The calls of one request.
pub(in crate::backend) trait Group {
    type Call;

    /// Whether the call can join this group. An empty group must have room for any call.
    fn has_room_for(&self, call: &Self::Call) -> bool;

    /// Whether a call for which the group has no room may be skipped, so that later calls can still join.
    fn may_skip(&self, _call: &Self::Call) -> bool {
        false
    }

    fn add(&mut self, call: Self::Call);
}

/// The calls that wait for a sender, and the number of senders.
#[derive(Debug)]
pub(in crate::backend) struct Grouping<C> {
    pub(in crate::backend) waiting: VecDeque<C>,
    senders: usize,
}

impl<C> Grouping<C> {
    pub(in crate::backend) const fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            senders: 0,
        }
    }

    /// Adds a call. Returns true if the caller must start a new sender, because there were fewer than `max_senders`.
    pub(in crate::backend) fn push(&mut self, call: C, max_senders: usize) -> bool {
        self.waiting.push_back(call);
        let needs_sender = self.senders < max_senders;
        self.senders += usize::from(needs_sender);
        needs_sender
    }

    /// Adds a call, for which the caller starts a sender regardless of the limit.
    #[cfg(any(feature = "etcd", test))]
    pub(in crate::backend) fn push_with_extra_sender(&mut self, call: C) {
        self.waiting.push_back(call);
        self.senders += 1;
    }

    /// Moves the oldest calls into a group, in order. It stops at the first call that neither fits nor may be skipped.
    pub(in crate::backend) fn fill<G: Group<Call = C>>(&mut self, mut group: G) -> G {
        let mut passed = 0;
        while let Some(next) = self.waiting.get(passed) {
            if group.has_room_for(next) {
                if let Some(call) = self.waiting.remove(passed) {
                    group.add(call);
                }
            } else if passed < MAX_PASSED && group.may_skip(next) {
                passed += 1;
            } else {
                break;
            }
        }
        group
    }

    /// Decides whether a free sender takes another group. If this returns false, the sender is no longer counted and
    /// must end.
    pub(in crate::backend) fn keeps_sender(&mut self, max_senders: usize) -> bool {
        let is_needed = !self.waiting.is_empty() && self.senders <= max_senders;
        self.senders -= usize::from(!is_needed);
        is_needed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Has room for each number once.
    impl Group for Vec<u8> {
        type Call = u8;

        fn has_room_for(&self, call: &u8) -> bool {
            !self.contains(call)
        }

        fn add(&mut self, call: u8) {
            self.push(call);
        }
    }

    #[test]
    fn calls_wait_for_a_busy_sender_and_leave_in_order() {
        let mut grouping = Grouping::new();
        assert!(grouping.push(1, 1));
        assert_eq!(grouping.fill(Vec::new()), [1]);

        assert_eq!([2, 3, 2, 4].map(|call| grouping.push(call, 1)), [false; 4]);
        for group in [[2, 3], [2, 4]] {
            assert!(grouping.keeps_sender(1));
            assert_eq!(grouping.fill(Vec::new()), group);
        }

        assert!(!grouping.keeps_sender(1));
        assert!(grouping.push(5, 1));
    }

    #[test]
    fn a_sender_beyond_the_limit_ends_but_the_last_one_does_not() {
        let mut grouping = Grouping::new();
        assert!(grouping.push(1, 1));
        grouping.push_with_extra_sender(2);
        assert_eq!([(); 2].map(|()| grouping.keeps_sender(1)), [false, true]);
    }
}
