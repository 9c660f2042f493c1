//! One Lease shared with client-go and with two Rust crates. `dev/interop/test --kubernetes` builds them and runs this.
//!
//! Those libraries can have two leaders among themselves. So the tests assert only Lockkeeper's half: it never takes a
//! live Lease, and never outlasts its own. The ignored test `comparison` only measures, and asserts nothing.

use std::io;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use lockkeeper::{Candidacy, Election, Keeper, Lease};
use lockkeeper_testkit::{KubernetesCluster, Process, Relay, wait_until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

const NAME: &str = "janitor";
const TIMEOUT: Duration = Duration::from_mins(1);

/// Starts a peer's driver.
fn peer(library: &str, server: SocketAddr, namespace: &str, lease: Duration) -> Process {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/kubernetes");
    let mut command = if library == "client-go" {
        Command::new(format!("{folder}/go/target/driver"))
    } else {
        let mut driver = Command::new(format!("{folder}/rust/target/debug/driver"));
        driver.arg(library);
        driver
    };

    command.args([
        &format!("http://{server}"),
        namespace,
        NAME,
        &lease.as_secs().to_string(),
    ]);
    command.stderr(Stdio::null());

    Process::from_command(command).expect("dev/interop/test --kubernetes builds the driver")
}

async fn wait_until_leading(peer: &mut Process) {
    peer.line_starting_with("leading", TIMEOUT).await.unwrap();
}

fn election(server: SocketAddr, namespace: &str, lease: Duration) -> Election {
    let keeper = Keeper::connect_lazy(&format!("kubernetes+http://{server}/{namespace}")).unwrap();
    keeper.election(NAME).lease(Lease::renewed(lease))
}

async fn wait_until_elected(candidacy: &mut Candidacy) {
    while timeout(TIMEOUT, candidacy.changed()).await.unwrap().unwrap().is_none() {}
}

/// Waits until `read_renew_time` changes. Returns the latest time that surely precedes that renewal.
async fn wait_for_renewal<T: PartialEq>(read_renew_time: impl Fn() -> T) -> Instant {
    let mut before_renewal = Instant::now();
    let previous = read_renew_time();

    wait_until("a renewal", TIMEOUT, async || {
        let asked = Instant::now();
        let is_renewed = read_renew_time() != previous;
        if !is_renewed {
            before_renewal = asked;
        }
        is_renewed
    })
    .await;

    before_renewal
}

/// Leadership passes from the peer to us, back to the peer, to us, and to the peer again.
async fn assert_shares_a_lease_with(library: &str) {
    const LEASE: Duration = Duration::from_secs(6);
    let cluster = KubernetesCluster::shared().await;
    let server = cluster.proxy_address();
    let namespace = cluster.fresh_namespace();
    let relay = Relay::start(server);
    let election = election(relay.address(), &namespace, LEASE);

    // The peer leads first. We stand too, and are not elected for as long as it renews.
    let mut old = peer(library, server, &namespace, LEASE);
    wait_until_leading(&mut old).await;
    let mut candidacy = election.stand().unwrap();
    assert!(timeout(2 * LEASE, candidacy.changed()).await.is_err(), "two holders");

    // A leader of another library has no term.
    let leader = election.leader().await.unwrap().unwrap();
    assert_eq!(leader.candidate, format!("peer-{}", old.pid()));
    assert_eq!(leader.term, None);

    // The peer resigns when its input closes.
    old.close_input();
    wait_until_elected(&mut candidacy).await;

    // A new peer starts, as after a rollback of the deployment. It waits for as long as we renew.
    let mut restored = peer(library, server, &namespace, LEASE);
    sleep(2 * LEASE).await;
    let term = candidacy.term().expect("the peer waits");

    // Our network falls silent. We must have stopped leading by the time that the peer leads.
    relay.hold();
    wait_until_leading(&mut restored).await;
    assert!(!candidacy.is_leader(), "two holders");
    relay.release();

    // A lease later the peer still leads, as the missing term shows.
    sleep(LEASE).await;
    assert_eq!(election.leader().await.unwrap().unwrap().term, None);

    // The peer is killed after a renewal. We take over, but no earlier than one lease after that renewal.
    let before_renewal = wait_for_renewal(|| cluster.lease(&namespace, NAME)["spec"]["renewTime"].take()).await;
    restored.kill().unwrap();
    wait_until_elected(&mut candidacy).await;
    assert!(before_renewal.elapsed() >= LEASE);
    assert!(candidacy.term() > Some(term));

    // The peer can use the Lease that we have released.
    candidacy.resign().await.unwrap();
    wait_until_leading(&mut peer(library, server, &namespace, LEASE)).await;
}

#[tokio::test]
async fn client_go() {
    assert_shares_a_lease_with("client-go").await;
}

#[tokio::test]
async fn kube_leader_election() {
    assert_shares_a_lease_with("kube-leader-election").await;
}

#[tokio::test]
async fn kube_lease_manager() {
    assert_shares_a_lease_with("kube-lease-manager").await;
}

/// client-go's usual lease, which both libraries get in the comparison.
const COMPARED_LEASE: Duration = Duration::from_secs(15);

enum Candidate {
    Ours(Candidacy),
    Theirs(Process),
}

/// A candidate of either library, behind a relay that counts its requests.
struct Measured {
    candidate: Candidate,
    relay: Relay,
    requests: Arc<AtomicUsize>,
}

impl Measured {
    async fn start(library: &str, server: SocketAddr, namespace: &str) -> Self {
        let (counter, requests) = count_requests(server).await;
        let relay = Relay::start(counter);
        let candidate = match library {
            "Lockkeeper" => Candidate::Ours(election(relay.address(), namespace, COMPARED_LEASE).stand().unwrap()),
            _ => Candidate::Theirs(peer(library, relay.address(), namespace, COMPARED_LEASE)),
        };
        Self {
            candidate,
            relay,
            requests,
        }
    }

    /// Returns how long it took until this candidate led.
    async fn wait_until_leading(&mut self) -> Duration {
        let began = Instant::now();
        match &mut self.candidate {
            Candidate::Ours(candidacy) => wait_until_elected(candidacy).await,
            Candidate::Theirs(process) => wait_until_leading(process).await,
        }
        began.elapsed()
    }

    async fn resign(&mut self) {
        match &mut self.candidate {
            Candidate::Ours(candidacy) => candidacy.resign().await.unwrap(),
            Candidate::Theirs(process) => process.close_input(),
        }
    }
}

/// Forwards plain HTTP to `server`. Returns the address for clients, and the number of their requests.
async fn count_requests(server: SocketAddr) -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let requests = Arc::new(AtomicUsize::new(0));

    let counter = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(forward_and_count(client, server, Arc::clone(&counter)));
        }
    });

    (address, requests)
}

