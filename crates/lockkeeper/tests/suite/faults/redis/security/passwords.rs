//! Tests that no error message depends on the password. Even blanking the password out could reveal a short one,
//! because the gaps would show where its letters occur in the message.

use lockkeeper::Keeper;
use lockkeeper_testkit::RedisServer;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::TcpListener;

use crate::faults::redis::doctor::LONG_CONNECT;

#[test(wire)]
async fn a_short_password_leaves_no_trace_in_a_refusal() {
    let server = RedisServer::builder()
        .user("app", "on >s >long-and-random +@all")
        .start();
    let refusal = async |password: &str| {
        let url = format!("redis://app:{password}@{}?{LONG_CONNECT}", server.address());
        let result = async { Keeper::connect(&url).await?.mutex("a").try_lock().await }.await;
        result.unwrap_err().to_string()
    };

    // The user has two passwords, and may use no key. So both logins succeed, and the lock is refused.
    assert_eq!(refusal("s").await, refusal("long-and-random").await);

    // Wrong passwords of any length get the same message too.
    let wrong = refusal("long-and-wrong").await;
    assert!(wrong.contains("the login failed: WRONGPASS"), "{wrong}");
    assert!(wrong.contains("check the user and the password"), "{wrong}");
    assert_eq!(wrong.matches("refused").count(), 1, "{wrong}");
    assert_eq!(refusal("e").await, wrong);
}

#[test(wire)]
async fn a_login_works_without_the_default_user_or_names_the_remedy() {
    let connect = async |default| {
        let server = RedisServer::builder()
            .user("default", default)
            .user("app", "on >secret ~* +@all")
            .start();
        Keeper::connect(&format!("redis://app:secret@{}?{LONG_CONNECT}", server.address()))
            .await
            .map(drop)
    };

    // Some servers check `HELLO` against the user `default`. There, the error's advice must work.
    if let Err(error) = connect("off -@all").await {
        assert!(error.to_string().contains("+hello to the user default"), "{error}");
        connect("off -@all +hello").await.unwrap();
    }
}

#[test(wire)]
async fn a_refused_database_is_explained_despite_a_password() {
    let server = RedisServer::builder().password("e").start();
    let url = format!("redis://:e@{}/99?{LONG_CONNECT}", server.address());
    let error = Keeper::connect(&url).await.unwrap_err();
    assert!(error.to_string().contains("DB index is out of range"), "{error}");
}

#[test(wire)]
async fn a_reply_that_quotes_the_login_is_not_shown() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!(
        "redis://app:can%27ary@{}?{LONG_CONNECT}",
        listener.local_addr().unwrap()
    );

    let quote = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_u8().await.unwrap();
        // The driver sends further commands with the login. A quotation may be escaped or cut short.
        let reply = "-ERR cannot parse 'HELLO' '3' 'AUTH' 'app' 'can\\'ary'\r\n".repeat(3);
        stream.write_all(reply.as_bytes()).await.unwrap();
        drop(copy(&mut stream, &mut sink()).await);
    };

    let (result, ()) = tokio::join!(Keeper::connect(&url), quote);
    let error = result.unwrap_err();
    assert!(!format!("{error} {error:?}").contains("ary"), "{error}");
}
