//! Lost, late and slow requests, outages, and an overloaded server.

use std::assert_matches;

use lockkeeper::simulation::{CallKind, Fault, Matcher};
use lockkeeper::{Effect, Error, HoldState, Lease, Refusal};
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::{Cluster, LEASE, NAME, reads, wait_for_takeover, writes};
use crate::fixture::{duration_of, ms, secs, soon, spawn, timed};

const FAULTS: [Fault; 8] = [
    Fault::Lose,
    Fault::LoseReply,
    Fault::DelayRequest(secs(5)),
    Fault::DelayReply(secs(5)),
    Fault::Repeat(secs(5)),
    Fault::RefuseConnection,
    Fault::ResetAfterRequest,
    Fault::ResetInsteadOfReply,
];

/// Two terms in a row take about a dozen requests. Each of them suffers the fault in one run.
#[test(paused, model = FAULTS)]
async fn one_faulty_request_costs_no_term_and_leaves_no_holder(fault: Fault) {
    for number in 1.. {
        let cluster = Cluster::new();
        let rule = cluster.network.on(Matcher::requests()).nth(number).inject(fault);
        let (_, leader) = cluster.leader().await;
        let (_, standby) = cluster.standby().await;
        let term = leader.term();

        sleep(secs(35)).await;
        assert_eq!(leader.term(), term, "request {number}");

        leader.resign().await.unwrap();
        assert!(wait_for_takeover(&leader, &standby).await < secs(4), "request {number}");
        assert!(standby.term() > term, "a token has fallen");

        standby.resign().await.unwrap();
        sleep(secs(10)).await;
        assert!(cluster.is_free(), "request {number}");

        // The run had fewer requests than this number, so each has had its fault.
        if rule.times_fired() == 0 {
            assert!(number > 10);
            return;
        }
    }
}

#[test(paused)]
async fn a_retried_acquire_gets_the_term_of_its_first_request() {
    let cluster = Cluster::new();
    let (link, election) = cluster.election();
    link.on(writes().containing("lockkeeper/term")).nth(1).lose_replies();

    let leadership = election.campaign().await.unwrap();

    assert_eq!(cluster.spec()["leaseTransitions"], 1);
    assert_eq!(election.leader().await.unwrap().unwrap().term, Some(leadership.token()));
    // The lease counts from the first request, which waited two seconds for its reply. Drift and margin take 1.3 more.
    assert!(leadership.remaining() < secs(27), "{:?}", leadership.remaining());
}

#[test(paused)]
async fn a_cancelled_acquire_cannot_run_late() {
    let cluster = Cluster::new();
    let (link, election) = cluster.election();
    let held = link.on(writes().containing("lockkeeper/term")).hold_requests();

    assert!(timeout(secs(1), election.campaign()).await.is_err());

    sleep(secs(600)).await;
    held.release();
    cluster.network.wait_until_idle().await;

    assert_eq!(held.times_fired(), 1, "{}", cluster.spec());
    assert!(cluster.is_free(), "{}", cluster.spec());
}

/// To *revoke* a cancelled acquire, the client first reads the Lease. Here the acquire runs and is answered while the
/// reply to that read is on its way.
#[test(paused)]
async fn a_cancelled_acquire_that_overtakes_its_revocation_is_released() {
    let cluster = Cluster::new();
    let (link, election) = cluster.election();
    let held = link.on(writes().containing("lockkeeper/term")).hold_requests();
    let campaign = spawn(async move { election.campaign().await });
    held.fired().await;

    let slow_read = link.on(reads()).nth(1).delay_replies(ms(100));
    campaign.abort();
    slow_read.fired().await;

    held.release();
    sleep(secs(1)).await;

    assert_eq!(cluster.spec()["leaseTransitions"], 1);
    assert!(cluster.is_free(), "{}", cluster.spec());
}

#[test(paused, model = [500_u16, 504, 200])]
async fn a_write_with_an_unclear_reply_is_revoked(status: u16) {
    let cluster = Cluster::new();
    let (_, election) = cluster.election();
    election.campaign().await.unwrap().unlock().await.unwrap();

    cluster.model.reply_with(CallKind::Commit, status, None, "{}");
    assert_eq!(election.try_campaign().await.unwrap_err().effect(), Effect::Possible);

    // The client gets time to revoke the write, and only then the server runs it after all.
    cluster.model.reply_normally();
    sleep(secs(5)).await;
    cluster.model.run_intercepted();

    assert_eq!(cluster.spec()["leaseTransitions"], 1);
    assert!(cluster.is_free(), "{}", cluster.spec());
}

