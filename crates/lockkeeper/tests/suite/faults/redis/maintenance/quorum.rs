//! Changing the nodes of a quorum. Contention can leave a hold on a bare majority, so each hold here is on one.

use std::net::SocketAddr;
use std::time::Duration;

use lockkeeper::{Error, Keeper, Lease, MutexGuard};
use lockkeeper_testkit::{Proxy, RedisServer, wait_until};
use tokio::task::JoinHandle;

use super::application::Application;
use super::operator::{add_admin, ask, run};
use crate::fixture::maintenance::{Contest, Procedure};
use crate::fixture::{LONG_TIMEOUT, SOON, soon, spawn};

const CHANGING: &str = "Changing the nodes of a quorum";

const LEASE: Duration = Duration::from_secs(2);

async fn durable_nodes<const N: usize>() -> [RedisServer; N] {
    let nodes = [(); N].map(|()| {
        RedisServer::builder()
            .append_only()
            .config("appendfsync", "always")
            .start()
    });
    for node in &nodes {
        add_admin(node).await;
        run(node, &["CONFIG REWRITE"]).await;
    }
    nodes
}

fn url_of(nodes: impl IntoIterator<Item = SocketAddr>) -> String {
    let hosts: Vec<_> = nodes.into_iter().map(|address| address.to_string()).collect();
    format!("quorum://{}?durable=true", hosts.join(","))
}

/// Starts a new keeper, which waits for the lock.
fn locking(url: &str) -> JoinHandle<Result<MutexGuard, Error>> {
    let mutex = Keeper::connect_lazy(url).unwrap().mutex(Contest::NAME);
    spawn(async move { mutex.lease(Lease::fixed(LEASE)).max_wait(LONG_TIMEOUT).lock().await })
}

/// Locks, and leaves the hold on all nodes but `without`.
async fn hold_on_bare_majority(url: &str, without: &RedisServer) -> MutexGuard {
    let guard = locking(url).await.unwrap().unwrap();
    let removed = async || ask::<bool>(without, &format!("DEL {}", Contest::NAME)).await;
    wait_until("the last node's copy", SOON, removed).await;
    guard
}

/// Waits in the background for the lock, which must be granted only after the deadline of `holder`.
fn succeed(holder: MutexGuard, url: &str) -> JoinHandle<()> {
    let waiter = locking(url);
    spawn(async move {
        let next = waiter.await.unwrap().unwrap();
        assert_eq!(holder.remaining(), Duration::ZERO, "two holders");
        assert!(next.token() > holder.token());
    })
}

async fn wait_out_the_leases(procedure: &mut Procedure) {
    procedure.then("wait out the leases");
    tokio::time::sleep(LEASE).await;
}

/// Restarts the nodes in turn, during a hold.
async fn assert_survives_restarts(url: &str, nodes: &[&RedisServer], application: &Application) {
    let contest = Contest::start(url).await;
    for node in nodes {
        node.restart();
    }

    contest.assert_served_in_turn().await;
    application.assert_no_write_is_lost(nodes[0]).await;
}

/// A hold on the first and the old node shares no node with the second and the new one.
#[test(timed, multi_thread)]
async fn replacing_a_node() {
    let [first, second, old, new] = &durable_nodes().await;
    let old_url = url_of([first, second, old].map(RedisServer::address));
    let new_url = url_of([first, second, new].map(RedisServer::address));
    let application = Application::writing_to(first).await;
    let holder = hold_on_bare_majority(&old_url, second).await;
    let old_waiter = locking(&old_url);

    let mut procedure = Procedure::named(CHANGING);
    procedure.then("Stop every node that is not in both lists");
    old.stop();
    new.stop();
    wait_out_the_leases(&mut procedure).await;

    procedure.then("Deploy the new list");
    let new_waiter = succeed(holder, &new_url);
    drop(soon("the old waiter's turn", old_waiter).await.unwrap().unwrap());
    wait_out_the_leases(&mut procedure).await;

    procedure.then("Start the new nodes");
    new.restart();

    soon("the new waiter's turn", new_waiter).await.unwrap();
    assert_survives_restarts(&new_url, &[first, second, new], &application).await;
}

/// The last hold under the old list is on two nodes, and the other three are a majority of the new list.
#[test(timed, multi_thread)]
async fn adding_two_nodes() {
    let nodes: [_; 5] = durable_nodes().await;
    let old_url = url_of(nodes[..3].iter().map(RedisServer::address));
    let new_url = url_of(nodes.iter().map(RedisServer::address));
    let application = Application::writing_to(&nodes[0]).await;

    // Nothing is held yet, so the first wait is left out.
    let mut procedure = Procedure::named(CHANGING);
    procedure.then("Stop every node that is not in both lists");
    for node in &nodes[3..] {
        node.stop();
    }

    procedure.then("Deploy the new list");
    let last_old_holder = hold_on_bare_majority(&old_url, &nodes[2]).await;
    let new_waiter = succeed(last_old_holder, &new_url);
    wait_out_the_leases(&mut procedure).await;

    procedure.then("Start the new nodes");
    for node in &nodes[3..] {
        node.restart();
    }

    soon("the new waiter's turn", new_waiter).await.unwrap();
    assert_survives_restarts(&new_url, &nodes.each_ref(), &application).await;
}

#[test(timed, multi_thread)]
async fn a_spare_takes_the_address_of_a_dead_node() {
    let [first, second, dead, spare] = &durable_nodes().await;
    let address = Proxy::start(dead.address());
    let url = url_of([first.address(), second.address(), address.address()]);
    let application = Application::writing_to(first).await;
    let holder = hold_on_bare_majority(&url, second).await;

    dead.kill();
    let waiter = succeed(holder, &url);
    let mut procedure = Procedure::named(CHANGING);
    procedure.then("keep that address silent");
    wait_out_the_leases(&mut procedure).await;
    address.set_upstream(spare.address());

    soon("the waiter's turn", waiter).await.unwrap();
    assert_survives_restarts(&url, &[first, second, spare], &application).await;
}
