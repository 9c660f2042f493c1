//! Connecting, and the errors when it fails.

use std::assert_matches;

use lockkeeper_testkit::RedisFeature;
use tokio::io::AsyncWriteExt;

use super::*;
use crate::error::{Effect, Refusal};

fn shown(error: &Error) -> String {
    format!("{error} {error:?}")
}

#[test(wire)]
async fn a_server_that_is_down_is_unreachable_at_once() {
    let keeper = Keeper::start();
    let port = lockkeeper_testkit::free_address().port();

    let error = connecting(&format!("redis://:hunter2@127.0.0.1:{port}"), &keeper)
        .await
        .unwrap_err();
    assert_matches!(
        &error,
        Error::Unreachable {
            effect: Effect::None,
            ..
        }
    );
    assert!(!shown(&error).contains("hunter2"));
    assert!(shown(&error).contains(&port.to_string()), "{error}");

    let error = connecting("unix://:hunter2@/nowhere/at/all.sock", &keeper)
        .await
        .unwrap_err();
    assert!(error.is_unreachable(), "{error:?}");
    assert!(!shown(&error).contains("hunter2"), "{error:?}");
}

#[test(wire)]
async fn a_wrong_password_is_reported_without_showing_it() {
    let server = RedisServer::builder()
        .password("right-hunter2")
        .user("bob", "on >bobs-hunter2 +@all ~* &*")
        .start();
    let keeper = Keeper::start();
    let address = server.address();

    for login in ["", ":wrong-hunter2@", "nobody:bobs-hunter2@", "bob:wrong-hunter2@"] {
        let error = connecting(&format!("redis://{login}{address}"), &keeper)
            .await
            .unwrap_err();
        assert_matches!(
            &error,
            Error::Refused {
                refusal: Refusal::Permission,
                effect: Effect::None,
                ..
            },
            "{login}"
        );
        assert!(!shown(&error).contains("hunter2"), "{login}: {error}");
    }

    for login in [":right-hunter2@", "default:right-hunter2@", "bob:bobs%2Dhunter2@"] {
        let engine = connecting(&format!("redis://{login}{address}"), &keeper).await.unwrap();
        assert!(!format!("{engine:?}").contains("hunter2"));
    }
}

#[test(wire)]
async fn a_database_that_is_not_there_is_refused() {
    let server = RedisServer::start();
    let keeper = Keeper::start();
    let error = connecting(&server.url_for_db(99), &keeper).await.unwrap_err();
    assert_matches!(&error, Error::Refused { .. });
}

#[test(wire)]
async fn a_server_with_too_many_clients_reports_it() {
    let server = RedisServer::start();
    let keeper = Keeper::start();

    // Set the limit from the one allowed connection. Connections that have just closed may still count.
    let mut only_client = server.connection().await;
    let mut config = redis::cmd("CONFIG");
    let () = config
        .arg("SET")
        .arg("maxclients")
        .arg(1)
        .query_async(&mut only_client)
        .await
        .unwrap();

    for url in [server.url(), server.url_for_db(3)] {
        let error = connecting(&url, &keeper).await.unwrap_err();
        let Error::Refused { refusal, .. } = error else {
            panic!("{url}: {error:?}");
        };
        assert_eq!(refusal, Refusal::TooManyClients);
        assert!(error.is_retryable());
    }
}

/// Redis accepts the loopback interface even in protected mode, so a listener sends the start of its reply.
#[test(wire = ["redis://HOST", "redis://HOST/3", "redis://:hunter2@HOST"])]
async fn a_server_in_protected_mode_needs_a_password(url: &str) {
    const REPLY: &[u8] = b"-DENIED Redis is running in protected mode because protected mode is enabled\r\n";
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = url.replace("HOST", &listener.local_addr().unwrap().to_string());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            drop(stream.write_all(REPLY).await);
        }
    });

    let error = connecting(&url, &Keeper::start()).await.unwrap_err();

    let message = shown(&error);
    assert!(message.contains("protected mode"), "{message}");
    assert!(message.contains("set requirepass"), "{message}");
    assert!(
        !message.contains("Redis is running"),
        "the server's advice is quoted: {message}"
    );
    assert!(!error.is_retryable());
}

#[test(wire)]
async fn every_way_to_the_server_works() {
    let server = RedisServer::builder().password("p@ss word").start();
    let keeper = Keeper::start();
    for url in [server.url(), server.unix_url(), server.url_for_db(3)] {
        let engine = connecting(&url, &keeper).await.unwrap();
        // Only the engine is used below. The keeper and the server just complete the fixture.
        let redis = EngineOnRedis {
            engine,
            keeper: Keeper::start(),
            server: RedisServer::start(),
        };

        let target = target(Layout::Redisson, "a");
        let owner = owner();
        redis.granted(&asking(&target, &owner)).await;
        redis.release(&target, &owner).await.unwrap();
    }
}

#[test(wire)]
async fn connections_are_named_and_speak_resp3() {
    let redis = EngineOnRedis::new().await;
    let target = target(Layout::Redisson, "a");
    let owner = owner();
    redis.granted(&asking(&target, &owner)).await;
    let subscription = redis.engine.listen(target.channel());
    tokio::time::timeout(LONG_TIMEOUT, subscription.channel().becomes_live())
        .await
        .unwrap();

    let clients = redis.server.client_list().await;
    let ours: Vec<_> = clients
        .iter()
        .filter(|client| client.name().contains(":lockkeeper-"))
        .collect();
    assert_eq!(ours.len(), 3, "foreground, background, signals: {clients:?}");
    if RedisFeature::ClientProtocols.exists() {
        assert!(ours.iter().all(|client| client.field("resp") == "3"));
    }
    assert_eq!(ours.iter().map(|client| client.subscriptions()).sum::<u64>(), 1);
}