async fn forward_and_count(mut client: TcpStream, server: SocketAddr, requests: Arc<AtomicUsize>) -> io::Result<()> {
    let mut upstream = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    upstream.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = upstream.split();

    let counting = async {
        let mut chunk = Vec::with_capacity(1 << 16);
        while from_client.read_buf(&mut chunk).await? > 0 {
            let starts_request = [&b"GET /"[..], b"PUT /", b"POST /"]
                .iter()
                .any(|start| chunk.starts_with(start));
            requests.fetch_add(starts_request.into(), Ordering::Relaxed);
            to_server.write_all(&chunk).await?;
            chunk.clear();
        }
        to_server.shutdown().await
    };

    tokio::try_join!(counting, tokio::io::copy(&mut from_server, &mut to_client))?;
    Ok(())
}

/// What one run of the comparison measures.
struct Figures {
    leader_requests_per_minute: f64,
    standby_requests_per_minute: f64,
    seconds_to_follow_resignation: f64,
    seconds_to_follow_crash: f64,
}

async fn measure(library: &str) -> Figures {
    let cluster = KubernetesCluster::shared().await;
    let namespace = cluster.fresh_namespace();
    let start = async || Measured::start(library, cluster.proxy_address(), &namespace).await;
    let random_pause = || sleep(COMPARED_LEASE.mul_f64(0.3 + fastrand::f64()));

    let mut first = start().await;
    first.wait_until_leading().await;
    let mut second = start().await;
    random_pause().await;

    // Reset both counters, and count for a minute.
    let take_counts = || [&first, &second].map(|candidate| candidate.requests.swap(0, Ordering::Relaxed) as f64);
    take_counts();
    sleep(Duration::from_mins(1)).await;
    let [of_leader, of_standby] = take_counts();

    let ((), after_resignation) = tokio::join!(first.resign(), second.wait_until_leading());

    // A leader whose traffic is held back looks crashed.
    let mut third = start().await;
    random_pause().await;
    second.relay.hold();
    let after_crash = third.wait_until_leading().await;

    Figures {
        leader_requests_per_minute: of_leader,
        standby_requests_per_minute: of_standby,
        seconds_to_follow_resignation: after_resignation.as_secs_f64(),
        seconds_to_follow_crash: after_crash.as_secs_f64(),
    }
}

fn median_and_highest(mut values: Vec<f64>, decimals: usize) -> String {
    values.sort_by(f64::total_cmp);
    let median = values[values.len() / 2];
    let highest = values[values.len() - 1];
    format!("{median:.decimals$} ({highest:.decimals$})")
}

#[tokio::test]
#[ignore = "a measurement of two minutes; docs/benchmark.md has its command"]
async fn comparison() {
    const RUNS: usize = 9;
    let runs = |library| join_all((0..RUNS).map(move |_| measure(library)));
    let (ours, theirs) = tokio::join!(runs("Lockkeeper"), runs("client-go"));

    let print_row = |label: &str, figure: fn(&Figures) -> f64| {
        let decimals = if label.starts_with("seconds") { 2 } else { 0 };
        let ours = median_and_highest(ours.iter().map(figure).collect(), decimals);
        let theirs = median_and_highest(theirs.iter().map(figure).collect(), decimals);
        println!("| {label} | {ours} | {theirs} |");
    };

    println!("| median (highest) of {RUNS} | Lockkeeper | client-go |\n|---|--:|--:|");
    print_row("requests of the leader in a minute", |run| {
        run.leader_requests_per_minute
    });
    print_row("requests of a standby in a minute", |run| {
        run.standby_requests_per_minute
    });
    print_row("seconds to follow a resignation", |run| {
        run.seconds_to_follow_resignation
    });
    print_row("seconds to follow a crash", |run| run.seconds_to_follow_crash);
}
