//! Tests of URL parsing and of the limits of each setting.

use std::path::PathBuf;

use super::*;

impl RedisConfig {
    /// Returns user and password.
    pub(crate) fn login(&self) -> (Option<String>, Option<String>) {
        let settings = self.info.redis_settings();
        let owned = |part: Option<&str>| part.map(str::to_owned);
        (owned(settings.username()), owned(settings.password()))
    }
}

#[test]
fn a_url_is_read_in_full() {
    let config = RedisConfig::from_url("redis://al%69ce:p%40ss%2Fw@[::1]:7000/3").unwrap();
    let redis = config.info.redis_settings();
    assert_eq!(
        (redis.username(), redis.password(), redis.db()),
        (Some("alice"), Some("p@ss/w"), 3)
    );
    assert_eq!(redis.protocol(), ProtocolVersion::RESP3);
    assert_eq!(config.server(), "[::1]:7000");
    assert!(config.info.tcp_settings().nodelay());
}

#[test]
fn sockets_are_read_in_both_spellings() {
    for url in [
        "unix:///tmp/r.sock?db=2&pass=s%2Bt",
        "redis+unix:///tmp/r.sock?db=2&pass=s%2Bt",
    ] {
        let config = RedisConfig::from_url(url).unwrap();
        assert_eq!(config.info.addr(), &ConnectionAddr::Unix(PathBuf::from("/tmp/r.sock")));
        assert_eq!(config.database(), 2);
        assert_eq!(config.info.redis_settings().password(), Some("s+t"));
    }
}

#[test]
fn resp3_is_forced() {
    let config = RedisConfig::from_url("redis://localhost/?protocol=resp2").unwrap();
    assert_eq!(config.info.redis_settings().protocol(), ProtocolVersion::RESP3);
}

#[test]
fn other_schemes_are_rejected_by_name() {
    for scheme in ["http", "redis+cluster"] {
        assert_eq!(
            RedisConfig::from_url(&format!("{scheme}://user:secret@host")).unwrap_err(),
            UrlError::Scheme(scheme.to_owned())
        );
    }
}

#[test]
fn no_error_and_no_debug_text_shows_user_or_password() {
    for url in [
        "user7:hunter2@host",
        "user7:hunter2://host",
        "redis://user7:hunter2@",
        "redis://user7:hunter2@host/notanumber",
        "redis://user7:hunter2@host/-1",
        "redis://user7:hunter2@host:99999999",
        "redis://user7:hunter2@0.0.0.0",
        "redis://user7:hunter2@host?protocol=hunter2",
        "redis://user7:hunter2%ff@host",
        "",
        "redis",
    ] {
        let error = RedisConfig::from_url(url).unwrap_err();
        let shown = format!("{error} {error:?}");
        assert!(!shown.contains("hunter2") && !shown.contains("user7"), "{url}: {shown}");
    }
    let config = RedisConfig::from_url("redis://user7:hunter2@host/1").unwrap();
    assert_eq!(
        format!("{config:?}"),
        "RedisConfig { server: \"host:6379\", database: 1 }"
    );
}

#[test]
fn credentials_are_removed_from_messages() {
    let config = RedisConfig::from_url("redis://bob:hunter2@host").unwrap();
    assert_eq!(
        config.scrub("unknown command 'AUTH' 'bob' 'hunter2xhunter2', not bobby or abob: User bob"),
        "unknown command 'AUTH' '<user>' '<password>x<password>', not bobby or abob: User <user>"
    );
}

#[test]
fn limits_out_of_range_are_rejected() {
    let config = || RedisConfig::from_url("redis://host").unwrap();
    assert!(config().response_limit(Duration::ZERO).is_err());
    assert!(config().response_limit(Duration::from_millis(2001)).is_err());
    assert!(config().response_limit(Duration::from_secs(2)).is_ok());
    assert!(config().connect_limit(Duration::ZERO).is_err());
    assert!(config().heartbeat(Duration::from_millis(9)).is_err());
    for wrong in [
        "response-limit=0s",
        "response-limit=2001ms",
        "connect-limit=0ms",
        "heartbeat=9ms",
        "replica-limit=0s",
        "quarantine=0s",
    ] {
        for url in [
            format!("redis://host?{wrong}"),
            format!("unix:///r.sock?{wrong}"),
            format!("redis+sentinel://one,two/m?{wrong}"),
            format!("redis+cluster://one,two?{wrong}"),
        ] {
            let result = RedisConfig::all_from_url(&url);
            assert!(matches!(result, Err(UrlError::Limit(_))), "{url}: {result:?}");
        }
    }
}

#[test]
fn every_scheme_has_its_deployment_in_any_spelling() {
    for (url, deployment, nodes) in [
        ("valkey://one", Deployment::One, 1),
        ("REDIS+Sentinel://one,two/m", Deployment::One, 1),
        ("redis+cluster://one,two", Deployment::Cluster, 2),
        ("Valkey+Cluster://one,two", Deployment::Cluster, 2),
        ("quorum://one,two,three", Deployment::Quorum, 3),
        ("QUORUM://one,two,three", Deployment::Quorum, 3),
        ("valkey+quorum://one,two,three", Deployment::Quorum, 3),
    ] {
        assert_eq!(Deployment::of(url), deployment, "{url}");
        assert_eq!(RedisConfig::all_from_url(url).unwrap().len(), nodes, "{url}");
    }
    for url in [
        "http+cluster://one",
        "redis+sentinel+cluster://one/m",
        "redis+nonsense+quorum://one,two,three",
        "unix+cluster://one",
        "redis+unix+quorum://one,two,three",
        "cluster://one",
    ] {
        let result = RedisConfig::all_from_url(url);
        assert!(matches!(result, Err(UrlError::Scheme(_))), "{url}: {result:?}");
    }
}

#[test]
fn replicas_are_read_from_every_kind_of_url() {
    for url in [
        "redis://host:1/2?replicas=2",
        "unix:///tmp/r.sock?db=2&replicas=2",
        "redis+sentinel://one,two/m/2?replicas=2",
    ] {
        let config = RedisConfig::from_url(url).unwrap();
        assert_eq!((config.replicas, config.database()), (2, 2), "{url}");
    }
    assert_eq!(RedisConfig::from_url("redis://host").unwrap().replicas, 0);
    for wrong in ["redis://host?replicas=all", "redis+sentinel://one/m?replicas="] {
        assert!(RedisConfig::from_url(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn sentinel_credentials_are_removed_from_messages() {
    let config =
        RedisConfig::from_url("redis+sentinel://bob:hunter2@one/m?sentinel_user=eve&sentinel_password=canary").unwrap();
    assert_eq!(config.server(), "m of one:26379");
    assert_eq!(
        config.scrub("hunter2 of bob, canary of eve"),
        "<password> of <user>, <password> of <user>"
    );
}

#[test]
fn a_client_name_has_no_spaces() {
    assert_eq!(
        RedisConfig::from_url("redis://host")
            .unwrap()
            .client_name("my job\n")
            .client_name,
        "my_job_"
    );
}
