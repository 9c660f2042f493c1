//! The host name of a `redis://` URL lists two masters at once.

use std::assert_matches;
use std::time::Duration;

use lockkeeper::{Error, HoldState, LossReason};
use lockkeeper_redis_model::{DataKept, Deployment, Entrance, Fault, NodeId, Request, Restart, Step, Topology};
use tokio::time::{sleep, timeout};

use super::host_names::{NEW, OLD, keeper_on, locks_on, moved_keeper, unrelated_masters, wait_for_move};
use crate::fixture::{Client, Model, Setup, Warnings, hourly, ms, runs, secs, timed};

const THIRD: NodeId = 2;

/// Why the replication ids do not show a promotion.
#[derive(Clone, Copy, Debug)]
enum Obscurity {
    BacklogExpired,
    StatisticsReset,
    SecondPromotion,
    Restart,
}

const OBSCURITIES: [Obscurity; 4] = [
    Obscurity::BacklogExpired,
    Obscurity::StatisticsReset,
    Obscurity::SecondPromotion,
    Obscurity::Restart,
];

impl Obscurity {
    /// Promotes [`NEW`]. Afterwards both masters have been up for over a minute.
    async fn promote(self, model: &Model) {
        match self {
            Self::BacklogExpired | Self::StatisticsReset | Self::Restart => {}
            Self::SecondPromotion => {
                model.promote(THIRD);
                model.demote(NEW, THIRD);
                sleep(secs(5)).await;
            }
        }
        model.promote(NEW);
        match self {
            Self::Restart => model.restart(NEW, DataKept::All),
            Self::StatisticsReset => model.reset_statistics(NEW),
            Self::BacklogExpired | Self::SecondPromotion => {}
        }

        let has_to_expire = matches!(self, Self::BacklogExpired);
        sleep(if has_to_expire { secs(3_700) } else { secs(70) }).await;
    }
}

#[track_caller]
fn assert_standoff<T: std::fmt::Debug>(result: &Result<T, Error>) {
    assert_matches!(result, Err(error) if error.to_string().contains("two masters"));
}

async fn assert_acquires_nothing(client: &Client) {
    assert_standoff(&client.mutex("tried").try_lock().await);
}

fn is_probe(request: &Request) -> bool {
    request.is("SET") && request.words[1].starts_with(b"lockkeeper_probe:")
}

#[test(paused, model = OBSCURITIES)]
async fn neither_master_is_used_until_one_is_demoted(obscurity: Obscurity) {
    let model = Model::new(Setup::HostName, 2);
    let holder = keeper_on(&model, OLD).await;
    obscurity.promote(&model).await;
    let guard = holder.mutex("seat").lock().await.unwrap();

    model.point_name(&[NEW, OLD]);
    let newcomer = model.connect_lazy("");
    assert_standoff(&newcomer.mutex("seat").try_lock().await);
    let reason = timeout(secs(7), guard.lost()).await.unwrap();
    assert_matches!(reason, LossReason::RenewalFailed(error) if error.to_string().contains("demote one"));

    sleep(secs(900)).await;
    for client in [&holder, &newcomer] {
        assert_acquires_nothing(client).await;
    }
    model.demote(OLD, NEW);
    for client in [&holder, &newcomer] {
        assert!(locks_on(&model, client, NEW).await);
    }
}

#[test(paused)]
async fn a_keeper_that_has_seen_the_promotion_goes_on_after_the_ids_are_gone() {
    let model = Model::new(Setup::HostName, 1);
    let moved = moved_keeper(&model).await;
    model.point_name(&[NEW, OLD]);
    let later = model.connect("").await.unwrap();
    let guards = [moved.mutex("a").lock().await, later.mutex("b").lock().await];

    model.reset_statistics(NEW);
    sleep(secs(3_700)).await;

    for (client, guard) in [moved, later].iter().zip(guards) {
        assert_eq!(guard.unwrap().state(), HoldState::Held);
        assert!(locks_on(&model, client, NEW).await);
    }
    assert_acquires_nothing(&model.connect_lazy("")).await;
}

/// Each has left the master that the other uses.
#[test(paused)]
async fn a_move_between_unrelated_masters_does_not_order_them() {
    let model = unrelated_masters();
    let mut clients = Vec::new();
    for (from, to) in [(OLD, NEW), (NEW, OLD)] {
        let process = model.next_process() + 1;
        model.begin(Fault::ResolverSays(process, vec![from]));
        let client = model.connect("").await.unwrap();
        model.begin(Fault::ResolverSays(process, vec![to]));
        wait_for_move(&model, &client, to).await;
        clients.push(client);
    }

    model.point_name(&[OLD, NEW]);
    model.heal();
    sleep(secs(3)).await;

    for client in &clients {
        assert_acquires_nothing(client).await;
    }
}

