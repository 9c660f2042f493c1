//! Generates steps on one name that only fair waiters use, so that a queue forms and advances.

use std::sync::Arc;

use super::{Moves, Owner, PROCESS, Step};
use crate::engine::{Acquire, EntryRequest, IfBusy, Release};

/// Waiters of two processes, of which most accept a hand-off, and two with Redisson's ids. The first two do not
/// subscribe. A Lockkeeper waiter's id is `<process>:<19 digits>`, and then `:<TTL>` if it accepts a hand-off.
pub(crate) fn fair_waiters() -> [Owner; 7] {
    [
        "a-java-waiter:18",
        "other:5000000000000000001:9000",
        "other:5000000000000000002:2000",
        &format!("{PROCESS}:5000000000000000003:40000"),
        &format!("{PROCESS}:5000000000000000004:9000"),
        &format!("{PROCESS}:5000000000000000005"),
        "a-java-waiter:17",
    ]
    .map(Owner::from_text)
}

impl Moves {
    pub(super) fn fair_step(&mut self) -> Step {
        let index = self.targets.len() - 1;
        let target = Arc::clone(&self.targets[index]);
        let owner = self.random.choice(fair_waiters()).expect("there are waiters");

        // Of twelve steps, three are the holder's release, two any waiter's release, six a wait, and one a try.
        let what = self.random.u32(0..12);
        if what < 5 {
            let holder = self.granted.get(&index).filter(|_| what < 3);
            return Step::Release(Release::new(&target, holder.unwrap_or(&owner)));
        }

        Step::Acquire(Acquire {
            if_busy: IfBusy {
                entry: (what < 11).then(|| EntryRequest {
                    grace_ms: [1, 5_000, 200_000][self.random.usize(0..3)],
                }),
                ..IfBusy::GIVE_UP
            },
            head_grace_ms: [2_000, 200_000][self.random.usize(0..2)],
            ..Acquire::new(&target, &owner, 60_000)
        })
    }
}
