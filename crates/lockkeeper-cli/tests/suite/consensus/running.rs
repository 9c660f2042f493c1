//! Tests `run` and `elect` on the stores with sessions, including what happens when the session ends.

use std::time::Instant;

use lockkeeper::Keeper;
use lockkeeper_testkit::wait_until;

use super::*;
use crate::console::fixture::{Console, TIMEOUT};
use crate::console::watching::{next_change, start_watch};

#[test(multi_thread, wire = SessionStore::ALL)]
async fn every_kind_of_lock_excludes_names_its_holder_and_can_be_unlocked(store: SessionStore) {
    let url = fresh_url(store).await;

    for (name, holder_args, rival_args) in [
        ("a/b", "--as mutex", "--as fair"),
        // Each locks two names, and they have only "multi" in common.
        ("multi", "--all other", "--all another"),
        ("read", "--as read", "--as write"),
        ("write", "--as write", "--as read"),
        ("permit", "--as permit --permits 1", "--as permit"),
    ] {
        let mut holder = start_holding(&url, &format!("run {holder_args} {name}")).await;
        let pid = format!("(pid {})", holder.pid());
        let rival = format!("run --wait 0 {rival_args} {name} -- true");

        // The rival is excluded. Its error and `ls` name the holder.
        assert_contains(&assert_exit(exit::NOT_ACQUIRED, &url, &rival), &pid);
        assert_contains(&assert_exit(0, &url, &format!("ls {name}")), &pid);

        // A forced unlock lets the rival in, and the holder reports the loss when it ends.
        assert_contains(&assert_exit(0, &url, &format!("unlock --force {name}")), &pid);
        assert_exit(0, &url, &rival);

        holder.close_input();
        assert_eq!(wait_for_exit_code(holder).await, Some(exit::LOST), "{name}");
    }

    // Only Redis has layouts.
    assert_contains(
        &assert_exit(exit::USAGE, &url, "run --layout plain job -- true"),
        "Redis",
    );
}

#[test(multi_thread, stores = SessionStore::ALL)]
async fn unlocking_a_writer_spares_the_readers_that_waited(store: SessionStore) {
    let url = fresh_url(store).await;
    let _writer = start_holding(&url, "run --as write prices").await;
    let mut reader = start(&url, "run --as read prices");

    wait_until("the reader waits", TIMEOUT, async || {
        show(&url, "prices")["waiters"].is_array()
    })
    .await;
    let waiter = show(&url, "prices")["waiters"][0]["owner"].take();

    assert_exit(0, &url, "unlock --force prices");
    assert_eq!(show(&url, "prices")["holders"][0]["owner"], waiter);

    reader.close_input();
    assert_eq!(wait_for_exit_code(reader).await, Some(0));
}

#[test(multi_thread, timed = [Store::Etcd], long = [Store::ZooKeeper.into(), SessionStore::Postgres])]
async fn a_killed_leader_is_replaced_after_its_lease(store: SessionStore) {
    let url = fresh_url(store).await;

    // A killed holder with a long lease, for comparison.
    let mut lasting = start_holding(&url, "run --lease 10m lasting").await;
    lasting.kill().unwrap();

    let mut leader = start(&url, "elect --lease 4s --candidate first chief");
    let term = wait_for_token(&mut leader).await;

    let mut standby = start(&url, "elect --once chief");
    wait_until("the standby waits", TIMEOUT, async || {
        show(&url, "chief")["waiters"].is_array()
    })
    .await;

    let found = show(&url, "chief");
    assert_eq!(found["holders"][0]["candidate"], "first", "{found}");
    assert_eq!(found["token"], term, "{found}");

    leader.kill().unwrap();
    let killed = Instant::now();
    assert!(wait_for_token(&mut standby).await > term, "the token fell");

    // The bound is generous for a lease of 4 s, but below the default lease of 30 s.
    assert!(killed.elapsed().as_secs() < 20, "the default lease was used");
    assert_eq!(show(&url, "lasting")["state"], "held", "a long lease lasts");

    standby.close_input();
    assert_eq!(wait_for_exit_code(standby).await, Some(0));
}

#[test(multi_thread, timed = [SessionStore::Postgres], long = Store::ALL)]
async fn the_command_is_stopped_when_the_server_goes_silent(store: SessionStore) {
    let (url, relay) = relayed_url(store).await;
    let holder = start_holding(&url, "run --lease 3s job").await;

    relay.hold();
    assert_eq!(wait_for_exit_code(holder).await, Some(exit::LOST));
}

#[test(multi_thread, stores = [SessionStore::Postgres], long = Store::ALL)]
async fn an_orderly_end_leaves_the_mark_but_no_session(store: SessionStore) {
    match store {
        SessionStore::Postgres => {
            let server = PostgresServer::start().await;
            let sessions = async || server.sql("SELECT id FROM lockkeeper.session").await.len();

            // The doctor objects to the test server, which does not sync its writes.
            run_commands_to_their_end(&server.url(), exit::BROKEN).await;
            assert_only_a_guard_keeps_a_session(&server.url(), sessions).await;
        }
        SessionStore::Consensus(store) => {
            let ensemble = Ensemble::start(store, 1).await;
            let sessions = async || match store {
                // One line is the heading. The job's mark and its count of tries have a lease each.
                Store::Etcd => etcdctl(&ensemble, "lease list").lines().count() - 3,
                // ZooKeeper's dump lists each session on a line that begins with a tab and its id.
                Store::ZooKeeper => ensemble.ask(0, "dump").await.matches("\n\t0x").count(),
            };

            // The doctor warns of the single member.
            run_commands_to_their_end(&ensemble.url(), exit::WEAKENED).await;
            assert_only_a_guard_keeps_a_session(&ensemble.url(), sessions).await;
        }
    }
}

/// Runs a job and the other subcommands, and lets each exit normally. Checks that the job's mark remains.
async fn run_commands_to_their_end(url: &str, doctor_code: i32) {
    // With a lease of ten minutes, a session that the CLI fails to close cannot expire during the test.
    let job = "run --lease 10m --once-per 400d job -- true";
    for line in [
        job,
        "elect --lease 10m --once chief -- true",
        "show job",
        "ls",
        "unlock --force other",
    ] {
        assert_exit(0, url, line);
    }

    // The job has run, so a second call succeeds in silence.
    assert_eq!(assert_exit(0, url, job), "");
    assert_exit(doctor_code, url, "doctor");

    // `watch` lists the job, so its mark has outlasted the session that wrote it.
    let mut watch = start_watch(url, &["--json"]);
    assert_eq!(next_change(&mut watch).await.1["kind"], "job");

    for process in [watch, Console::at(url, &[], &[]).await.process] {
        process.terminate();
        assert_eq!(wait_for_exit_code(process).await, Some(0));
    }
}

/// Checks that the CLI has left no session, and that a dropped keeper's session lasts exactly as long as its guard.
async fn assert_only_a_guard_keeps_a_session(url: &str, sessions: impl AsyncFn() -> usize) {
    let lease = lockkeeper::Lease::renewed(std::time::Duration::from_mins(10));
    let mutex = Keeper::connect(url).await.unwrap().mutex("kept").lease(lease);
    let guard = mutex.lock().await.unwrap();

    drop(mutex);
    wait_until("one session is left", TIMEOUT, async || sessions().await == 1).await;
    assert_eq!(show(url, "kept")["state"], "held");

    drop(guard);
    wait_until("no session is left", TIMEOUT, async || sessions().await == 0).await;
}