#[test(paused)]
async fn a_predecessor_that_was_promoted_again_is_a_rival() {
    let model = Model::new(Setup::HostName, 2);
    let client = moved_keeper(&model).await;

    model.promote(THIRD);
    model.demote(OLD, THIRD);
    sleep(secs(10)).await;
    model.begin(Fault::ResolverSays(model.next_process() + 1, vec![THIRD]));
    assert!(locks_on(&model, &model.connect("").await.unwrap(), THIRD).await);
    model.promote(OLD);
    model.point_name(&[NEW, OLD]);
    sleep(secs(3)).await;

    assert_acquires_nothing(&client).await;
}

/// Restarts the replica as a master, which the name then lists first.
fn forget_master(model: &Model, data: DataKept) {
    let restart = Restart {
        has_snapshot: true,
        forgets_master: true,
        ..Restart::keeping(data)
    };
    model.end(model.begin(Fault::Down(NEW, restart)));
    model.overflow_backlog(NEW);
    model.point_name(&[NEW, OLD]);
}

#[test(paused, model = [DataKept::Nothing, DataKept::Saved, DataKept::All])]
async fn a_replica_that_is_a_master_for_some_seconds_stops_only_new_keepers(data: DataKept) {
    let model = Model::new(Setup::HostName, 1);
    let warnings = Warnings::collect();
    model.point_name(&[OLD, NEW]);
    let holder = model.connect("").await.unwrap();
    let guard = holder.mutex("seat").lock().await.unwrap();
    let detached = holder
        .mutex("detached")
        .lock()
        .await
        .unwrap()
        .detach(secs(3_600))
        .await
        .unwrap();
    sleep(secs(3)).await;

    forget_master(&model, data);
    let newcomer = || model.connect_lazy("");
    let [mutex, of_detached] = ["free", "detached"].map(|name| newcomer().mutex(name));
    let job = hourly(&newcomer(), "job");
    let latch = newcomer().latch("latch");
    let demoting = async {
        assert_standoff(&newcomer().mutex("seat").try_lock().await);
        assert_standoff(&newcomer().mutex("seat").max_wait(secs(15)).lock().await);
        assert_standoff(&newcomer().mutex("seat").is_locked().await);
        assert_standoff(&newcomer().inspect("seat").await);
        assert_standoff(&newcomer().scan("*").unwrap().next().await);
        sleep(secs(30)).await;
        assert!(locks_on(&model, &holder, OLD).await);
        model.demote(NEW, OLD);
    };
    let (locked, released, ran, counted, ()) = tokio::join!(
        mutex.lock(),
        of_detached.release(&detached),
        runs(&job),
        latch.try_set_count(1),
        demoting
    );

    assert!(locked.is_ok() && model.has(OLD, "free"), "{locked:?}");
    assert!(released.is_ok() && !model.has(OLD, "detached"), "{released:?}");
    assert!(ran.unwrap() && counted.unwrap());
    assert_eq!(guard.state(), HoldState::Held);
    assert_eq!(warnings.count("demote"), 0);
}

/// The keeper's own master is the one that is listed first.
#[test(paused, model = [[OLD, NEW], [NEW, OLD]])]
async fn a_master_that_crashes_in_a_loop_keeps_a_call_waiting_for_only_a_minute(listed: [NodeId; 2]) {
    let model = Model::new(Setup::HostName, 1);
    forget_master(&model, DataKept::Nothing);
    model.point_name(&listed);
    let crashing = async {
        for _ in 0..10 {
            sleep(secs(20)).await;
            model.restart(NEW, DataKept::Nothing);
        }
    };

    let mutex = model.connect_lazy("").mutex("seat");
    let ((locked, took), ()) = tokio::join!(timed(mutex.lock()), crashing);

    assert_matches!(locked, Err(error) if error.to_string().contains("demote one"));
    assert!((secs(60)..secs(72)).contains(&took), "{took:?}");
}

