//! Decides from the lookups of a host name when to ask where it leads, and whether to move there.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::backend::redis::endpoint::{Master, STALE_FOR};
use crate::base::random::{HashMap, HashSet};

pub(super) const LOOKUP_INTERVAL: Duration = Duration::from_secs(2);

/// So many lookups in a row must lack a master. Fewer could come from caches that disagree for a moment.
const MISSES_TO_MOVE: u64 = 3;

/// After so many, the keeper even moves to a former master.
///
/// The name has then really moved back, and all new processes follow it. A keeper that stayed would grant beside them
/// for good.
const MISSES_TO_RETURN: u64 = STALE_FOR.as_secs() / LOOKUP_INTERVAL.as_secs();

/// The aliases are forgotten every ten minutes, because an address can pass to another server.
const LOOKUPS_PER_ALIAS: u64 = 10 * 60 / LOOKUP_INTERVAL.as_secs();

type RunId = Arc<str>;

/// What a keeper remembers of its lookups.
#[derive(Default)]
pub(super) struct MoveRule {
    lookups: u64,
    /// The master that the latest lookups have lacked, and their number.
    misses: Option<(RunId, u64)>,
    /// Further addresses of the masters in use.
    aliases: HashMap<SocketAddr, RunId>,
    /// The masters that the keeper has moved away from.
    left: HashSet<RunId>,
}

impl MoveRule {
    /// Notes the addresses of a lookup. `in_use` has the master of each open connection, the oldest first.
    ///
    /// Returns a master that the name no longer leads to, if it is time to ask the server at those addresses.
    pub(super) fn note_lookup<'a>(&mut self, addresses: &[SocketAddr], in_use: &'a [Master]) -> Option<&'a Master> {
        self.lookups += 1;
        if self.lookups.is_multiple_of(LOOKUPS_PER_ALIAS) {
            self.aliases.clear();
        }

        let earlier = self.misses.take();
        let is_named = |master: &Master| addresses.iter().any(|address| self.leads_to(*address, master, in_use));
        let missed = in_use.iter().find(|master| !is_named(master))?;

        let misses = match earlier {
            Some((run_id, misses)) if run_id == missed.run_id => misses + 1,
            _ => 1,
        };
        self.misses = Some((Arc::clone(&missed.run_id), misses));
        misses.is_multiple_of(MISSES_TO_MOVE).then_some(missed)
    }

    fn leads_to(&self, address: SocketAddr, master: &Master, in_use: &[Master]) -> bool {
        let is_connected_there = |other: &Master| other.address == address && other.run_id == master.run_id;
        in_use.iter().any(is_connected_there) || self.aliases.get(&address) == Some(&master.run_id)
    }

    /// Notes that the name leads to `found` instead of `missed`. Returns whether the keeper must move there.
    pub(super) fn note_found(&mut self, missed: &Master, found: &Master) -> bool {
        if found.run_id == missed.run_id {
            self.aliases.insert(found.address, Arc::clone(&found.run_id));
            return false;
        }

        let may_be_stale = (self.misses.as_ref()).is_none_or(|(_, misses)| *misses < MISSES_TO_RETURN);
        if may_be_stale && self.is_former(found, missed) {
            return false;
        }

        self.left.remove(&found.run_id);
        self.left.insert(Arc::clone(&missed.run_id));
        true
    }

    /// Whether `found` was the master before `current`. If one was promoted from the other, that decides.
    fn is_former(&self, found: &Master, current: &Master) -> bool {
        !found.was_replica_of(current) && (current.was_replica_of(found) || self.left.contains(&found.run_id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn master(run_id: &str, port: u16) -> Master {
        Master {
            address: SocketAddr::from(([127, 0, 0, 1], port)),
            run_id: run_id.into(),
            history: None,
            former_history: None,
        }
    }

    /// A keeper with one connection.
    struct Follower {
        rule: MoveRule,
        on: Master,
        questions: usize,
    }

    impl Follower {
        fn on(master: &Master) -> Self {
            Self {
                rule: MoveRule::default(),
                on: master.clone(),
                questions: 0,
            }
        }

        fn look_up(&mut self, named: &Master, times: u64) {
            for _ in 0..times {
                let in_use = [self.on.clone()];
                let Some(missed) = self.rule.note_lookup(&[named.address], &in_use) else {
                    continue;
                };

                self.questions += 1;
                if self.rule.note_found(missed, named) {
                    self.on = named.clone();
                }
            }
        }
    }

    #[test]
    fn only_three_lookups_in_a_row_move_the_keeper() {
        let (old, new) = (master("old", 1), master("new", 2));
        let mut keeper = Follower::on(&old);

        keeper.look_up(&new, 2);
        keeper.look_up(&old, 1);
        keeper.look_up(&new, 2);
        assert_eq!(keeper.questions, 0);

        keeper.look_up(&new, 1);
        assert_eq!(keeper.on.run_id, new.run_id);
    }

    #[test]
    fn a_former_master_needs_five_minutes_without_another_answer() {
        let (old, new) = (master("old", 1), master("new", 2));
        let mut keeper = Follower::on(&old);
        keeper.look_up(&new, 3);

        keeper.look_up(&old, 149);
        keeper.look_up(&new, 1);
        keeper.look_up(&old, 149);
        assert_eq!(keeper.on.run_id, new.run_id);

        keeper.look_up(&old, 1);
        assert_eq!(keeper.on.run_id, old.run_id);
    }

    #[test]
    fn a_former_master_that_was_promoted_again_is_followed_at_once() {
        let promoted = |run_id, port, former: &str, history: &str| Master {
            history: Some(history.into()),
            former_history: Some(former.into()),
            ..master(run_id, port)
        };
        let mut keeper = Follower::on(&promoted("a", 1, "0", "1"));
        keeper.look_up(&promoted("b", 2, "1", "2"), 3);
        assert_eq!(&*keeper.on.run_id, "b");

        keeper.look_up(&promoted("a", 1, "2", "3"), 3);

        assert_eq!(&*keeper.on.run_id, "a");
    }

    #[test]
    fn each_address_of_a_rotation_is_asked_at_most_once_in_ten_minutes() {
        let addresses = [1, 2, 3, 4].map(|port| master("same", port));
        let mut keeper = Follower::on(&addresses[0]);

        for address in addresses.iter().cycle().take(59) {
            keeper.look_up(address, 5);
        }

        assert_eq!(keeper.questions, 3);
    }

    #[test]
    fn an_alias_that_has_passed_to_another_master_is_followed_in_the_end() {
        let mut keeper = Follower::on(&master("old", 1));
        keeper.look_up(&master("old", 2), 3);

        keeper.look_up(&master("new", 2), LOOKUPS_PER_ALIAS);

        assert_eq!(&*keeper.on.run_id, "new");
    }

    #[test]
    fn one_known_address_among_several_is_enough() {
        let in_use = [master("same", 1), master("same", 2)];
        let addresses = [master("", 3).address, in_use[1].address];
        let mut rule = MoveRule::default();

        for _ in 0..10 {
            assert!(rule.note_lookup(&addresses, &in_use).is_none());
        }
    }
}
