//! Locks on etcd and ZooKeeper, shared with etcd's Go client, etcdctl, Curator and kazoo.

mod elections;
mod exclusive;
mod mutexes;
mod shared;
mod shared_object;

/// Makes a module of tests for one of the peer's objects. Each test gets a name of its own to lock.
///
/// The arguments are the module's name, the peer's library, and the kind of object in the peer's protocol. The cases
/// follow as `file::{case, ..}`. Every object also gets the three cases that are named here.
macro_rules! cases {
    ($module:ident, $library:ident, $object:literal: $($file:ident::{$($case:ident),+}),*) => {
        mod $module {
            cases!(@each $library, $object, exclusive: both_sides_exclude_wake_and_keep_order,
                a_waiter_that_leaves_lets_no_later_one_in, racing_holders_never_overlap);
            $(cases!(@each $library, $object, $file: $($case),+);)*
        }
    };
    (@each $library:ident, $object:literal, $file:ident: $($case:ident),+) => {$(
        #[tokio::test]
        async fn $case() {
            let name = concat!(module_path!(), "::", stringify!($case));
            let library = lockkeeper_interop::consensus::Library::$library;
            crate::$file::$case(crate::shared_object::SharedObject::new(library, $object, name).await).await;
        }
    )+};
}

mod go {
    cases!(mutex, Go, "mutex":
        exclusive::{attempts_fail_only_while_the_other_side_holds},
        mutexes::{a_killed_peer_frees_the_lock, a_forced_unlock_wakes_the_next_peer, other_mutexes_exclude_the_peer,
            a_job_excludes_the_peer_only_while_it_runs, names_map_to_the_peers_paths,
            a_waiting_peer_follows_the_current_run_of_local_handoffs,
            a_forced_unlock_passes_a_run_of_local_handoffs_to_the_peer});
    cases!(election, Go, "election": elections::{both_sides_name_the_same_leader, a_new_proclamation_keeps_the_leader});
}

mod etcdctl {
    cases!(lock, Etcdctl, "mutex":
        mutexes::{a_killed_peer_frees_the_lock, a_forced_unlock_wakes_the_next_peer, other_mutexes_exclude_the_peer,
            a_job_excludes_the_peer_only_while_it_runs, names_map_to_the_peers_paths,
            a_waiting_peer_follows_the_current_run_of_local_handoffs,
            a_forced_unlock_passes_a_run_of_local_handoffs_to_the_peer});
    cases!(elect, Etcdctl, "election": elections::{both_sides_name_the_same_leader});
}

mod curator {
    cases!(mutex, Curator, "mutex":
        exclusive::{attempts_fail_only_while_the_other_side_holds},
        mutexes::{a_killed_peer_frees_the_lock, a_forced_unlock_wakes_the_next_peer, other_mutexes_exclude_the_peer,
            a_job_excludes_the_peer_only_while_it_runs, names_map_to_the_peers_paths,
            a_waiting_peer_follows_the_current_run_of_local_handoffs,
            a_forced_unlock_passes_a_run_of_local_handoffs_to_the_peer});
    cases!(read_write_lock, Curator, "write":
        exclusive::{attempts_fail_only_while_the_other_side_holds},
        shared::{readers_share_but_do_not_overtake_a_writer, our_downgrade_admits_only_readers,
            their_downgrade_admits_only_readers, an_upgrade_respects_their_readers});
    cases!(semaphore, Curator, "permits":
        exclusive::{attempts_fail_only_while_the_other_side_holds},
        shared::{both_sides_count_the_same_permits, a_waiting_peer_holds_no_permit});
    cases!(leader_latch, Curator, "election": elections::{both_sides_name_the_same_leader});
    cases!(leader_selector, Curator, "selector": elections::{both_sides_name_the_same_leader});
}

mod kazoo {
    cases!(extra_lock_patterns, Kazoo, "mutex":
        exclusive::{attempts_fail_only_while_the_other_side_holds},
        mutexes::{a_killed_peer_frees_the_lock, a_forced_unlock_wakes_the_next_peer, other_mutexes_exclude_the_peer,
            a_job_excludes_the_peer_only_while_it_runs, an_unmodified_lock_is_respected_but_ignores_ours});
    cases!(subclass, Kazoo, "subclass": mutexes::{curator_shares_the_same_queue});
}
