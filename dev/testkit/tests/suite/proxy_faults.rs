//! Each fault of the proxy against a real server.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use lockkeeper_testkit::real_time::timeout;
use lockkeeper_testkit::{Matcher, Proxy, RedisServer, wait_until};
use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Client, RedisError, cmd};

const SOON: Duration = Duration::from_secs(10);
const MOMENT: Duration = Duration::from_millis(50);

/// The way on which a fault acts.
enum Direction {
    Requests,
    Replies,
}

/// A Redis server behind the proxy under test.
struct ProxiedServer {
    server: RedisServer,
    proxy: Proxy,
}

impl ProxiedServer {
    fn new() -> Self {
        let server = RedisServer::start();
        let proxy = Proxy::start(server.address());
        Self { server, proxy }
    }

    async fn connect(&self) -> MultiplexedConnection {
        let config = AsyncConnectionConfig::new()
            .set_response_timeout(None)
            .set_connection_timeout(None);
        let client = Client::open(self.proxy.url()).unwrap();
        let connecting = client.get_multiplexed_async_connection_with_config(&config);
        timeout(SOON, connecting).await.unwrap().unwrap()
    }

    /// A plain socket to the proxy, for tests that check exact bytes.
    fn raw(&self) -> TcpStream {
        let stream = TcpStream::connect(self.proxy.address()).unwrap();
        stream.set_read_timeout(Some(SOON)).unwrap();
        stream
    }

    async fn value(&self, key: &str) -> Option<i64> {
        self.server.query(cmd("GET").arg(key)).await
    }
}

async fn increment(connection: &mut MultiplexedConnection, key: &str) -> Result<i64, RedisError> {
    timeout(SOON, cmd("INCR").arg(key).query_async(connection))
        .await
        .unwrap()
}

/// Sends `INCR` in the background, without waiting for the reply.
fn spawn_increment(
    connection: &MultiplexedConnection,
    key: &'static str,
) -> tokio::task::JoinHandle<Result<i64, RedisError>> {
    let mut connection = connection.clone();
    tokio::spawn(async move { cmd("INCR").arg(key).query_async(&mut connection).await })
}

fn assert_receives(stream: &mut TcpStream, expected: &str) {
    let mut answer = vec![0; expected.len()];
    stream.read_exact(&mut answer).unwrap();
    assert_eq!(String::from_utf8_lossy(&answer), expected);
}

#[test(timed)]
async fn delays_hold_up_each_way_and_do_not_add_up_over_a_pipeline() {
    let redis = ProxiedServer::new();
    let mut connection = redis.connect().await;
    let delay = Duration::from_millis(60);

    // Each of 50 pipelined requests is delayed. Together they take less than half the sum of their delays.
    for direction in [Direction::Requests, Direction::Replies] {
        let on_increment = redis.proxy.on(Matcher::command("INCR"));
        let rule = match direction {
            Direction::Requests => on_increment.delay_requests(delay),
            Direction::Replies => on_increment.delay_replies_with_jitter(delay, MOMENT),
        };

        let start = Instant::now();
        let mut pipeline = redis::pipe();
        for _ in 0..50 {
            pipeline.cmd("INCR").arg("a");
        }
        let _: Vec<i64> = pipeline.query_async(&mut connection).await.unwrap();

        assert!(start.elapsed() >= delay);
        assert_in_time!(start.elapsed() < delay * 50 / 2, "{:?}", start.elapsed());
        assert_eq!(rule.times_fired(), 50);
        rule.remove();
    }

    // Only the second of three requests is delayed.
    let delayed = redis.proxy.on(Matcher::any()).nth(2).delay_requests(delay);
    let start = Instant::now();
    increment(&mut connection, "a").await.unwrap();
    assert_eq!(delayed.times_fired(), 0);
    increment(&mut connection, "a").await.unwrap();
    assert!(start.elapsed() >= delay);
    increment(&mut connection, "a").await.unwrap();
    assert_eq!(delayed.times_fired(), 1);
}

