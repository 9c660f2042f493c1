//! Lets concurrent calls share a request, which the servers store with one disk write.
//!
//! A limited number of *senders* have one request in flight each. The calls that arrive meanwhile wait, and leave as a
//! *group* with the next free sender. So a lone call never waits, and groups grow with the load. Each user of this
//! module says which calls may share a request, and runs the senders' tasks.

use std::collections::VecDeque;

/// How many calls a group passes at most. It bounds the work for each request.
const MAX_PASSED: usize = 1_024;

/// The calls of one request.
pub(super) trait Group {
    type Call;

    /// An empty group must have room for any call.
    fn has_room_for(&self, call: &Self::Call) -> bool;

    /// Whether later calls may join the group, although it has no room for this one.
    fn may_pass(&self, _call: &Self::Call) -> bool {
        false
    }

    fn add(&mut self, call: Self::Call);
}

/// The calls that wait for a sender, and the number of senders.
#[derive(Debug)]
pub(super) struct Grouping<C> {
    pub(super) waiting: VecDeque<C>,
    senders: usize,
}

impl<C> Grouping<C> {
    pub(super) const fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            senders: 0,
        }
    }

    /// Adds a call. Returns true if there were fewer than `max_senders`, and the caller must start another.
    pub(super) fn push(&mut self, call: C, max_senders: usize) -> bool {
        self.waiting.push_back(call);
        let needs_sender = self.senders < max_senders;
        self.senders += usize::from(needs_sender);
        needs_sender
    }

    /// Moves the oldest calls into a group, in order, up to the first that it can neither take nor pass.
    pub(super) fn fill<G: Group<Call = C>>(&mut self, mut group: G) -> G {
        let mut passed = 0;
        while let Some(next) = self.waiting.get(passed) {
            if group.has_room_for(next) {
                self.waiting.remove(passed).into_iter().for_each(|call| group.add(call));
            } else if passed < MAX_PASSED && group.may_pass(next) {
                passed += 1;
            } else {
                break;
            }
        }
        group
    }

    /// Whether a sender that has its reply sends another group. Otherwise it must end.
    pub(super) fn keeps_sender(&mut self, max_senders: usize) -> bool {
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
        assert!(grouping.push(1, 1) && grouping.push(2, usize::MAX));
        assert_eq!([(); 2].map(|()| grouping.keeps_sender(1)), [false, true]);
    }
}