#[test(paused)]
async fn a_restart_or_a_freeze_of_some_seconds_costs_no_term() {
    let cluster = Cluster::new();
    let (_, leader) = cluster.leader().await;
    let (_, standby) = cluster.standby().await;
    let term = leader.term();

    // Stops and freezes alternate. A round is no multiple of the renewal interval, so each begins at another phase.
    for round in 0..20 {
        match round % 2 {
            0 => cluster.network.stop(0),
            _ => cluster.network.freeze(0),
        }
        sleep(secs(12)).await;
        cluster.network.heal_all();
        sleep(ms(5_700)).await;
        assert_eq!(leader.term(), term);
        assert_eq!(standby.term(), None);
    }

    leader.resign().await.unwrap();
    assert!(
        wait_for_takeover(&leader, &standby).await <= ms(10),
        "the watch is back"
    );
}

#[test(paused, model = [Fault::Lose, Fault::LoseReply, Fault::RefuseConnection])]
async fn a_leader_that_is_cut_off_steps_down_first(fault: Fault) {
    let cluster = Cluster::new();
    let (link, leader) = cluster.leader().await;
    let (_, standby) = cluster.standby().await;

    let outage = link.on(Matcher::any()).inject(fault);
    wait_for_takeover(&leader, &standby).await;

    outage.remove();
    sleep(secs(20)).await;
    standby.resign().await.unwrap();
    wait_for_takeover(&standby, &leader).await;
}

#[test(paused)]
async fn a_server_that_answers_within_a_tenth_of_the_lease_costs_no_term() {
    let cluster = Cluster::new();
    let (_, leader) = cluster.leader().await;
    let term = leader.term();

    cluster.network.set_latency(LEASE / 20);
    let (_, standby) = cluster.standby().await;
    sleep(10 * LEASE).await;
    assert_eq!(leader.term(), term);

    leader.resign().await.unwrap();
    assert!(wait_for_takeover(&leader, &standby).await < LEASE);
}

#[test(paused)]
async fn the_shortest_lease_survives_a_silent_connection() {
    let cluster = Cluster::new();
    let (link, election) = cluster.election();
    let leadership = election.lease(Lease::renewed(secs(3))).campaign().await.unwrap();

    link.on(writes()).nth(1).black_hole();
    sleep(secs(10)).await;
    assert_eq!(leadership.state(), HoldState::Held);
}

#[test(paused)]
async fn a_silent_renewal_does_not_delay_another_election() {
    let cluster = Cluster::new();
    let (link, keeper) = cluster.process();
    let campaign = async |name| keeper.election(name).campaign().await.unwrap();
    let (_stuck, healthy) = tokio::join!(campaign("stuck"), campaign("healthy"));

    link.on(writes().named("stuck")).black_hole();

    // Both renewals were due after ten seconds. Without its own, `healthy` would have less than 20 seconds left.
    sleep(ms(10_100)).await;
    assert!(healthy.remaining() > secs(28), "{:?}", healthy.remaining());
}

#[test(paused)]
async fn a_candidate_sends_no_request_before_retry_after() {
    let cluster = Cluster::new();
    let (link, election) = cluster.election();

    // The server throttles the reads, with a `Retry-After` of four seconds.
    cluster.model.reply_with(CallKind::Read, 429, Some(4), "");
    let _candidacy = election.stand().unwrap();
    sleep(secs(20)).await;

    let sent: Vec<_> = link.log().iter().map(|call| call.at).collect();
    assert!(sent.len() >= 4, "{sent:?}");
    assert!(sent.is_sorted_by(|one, next| *one + secs(4) <= *next), "{sent:?}");
}

#[test(paused)]
async fn a_renewal_pauses_for_only_a_second() {
    let cluster = Cluster::new();
    let (link, leader) = cluster.leader().await;
    let term = leader.term();
    cluster.network.clear_log();

    // The server throttles the writes, with a `Retry-After` that is longer than the lease.
    cluster.model.reply_with(CallKind::Commit, 429, Some(32), "");
    sleep(secs(27)).await;
    let throttled = link.count(&writes());
    cluster.model.reply_normally();
    sleep(LEASE).await;

    assert!(throttled >= 10, "{throttled} renewals");
    assert_eq!(leader.term(), term);
    let sent: Vec<_> = link.log().iter().map(|call| call.at).collect();
    assert!(sent.is_sorted_by(|one, next| *one + secs(1) <= *next), "{sent:?}");
}

#[test(paused, model = [CallKind::Watch, CallKind::Read])]
async fn a_pause_for_other_requests_does_not_stop_the_renewals(kind: CallKind) {
    let cluster = Cluster::new();
    let (_, election) = cluster.election();
    let leadership = election.campaign().await.unwrap();

    cluster.model.reply_with(kind, 429, Some(30), "");
    let _second_candidate = election.stand().unwrap();
    sleep(3 * LEASE).await;
    assert_eq!(leadership.state(), HoldState::Held);
}