#[test(paused)]
async fn closed_connections_do_not_make_a_young_master_a_rival() {
    let model = Model::new(Setup::HostName, 1);
    let client = keeper_on(&model, OLD).await;
    sleep(secs(5)).await;
    forget_master(&model, DataKept::Nothing);
    model.point_name(&[OLD, NEW]);

    for _ in 0..5 {
        sleep(secs(3)).await;
        model.kill_clients(OLD);
        drop(client.mutex("tried").try_lock().await.unwrap());
    }
}

/// The read is sent again on a new connection, whose handshake takes the empty server for the restarted master.
#[test(paused)]
async fn a_read_that_is_sent_again_waits_for_the_survey() {
    let model = Model::new(Setup::HostName, 2);
    let client = keeper_on(&model, OLD).await;
    let _guard = client.mutex("seat").lock().await.unwrap();
    sleep(secs(5)).await;

    model.begin(Fault::Frozen(OLD));
    model.promote(THIRD);
    forget_master(&model, DataKept::Nothing);
    model.set_latency(client.process, THIRD, ms(150));
    model.point_name(&[NEW, THIRD]);

    let found = client.inspect("seat").await.map(|found| found.is_held());
    assert!(!matches!(found, Ok(false)));
}

#[test(paused)]
async fn an_old_master_that_returns_under_sentinel_causes_no_second_outage() {
    let model = Model::new(Setup::Headless, 1);
    let client = model.connect("").await.unwrap();
    assert!(locks_on(&model, &client, OLD).await);
    let crash = model.crash(OLD);
    wait_for_move(&model, &client, NEW).await;

    model.end(crash);

    for _ in 0..40 {
        drop(client.mutex("tried").try_lock().await.unwrap());
        sleep(ms(500)).await;
    }
    assert_eq!(model.master_of(OLD), Some(NEW));
}

/// The keepers of the master that has started first go on, so a hold on the other one is in danger.
#[test(paused)]
async fn of_two_young_masters_the_later_one_keeps_no_hold() {
    let model = unrelated_masters();
    let mut clients = Vec::new();
    for server in [OLD, NEW] {
        model.restart(server, DataKept::Nothing);
        model.begin(Fault::ResolverSays(model.next_process() + 1, vec![server]));
        clients.push(model.connect("").await.unwrap());
        sleep(secs(5)).await;
    }
    let guard = clients[1].mutex("seat").lock().await.unwrap();

    model.point_name(&[OLD, NEW]);
    model.heal();

    timeout(secs(7), guard.lost()).await.unwrap();
    assert!(locks_on(&model, &clients[0], OLD).await);
}

#[test(paused)]
async fn a_read_waits_for_the_move_to_a_promoted_master() {
    let model = Model::new(Setup::HostName, 1);
    model.promote(NEW);
    let _guard = keeper_on(&model, NEW).await.mutex("seat").lock().await.unwrap();
    model.point_name(&[OLD, NEW]);

    assert!(model.connect_lazy("").mutex("seat").is_locked().await.unwrap());
    assert!(model.connect_lazy("").inspect("seat").await.unwrap().is_held());
}

#[test(paused)]
async fn a_young_master_that_stays_ends_the_holds_after_its_first_minute() {
    let model = unrelated_masters();
    let client = keeper_on(&model, OLD).await;
    let guard = client.mutex("seat").lock().await.unwrap();

    model.restart(NEW, DataKept::Nothing);
    model.point_name(&[OLD, NEW]);

    let (_, took) = timed(guard.lost()).await;
    assert!((secs(59)..secs(64)).contains(&took), "{took:?}");
}

#[test(paused)]
async fn the_standoff_lasts_while_one_of_two_rivals_is_left() {
    let model = unrelated_masters();
    let client = keeper_on(&model, OLD).await;
    model.point_name(&[OLD, NEW, THIRD]);
    sleep(secs(3)).await;

    model.demote(NEW, OLD);

    assert_standoff(&client.mutex("name").max_wait(secs(60)).lock().await);
}

#[test(paused, model = [OLD, NEW])]
async fn the_master_that_stays_listed_is_used(kept: NodeId) {
    let model = unrelated_masters();
    let client = keeper_on(&model, OLD).await;
    model.point_name(&[OLD, NEW]);
    sleep(secs(30)).await;

    model.point_name(&[kept]);

    assert!(locks_on(&model, &client, kept).await, "no lock on the other meanwhile");
}

#[test(paused)]
async fn the_standoff_outlasts_failing_lookups_and_short_answers() {
    for short_answer in [&[][..], &[OLD]] {
        let model = unrelated_masters();
        let client = keeper_on(&model, OLD).await;
        let length = if short_answer.is_empty() { 30 } else { 2 };

        for _ in 0..5 {
            model.point_name(&[OLD, NEW]);
            sleep(ms(2_050)).await;
            model.point_name(short_answer);
            assert_standoff(&client.mutex("name").max_wait(secs(length)).lock().await);
        }
    }
}