#[test(wire)]
async fn held_requests_do_not_run_until_released_and_then_run_in_order() {
    let redis = ProxiedServer::new();
    let connection = redis.connect().await;
    let hold = redis.proxy.on(Matcher::command("INCR").containing("a")).hold_requests();

    // The second request does not match, but waits behind the first on their connection.
    let first = spawn_increment(&connection, "a");
    hold.fired().await;
    let second = spawn_increment(&connection, "b");
    wait_until("the second request", SOON, async || {
        redis.proxy.requests_of("INCR") == 2
    })
    .await;
    assert!(redis.server.keys().await.is_empty());

    // Traffic that does not match is not delayed on another connection.
    let mut other = redis.connect().await;
    assert_eq!(increment(&mut other, "c").await.unwrap(), 1);

    hold.release();
    assert_eq!(first.await.unwrap().unwrap(), 1);
    assert_eq!(second.await.unwrap().unwrap(), 1);
}

#[test(wire)]
async fn held_requests_run_even_if_their_client_has_left() {
    let redis = ProxiedServer::new();
    let hold = redis.proxy.on(Matcher::command("INCR")).nth(1).hold_requests();

    let mut leaver = redis.raw();
    leaver.write_all(b"INCR a\r\n").unwrap();
    hold.fired().await;
    drop(leaver);

    // The held request has not run yet, so this increment is the first.
    let mut connection = redis.connect().await;
    assert_eq!(increment(&mut connection, "a").await.unwrap(), 1);

    hold.release();
    wait_until("the late request", SOON, async || redis.value("a").await == Some(2)).await;
    wait_until("one connection", SOON, async || redis.proxy.open_connections() == 1).await;
}

#[test(wire)]
async fn held_replies_have_run_already_and_come_in_order() {
    let redis = ProxiedServer::new();
    let connection = redis.connect().await;
    let hold = redis.proxy.on(Matcher::command("INCR")).hold_replies();

    let first = spawn_increment(&connection, "a");
    hold.fired().await;
    assert_eq!(redis.value("a").await, Some(1));

    let second = spawn_increment(&connection, "a");
    wait_until("the second run", SOON, async || redis.value("a").await == Some(2)).await;
    assert!(!first.is_finished());
    assert!(!second.is_finished());

    redis.proxy.clear();
    assert_eq!(first.await.unwrap().unwrap(), 1);
    assert_eq!(second.await.unwrap().unwrap(), 2);
}

#[test(wire)]
async fn a_hold_of_both_ways_keeps_requests_and_messages() {
    let redis = ProxiedServer::new();
    let mut listener = redis.raw();
    listener.write_all(b"SUBSCRIBE news\r\n").unwrap();
    assert_receives(&mut listener, "*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n");

    // The proxy holds a message on its way to the listener.
    let hold = redis.proxy.on(Matcher::subscribers()).hold();
    let reached: i64 = redis.server.query(cmd("PUBLISH").arg("news").arg("m")).await;
    assert_eq!(reached, 1);
    hold.fired().await;

    // It also holds the listener's request, so the subscription remains.
    listener.write_all(b"UNSUBSCRIBE\r\n").unwrap();
    hold.fired_times(2, SOON).await;
    assert_eq!(redis.server.pubsub_channels().await, ["news"]);
    listener.set_read_timeout(Some(MOMENT)).unwrap();
    assert_eq!(listener.read(&mut [0; 1]).unwrap_err().kind(), ErrorKind::WouldBlock);

    hold.release();
    listener.set_read_timeout(Some(SOON)).unwrap();
    assert_receives(&mut listener, "*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\nm\r\n");
    assert_receives(&mut listener, "*3\r\n$11\r\nunsubscribe\r\n$4\r\nnews\r\n:0\r\n");
}

#[test(wire)]
async fn a_black_hole_swallows_without_a_reset_and_new_connections_work_after_it() {
    let redis = ProxiedServer::new();
    let mut connection = redis.connect().await;

    let hole = redis.proxy.on(Matcher::command("INCR")).black_hole();
    let lost = spawn_increment(&connection, "a");
    hole.fired().await;
    hole.remove();

    // The swallowed connection stays silent, even without the rule.
    let ping = cmd("PING");
    let after = ping.query_async::<String>(&mut connection);
    // untimed: no reply comes, however long this waits
    assert!(timeout(MOMENT, after).await.is_err());
    assert!(!lost.is_finished());
    assert_eq!(redis.value("a").await, None);

    let mut fresh = redis.connect().await;
    assert_eq!(increment(&mut fresh, "a").await.unwrap(), 1);

    // The server does not see the client disconnect either.
    lost.abort();
    drop((connection, fresh));
    wait_until("the other connection's end", SOON, async || {
        redis.proxy.open_connections() == 1
    })
    .await;
    assert_eq!(redis.proxy.reset_all(), 1);
}