#[test(paused)]
async fn a_server_that_denies_requests_while_it_starts_is_waited_for() {
    let cluster = Cluster::new();
    let (_, election) = cluster.election();
    let leadership = election.campaign().await.unwrap();

    cluster.network.stop(0);
    drop(leadership);
    let campaign = spawn(async move { (election.campaign().await, election) });
    sleep(secs(2)).await;

    // A starting server denies every request until it has loaded the permissions.
    for kind in [CallKind::Read, CallKind::Commit] {
        cluster.model.reply_with(kind, 403, None, "");
    }
    cluster.network.start(0);
    sleep(secs(3)).await;
    cluster.model.reply_normally();

    let (leadership, election) = soon("the next term", campaign).await.unwrap();
    leadership.unwrap().unlock().await.unwrap();

    // Long after the outage, the same reply is a lasting error.
    sleep(LEASE).await;
    cluster.model.reply_with(CallKind::Read, 403, None, "");
    assert!(!election.campaign().await.unwrap_err().is_retryable());
}

#[test(paused)]
async fn an_overloaded_server_is_reported_as_such() {
    let cluster = Cluster::new();
    let (link, election) = cluster.election();
    cluster.model.reply_with(CallKind::Read, 429, None, "");

    let error = soon("the error", election.campaign()).await.unwrap_err();
    let is_throttled = matches!(error, Error::Refused { refusal, .. } if refusal == Refusal::TooManyClients);
    assert!(is_throttled, "{error}");
    assert!(error.is_retryable(), "{error}");
    // The client pauses for a second after each such reply, and gives up after ten.
    assert!(link.count(&reads()) <= 11);
}

#[test(paused)]
async fn a_call_ends_on_time_although_it_needs_several_requests() {
    let cluster = Cluster::new();
    let (_, election) = cluster.election();
    cluster.network.set_latency(ms(400));

    let (result, took) = timed(election.max_wait(secs(2)).campaign()).await;
    assert_matches!(result, Err(Error::Unreachable { .. }));
    assert_eq!(took, secs(2), "{took:?}");

    sleep(secs(10)).await;
    assert!(cluster.is_free(), "{}", cluster.spec());
}

/// The late reply shows the Lease before a renewal. It must not start the wait for that renewal again.
#[test(paused)]
async fn an_overtaken_reply_does_not_delay_the_takeover() {
    let cluster = Cluster::new();
    let (leader_link, _leader) = cluster.leader().await;
    let (link, election) = cluster.election();
    let mut standby = election.stand().unwrap();
    sleep(ms(9_500)).await;

    // This read is sent half a second before the leader's first renewal, and answered a second after it.
    link.on(reads()).nth(1).delay_replies(ms(1_500));
    election.leader().await.unwrap();
    leader_link.crash();

    // The lease counts from that renewal, so 29 seconds are left.
    let took = duration_of(standby.changed()).await;
    assert!(took < ms(29_100), "{took:?}");
}

#[test(paused)]
async fn an_election_goes_on_after_a_restore_has_lowered_the_versions() {
    let cluster = Cluster::new();
    let (link, leader) = cluster.leader().await;
    let (_, standby) = cluster.standby().await;
    let backup = cluster.model.back_up();
    sleep(10 * LEASE).await;

    link.crash();
    cluster.model.restore(backup);

    assert!(wait_for_takeover(&leader, &standby).await <= 2 * LEASE);
}

#[test(paused, model = [true, false])]
async fn a_standby_waits_out_the_holder_of_a_deleted_lease(may_watch: bool) {
    for is_cut_off in [false, true] {
        let cluster = Cluster::with_watch(may_watch);
        let (link, leader) = cluster.leader().await;
        let (_, standby) = cluster.standby().await;
        sleep(secs(9)).await;
        let term = leader.term();
        let hold = leader.hold().unwrap();

        if is_cut_off {
            link.partition();
        }

        // The standby cannot know whether the holder is still working, so it waits for a whole lease.
        cluster.model.delete(NAME);
        sleep(LEASE - ms(1)).await;
        assert_matches!(hold.state(), HoldState::Lost(_));
        assert!(cluster.is_free());

        assert!(wait_for_takeover(&leader, &standby).await < secs(2));
        assert!(standby.term() > term, "a token has fallen");
    }
}

/// `kubectl replace` with the manifest of a bare Lease empties the `spec`, and keeps the `uid`.
#[test(paused, model = [true, false])]
async fn a_standby_waits_out_the_holder_of_a_replaced_lease(may_watch: bool) {
    let cluster = Cluster::with_watch(may_watch);
    let (link, leader) = cluster.leader().await;
    let (_, standby) = cluster.standby().await;

    link.partition();
    cluster.model.edit(NAME, |lease| lease["spec"] = json!({}));
    assert!(wait_for_takeover(&leader, &standby).await < LEASE + secs(2));
}