#[test(paused)]
async fn a_master_that_accepts_no_further_connection_is_not_trusted_beside_another() {
    let model = unrelated_masters();
    let client = keeper_on(&model, OLD).await;

    model.begin(Fault::OutOfConnections(OLD));
    model.point_name(&[OLD, NEW]);
    sleep(secs(3)).await;

    assert_acquires_nothing(&client).await;
}

#[test(paused)]
async fn a_predecessor_that_has_been_a_replica_is_a_rival() {
    let model = Model::new(Setup::HostName, 1);
    let client = moved_keeper(&model).await;

    model.demote(OLD, NEW);
    model.next(Step::FullCopy).await;
    model.promote(OLD);
    // Nothing shows this promotion any more.
    model.reset_statistics(OLD);
    model.point_name(&[NEW, OLD]);
    sleep(secs(3)).await;

    assert_acquires_nothing(&client).await;
}

#[test(paused)]
async fn a_predecessor_that_is_promoted_again_right_after_its_copy_is_followed() {
    let model = Model::new(Setup::HostName, 1);
    let client = moved_keeper(&model).await;
    model.point_name(&[NEW, OLD]);

    model.demote(OLD, NEW);
    model.next(Step::FullCopy).await;
    sleep(secs(3)).await;
    model.promote(OLD);
    sleep(secs(3)).await;

    assert!(locks_on(&model, &client, OLD).await);
}

#[test(paused)]
async fn a_job_that_finishes_beside_a_young_master_is_recorded() {
    let model = unrelated_masters();
    model.restart(NEW, DataKept::Nothing);
    let client = keeper_on(&model, OLD).await;

    let work = async |_| {
        model.point_name(&[OLD, NEW]);
        sleep(secs(5)).await;
        Ok::<_, Error>(())
    };
    let (ran, took) = timed(hourly(&client, "report").run(work)).await;

    assert!(ran.is_ok() && took < secs(6), "{ran:?} {took:?}");
}

#[test(paused)]
async fn beside_a_young_master_a_hold_can_be_detached_and_downgraded_but_not_upgraded() {
    let model = unrelated_masters();
    model.restart(NEW, DataKept::Nothing);
    let client = keeper_on(&model, OLD).await;
    let guard = client.mutex("detached").lock().await.unwrap();
    let writer = client.rwlock("downgraded").write().await.unwrap();

    model.point_name(&[OLD, NEW]);
    sleep(secs(3)).await;

    guard.detach(secs(600)).await.unwrap();
    let reader = writer.downgrade().await.unwrap();
    assert!(model.has(OLD, "detached"));
    assert_standoff(&reader.try_upgrade().await.map_err(Error::from));
}

#[test(paused)]
async fn a_master_that_was_listed_alone_is_compared_once_both_are() {
    let model = unrelated_masters();
    let client = keeper_on(&model, OLD).await;
    model.point_name(&[NEW]);
    sleep(ms(2_500)).await;

    model.point_name(&[NEW, OLD]);
    sleep(ms(2_100)).await;

    assert_acquires_nothing(&client).await;
}

#[test(paused)]
async fn a_keeper_that_only_reads_writes_a_probe_only_beside_a_second_master() {
    let model = Model::new(Setup::Headless, 2);
    let client = model.connect("").await.unwrap();
    sleep(secs(61)).await;
    client.inspect("seat").await.unwrap();
    assert_eq!(model.count_since(Duration::ZERO, is_probe), 0);

    forget_master(&model, DataKept::Nothing);

    assert_standoff(&model.connect_lazy("").inspect("seat").await);
    assert!(model.count_since(Duration::ZERO, is_probe) > 0);
}

#[test(paused)]
async fn masters_that_refuse_info_are_believed() {
    let model = unrelated_masters();
    model.point_name(&[OLD, NEW]);
    for server in [OLD, NEW] {
        model.begin(Fault::Refuses(server, "INFO"));
    }
    let client = model.connect("").await.unwrap();

    let (guard, took) = timed(client.mutex("seat").lock()).await;
    sleep(secs(60)).await;

    assert!(took < ms(100), "{took:?}");
    assert_eq!(guard.unwrap().state(), HoldState::Held);
}

