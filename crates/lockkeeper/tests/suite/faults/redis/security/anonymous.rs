//! Servers without a password.

use lockkeeper::doctor::Severity;
use lockkeeper::{Credentials, Keeper};
use lockkeeper_testkit::RedisServer;
use lockkeeper_testkit::assert_invalid;

#[test(stores)]
async fn an_open_server_elsewhere_works_and_is_a_finding() {
    let server = RedisServer::start();
    // The short form of the loopback address counts as another machine.
    let url = format!("redis://127.1:{}", server.address().port());
    let keeper = Keeper::connect(&url).await.unwrap();
    drop(keeper.mutex("job").lock().await.unwrap());

    let report = Keeper::builder()
        .diagnose(&url, None)
        .await
        .unwrap()
        .into_vec()
        .remove(0);
    let finding = report.findings.iter().find(|finding| finding.id == "no-password");
    assert_eq!(finding.map(|finding| finding.severity), Some(Severity::Warning));
}

#[cfg(feature = "__full-tests")]
#[test]
async fn missing_credentials_are_rejected_on_request() {
    for url in [
        "redis://127.0.0.1",
        "rediss://cache.example:6380/1",
        "redis+sentinel://one.example/master",
        "redis+cluster://one.example,two.example",
        "quorum://a:1@one.example,b:2@two.example,three.example",
    ] {
        let url = format!("{url}?require-auth=true");
        let error = Keeper::connect(&url).await.unwrap_err();
        assert_invalid(Err::<(), _>(&error), "require-auth is set");
        assert_eq!(Keeper::connect_lazy(&url).unwrap_err().to_string(), error.to_string());

        // The message has the cause, so a source would be printed twice.
        assert!(error.to_string().contains("require-auth"), "{error}");
        assert!(std::error::Error::source(&error).is_none());
    }

    let empty = Keeper::builder().credentials(|_| async { Ok(Credentials::password("")) });
    let error = empty
        .connect("redis://127.0.0.1:1?require-auth=true")
        .await
        .unwrap_err();
    assert!(error.to_string().contains("require-auth"), "{error}");
}