#[test(wire)]
async fn a_black_hole_swallows_messages_of_a_subscription() {
    let redis = ProxiedServer::new();
    let mut listener = redis.raw();
    listener.write_all(b"SUBSCRIBE news\r\n").unwrap();
    assert_receives(&mut listener, "*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n");

    let hole = redis.proxy.on(Matcher::subscribers()).black_hole();
    let () = redis.server.query(cmd("PUBLISH").arg("news").arg("m")).await;
    hole.fired().await;

    // The client does not even notice that the server is killed.
    redis.server.kill();
    listener.set_read_timeout(Some(MOMENT)).unwrap();
    assert_eq!(listener.read(&mut [0; 1]).unwrap_err().kind(), ErrorKind::WouldBlock);
}

#[test(wire)]
async fn the_nth_matching_reply_is_swallowed_and_its_command_has_run() {
    let redis = ProxiedServer::new();
    let mut connection = redis.connect().await;
    let lost = redis
        .proxy
        .on(Matcher::command("INCR").containing("a"))
        .nth(2)
        .swallow_reply_then_reset();

    assert_eq!(increment(&mut connection, "a").await.unwrap(), 1);
    assert_eq!(increment(&mut connection, "b").await.unwrap(), 1);
    assert_eq!(lost.times_fired(), 0);

    increment(&mut connection, "a").await.unwrap_err();
    lost.fired().await;
    assert_eq!(redis.value("a").await, Some(2));

    let mut connection = redis.connect().await;
    assert_eq!(increment(&mut connection, "a").await.unwrap(), 3);
    assert_eq!(lost.times_fired(), 1);
}