#[test(paused)]
async fn without_a_proof_there_is_no_lock() {
    type Restriction = fn(NodeId) -> Fault;
    let faults: [(Restriction, bool); 4] = [
        (|server| Fault::ForbidsKeys(server, "lockkeeper_probe:{"), false),
        (|server| Fault::ForbidsKeys(server, "lockkeeper_probe:"), true),
        (|server| Fault::Refuses(server, "SET"), true),
        (|server| Fault::Refuses(server, "PEXPIRE"), true),
    ];
    for (fault, names_permission) in faults {
        let model = unrelated_masters();
        let holder = keeper_on(&model, OLD).await;
        let guard = holder.mutex("seat").lock().await.unwrap();
        for server in [OLD, NEW] {
            model.begin(fault(server));
        }

        model.point_name(&[NEW, OLD]);

        let tried = model.connect("").await.unwrap().mutex("seat").try_lock().await;
        assert_standoff(&tried);
        assert_eq!(tried.unwrap_err().to_string().contains("+pexpire"), names_permission);
        timeout(secs(7), guard.lost()).await.unwrap();
    }
}

#[test(paused)]
async fn a_short_call_stops_waiting_for_a_silent_address_but_not_for_a_comparison() {
    for wait in [ms(100), ms(500), secs(1)] {
        let model = unrelated_masters();
        model.begin(Fault::Frozen(THIRD));
        let lock = async || model.connect_lazy("").mutex("seat").max_wait(wait).lock().await;

        model.point_name(&[OLD, THIRD]);
        lock().await.unwrap().unlock().await.unwrap();
        model.point_name(&[OLD, THIRD, NEW]);
        lock().await.unwrap_err();
    }
}

/// The attempt then also needs the time to excuse that replica.
#[test(paused)]
async fn a_short_call_gets_a_free_lock_beside_a_listed_replica_that_is_frozen() {
    let model = Model::new(Setup::HostName, 1);
    model.point_name(&[OLD, NEW]);
    model.begin(Fault::Frozen(NEW));
    sleep(secs(30)).await;

    for wait in [ms(1_500), secs(1), ms(750), ms(500)] {
        let locked = model
            .connect_lazy("")
            .mutex(format!("{wait:?}"))
            .max_wait(wait)
            .lock()
            .await;
        assert!(locked.is_ok(), "{wait:?} {locked:?}");
    }
}

#[test(paused)]
async fn a_call_without_a_limit_waits_for_a_slow_rival_whatever_its_response_timeout() {
    let model = unrelated_masters();
    model.point_name(&[OLD, NEW]);
    let client = model.connect_lazy("response-timeout=200ms");
    model.set_latency(client.process, NEW, ms(30));

    assert_standoff(&client.mutex("seat").lock().await);
}

#[test(paused)]
async fn a_name_with_one_address_costs_no_more_than_the_address() {
    let [by_name, by_address] = [Setup::HostName, Setup::Server].map(async |setup| {
        let model = Model::of(setup, Deployment::new(Topology::Standalone, 0), 1);
        let (guard, took) = timed(model.connect_lazy("").mutex("seat").lock()).await;
        sleep(secs(5)).await;
        drop(guard);
        (took, model.count_since(Duration::ZERO, |_| true))
    });

    assert_eq!(by_name.await, by_address.await);
}

#[test(paused)]
async fn a_dead_or_silent_address_delays_only_the_first_acquire_by_a_second_at_most() {
    let dead = Fault::Down(NEW, Restart::keeping(DataKept::All));
    for (fault, limit) in [(dead, ms(100)), (Fault::Frozen(NEW), ms(1_100))] {
        let model = unrelated_masters();
        model.begin(fault.clone());
        model.point_name(&[OLD, NEW]);
        let client = model.connect_lazy("");

        let (first, took) = timed(client.mutex("first").try_lock()).await;
        assert!(first.is_ok() && took < limit, "{fault:?} {took:?}");
        let (is_there, took) = timed(locks_on(&model, &client, OLD)).await;
        assert!(is_there && took < ms(50), "{fault:?} {took:?}");
        assert_eq!(model.attempts(&client, Entrance::Node(NEW)), 1, "{fault:?}");
    }
}

#[test(paused)]
async fn a_silent_address_does_not_hide_a_rival_from_a_new_process() {
    let model = unrelated_masters();
    model.begin(Fault::Frozen(THIRD));
    model.point_name(&[OLD, THIRD, NEW]);

    assert_acquires_nothing(&model.connect_lazy("")).await;
}