#[test(wire)]
async fn a_swallowed_reply_ends_in_a_reset_and_earlier_replies_arrive() {
    let redis = ProxiedServer::new();
    let lost = redis.proxy.on(Matcher::command("GET")).swallow_reply_then_reset();

    let mut client = redis.raw();
    client.write_all(b"INCR a\r\n").unwrap();
    assert_receives(&mut client, ":1\r\n");

    client.write_all(b"GET a\r\n").unwrap();
    lost.fired().await;
    assert_eq!(client.read(&mut [0; 1]).unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[test(wire)]
async fn a_cut_after_a_request_lets_it_run_even_on_a_frozen_server() {
    let redis = ProxiedServer::new();
    let mut client = redis.raw();
    client.write_all(b"PING\r\n").unwrap();
    assert_receives(&mut client, "+PONG\r\n");

    // The frozen server has read neither request when the proxy cuts the connection at the second.
    let cut = redis.proxy.on(Matcher::command("INCR")).nth(2).cut_after_request();
    redis.server.freeze();
    client.write_all(b"INCR a\r\nINCR a\r\n").unwrap();
    cut.fired().await;

    assert_eq!(client.read(&mut [0; 1]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    assert_eq!(redis.proxy.open_connections(), 0);

    redis.server.thaw();
    wait_until("both to run", SOON, async || {
        let value = redis.value("a").await;
        if value == Some(2) { Ok(()) } else { Err(value) }
    })
    .await;
}

#[test(wire)]
async fn a_repeated_request_runs_twice_and_replies_stay_in_step() {
    let redis = ProxiedServer::new();
    let mut connection = redis.connect().await;
    let repeat = redis.proxy.on(Matcher::command("INCR")).nth(2).repeat_request();

    // The second request runs twice, so no reply is 3.
    for expected in [1, 2, 4, 5] {
        assert_eq!(increment(&mut connection, "a").await.unwrap(), expected);
    }
    assert_eq!(repeat.times_fired(), 1);
    assert_eq!(redis.server.calls("incr").await, 5);
}

#[test(wire)]
async fn drips_reach_the_other_side_whole_but_slowly() {
    let redis = ProxiedServer::new();
    let pause = Duration::from_millis(4);
    let mut client = redis.raw();

    for direction in [Direction::Requests, Direction::Replies] {
        let on_echo = redis.proxy.on(Matcher::command("ECHO"));
        let rule = match direction {
            Direction::Requests => on_echo.drip_requests(3, pause),
            Direction::Replies => on_echo.drip_replies(3, pause),
        };

        let start = Instant::now();
        client
            .write_all(b"*2\r\n$4\r\nECHO\r\n$20\r\nabcdefghijklmnopqrst\r\n")
            .unwrap();
        assert_receives(&mut client, "$20\r\nabcdefghijklmnopqrst\r\n");
        // Even the shorter message has 27 bytes. Its nine pieces take eight pauses, one more than is checked.
        assert!(start.elapsed() >= pause * 7);

        rule.fired().await;
        rule.remove();
    }
}

#[test(wire)]
async fn conditions_on_the_request_and_the_connection_choose() {
    let redis = ProxiedServer::new();
    let mut first = redis.connect().await;
    let mut second = redis.connect().await;

    // One rule matches by connection, and one by argument. The latest request is the handshake of `second`.
    let second_number = redis.proxy.log().last().unwrap().connection;
    let on_second = redis.proxy.on(Matcher::any().on_connection(second_number)).black_hole();
    let on_z = redis
        .proxy
        .on(Matcher::commands(["incr", "decr"]).when(|request| request.argument(0) == "z"))
        .swallow_reply_then_reset();

    assert_eq!(increment(&mut first, "a").await.unwrap(), 1);
    // untimed: no reply comes, however long this waits
    let reply = timeout(MOMENT, cmd("PING").query_async::<String>(&mut second)).await;
    assert!(reply.is_err());
    increment(&mut first, "z").await.unwrap_err();
    assert_eq!(on_second.times_fired(), 1);
    assert_eq!(on_z.times_fired(), 1);

    // A third rule matches scripts. The script loses its reply, but increments `a` a second time.
    let scripted = redis.proxy.on(Matcher::scripts()).swallow_reply_then_reset();
    let mut third = redis.connect().await;
    let script = cmd("EVAL")
        .arg("return redis.call('INCR', 'a')")
        .arg(0)
        .query_async::<i64>(&mut third)
        .await;

    assert!(script.is_err());
    assert_eq!(scripted.times_fired(), 1);
    assert_eq!(redis.value("a").await, Some(2));
}

#[test(wire, paused)]
async fn the_proxy_works_while_the_clock_of_the_test_is_paused() {
    let redis = ProxiedServer::new();
    let mut connection = redis.connect().await;
    redis.proxy.on(Matcher::any()).delay_replies(Duration::from_millis(20));

    let real = Instant::now();
    let virtually = tokio::time::Instant::now();
    assert_eq!(increment(&mut connection, "a").await.unwrap(), 1);
    assert!(real.elapsed() >= Duration::from_millis(20));
    // untimed: this clock is virtual
    assert_eq!(virtually.elapsed(), Duration::ZERO);
}

#[test(wire)]
async fn a_fault_that_never_strikes_is_described() {
    let redis = ProxiedServer::new();
    let rule = redis
        .proxy
        .on(Matcher::command("INCR"))
        .nth(2)
        .swallow_reply_then_reset();

    let mut connection = redis.connect().await;
    increment(&mut connection, "a").await.unwrap();

    // Only one request has matched, so the wait for the rule panics.
    let waiting = tokio::spawn(async move { rule.fired_times(1, MOMENT).await });
    let message = waiting.await.unwrap_err().to_string();
    assert!(
        message.contains("to fire 1 times; it fired 0 times, matched 1"),
        "{message}"
    );
}

#[test(wire)]
async fn pushed_messages_between_replies_do_not_shift_the_count() {
    let redis = ProxiedServer::new();
    let mut client = redis.raw();

    // The client subscribes in RESP3, and reads all replies up to its marker.
    client
        .write_all(b"HELLO 3\r\nSUBSCRIBE news\r\nECHO ready\r\n")
        .unwrap();
    let mut seen = Vec::new();
    while !seen.ends_with(b"$5\r\nready\r\n") {
        let mut byte = [0];
        client.read_exact(&mut byte).unwrap();
        seen.push(byte[0]);
    }

    // Only the third request loses its reply, although a message arrives before each of the first two.
    let lost = redis.proxy.on(Matcher::any()).nth(3).swallow_reply_then_reset();
    for number in 0..2 {
        let () = redis.server.query(cmd("PUBLISH").arg("news").arg("m")).await;
        assert_receives(&mut client, ">3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$1\r\nm\r\n");
        client.write_all(format!("ECHO {number}\r\n").as_bytes()).unwrap();
        assert_receives(&mut client, &format!("$1\r\n{number}\r\n"));
    }
    assert_eq!(lost.times_fired(), 0);

    client.write_all(b"ECHO 2\r\n").unwrap();
    assert_eq!(client.read(&mut [0; 1]).unwrap_err().kind(), ErrorKind::ConnectionReset);
    assert_eq!(lost.times_fired(), 1);
}
