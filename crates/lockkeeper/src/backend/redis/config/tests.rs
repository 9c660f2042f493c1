//! The URLs of Redis, and with them the syntax and the parameters that all stores share.

use std::assert_matches;
use std::path::PathBuf;

use super::*;
use crate::connect::url::COMMON_PARAMETERS;
use crate::error::Error;
use crate::{Credentials, Keeper};

impl RedisConfig {
    fn login(&self) -> (Option<&str>, Option<&str>) {
        let login = &self.options.login;
        (login.user.as_deref(), login.password.as_deref())
    }
}

fn config(url: &str) -> RedisConfig {
    RedisConfig::from_url(url).unwrap()
}

fn nodes(url: &str) -> Vec<RedisConfig> {
    Deployment::from_url(url).unwrap().nodes().to_vec()
}

/// Asserts that no keeper is created, that the error has the `advice`, and that it quotes no credentials.
#[track_caller]
fn assert_rejected(url: &str, advice: &str) {
    let error = Keeper::connect_lazy(url).expect_err(url);
    assert_matches!(
        error,
        Error::Invalid {
            what: crate::InvalidInput::Configuration,
            ..
        }
    );

    let shown = format!("{error} {error:?}");
    assert!(shown.contains(advice), "{url}: {shown}");
    assert!(!shown.contains("hunter2"), "{url}, {shown}");
    assert!(!shown.contains("user7"), "{url}, {shown}");
}

#[test]
fn a_url_is_read_in_full() {
    let config = config("redis://al%69ce:p%40ss%2Fw@[::1]:7000/3\n");
    let redis = config.driver_settings();

    assert_eq!(redis.username(), Some("alice"));
    assert_eq!(redis.password(), Some("p@ss/w"));
    assert_eq!(config.database, 3);
    assert_eq!(redis.protocol(), ProtocolVersion::RESP3);
    assert!(config.info.tcp_settings().nodelay());
    assert_eq!(
        format!("{config:?}"),
        "RedisConfig { server: \"[::1]:7000\", database: 3 }"
    );
}

#[test]
fn a_socket_has_a_login_a_path_and_a_database() {
    for scheme in ["unix", "redis+unix"] {
        let config = config(&format!("{scheme}://:s%2Bt@/tmp/my%20r@1.sock?db=2"));
        let path = PathBuf::from("/tmp/my r@1.sock");
        assert_eq!(config.info.addr(), &ConnectionAddr::Unix(path));
        assert_eq!(config.login(), (None, Some("s+t")));
        assert_eq!(config.database, 2);
    }
}

#[cfg(feature = "__full-tests")]
#[test]
fn parameters_are_read() {
    let url = "rediss://host?tls-ca=/etc/my%20ca.pem&tls-cert=/c&tls-key=/k&tls-server-name=redis.internal\
               &response-timeout=250ms&connect-timeout=59s1000ms&client-name=my%20job%0A&durable=true";
    let config = config(url);

    assert_eq!(config.options.response_timeout, Duration::from_millis(250));
    assert_eq!(config.options.connect_timeout, Duration::from_mins(1));
    assert_eq!(config.options.client_name, "my_job_");
    assert!(config.durable);
    assert!(!self::config("redis://host?durable=false&response-timeout=2s").durable);

    let tls = config.options.tls.unwrap();
    assert_eq!(tls.ca, Some("/etc/my ca.pem".into()));
    let identity = tls.identity.unwrap();
    assert_eq!(identity.certificate, "/c".into());
    assert_eq!(identity.key, "/k".into());
    assert_eq!(tls.server_name.as_deref(), Some("redis.internal"));
}

#[cfg(feature = "__full-tests")]
#[test]
fn invalid_urls_are_rejected_without_being_quoted() {
    for (url, advice) in [
        ("", "not a URL"),
        ("redis", "not a URL"),
        ("user7:hunter2@host", "not a URL"),
        ("user7:hunter2://host", "not a URL"),
        ("http://user7:hunter2@host", "the scheme \"http\""),
        ("http+cluster://one", "the scheme"),
        ("cluster://one", "the scheme"),
        ("unix+cluster://one", "the scheme"),
        ("rediss+unix:///r.sock", "the scheme"),
        ("redis+sentinel+cluster://one/m", "the scheme"),
        ("redis+unix+quorum://one,two,three", "the scheme"),
        ("redis://user7:hunter2@", "server address"),
        ("redis://user7:hunter2@host:99999999", "server address"),
        ("redis://user7:hunter2@0.0.0.0", "wildcard"),
        ("redis://user7:hunter2@one,two", "several hosts"),
        ("redis://:hunter2@a:26379,redis://:hunter2@b:26379", "one login"),
        ("redis://a:26379/0;redis://b:26379/0", "one scheme"),
        ("redis+sentinel://a/main redis+sentinel://b/main", "one scheme"),
        ("redis+sentinel://:hunter2@a,:hunter2@b/main", "one login"),
        ("redis://user7:hunter2@host/notanumber", "database"),
        ("redis://user7:hunter2@host/-1", "database"),
        ("redis://user7:1/hunter2@host", "%2F"),
        ("redis://user7:hunter2%ff@host", "UTF-8"),
        ("redis://u:p#hunter2@host", "%23"),
        ("rediss://u:hunter2@host/#insecure", "always verified"),
        ("redis://host?hunter2=hunter2", "unknown parameter"),
        ("redis://u:p?hunter2@host", "unknown parameter"),
        ("rediss://host?tls-ca=/a&tls-ca=/hunter2", "twice"),
        ("redis://host?db=1", "redis+unix://"),
        ("redis://host?sentinel-login=:hunter2", "redis+sentinel://"),
        ("unix://user7:hunter2@host/r.sock", "the form"),
        ("redis://host?tls-ca=/ca.pem", "rediss://"),
        ("redis://host?tls-server-name=a", "rediss://"),
        ("unix:///r.sock?tls-cert=/c&tls-key=/k", "rediss://"),
        ("rediss://host?tls-cert=/c", "both or none"),
        ("rediss://host?tls-key=/k", "both or none"),
        ("rediss://localhost?tls-ca=/no/such/ca.pem", "/no/such/ca.pem"),
        ("rediss://localhost?tls-ca=/", "the TLS file /"),
        ("redis+cluster://one,two/1", "one database"),
        ("redis://host?quarantine=1m", "append-only file"),
        ("unix:///r.sock?quarantine=1m", "append-only file"),
        ("redis+sentinel://one,two/m?quarantine=1m", "Requiring replicas"),
        ("redis+cluster://one,two?quarantine=1m", "Requiring replicas"),
        ("redis://host?durable=true", "durable is only for a quorum"),
        ("unix:///r.sock?durable=true", "append-only file"),
        ("redis+sentinel://one,two/m?durable=true", "Requiring replicas"),
        ("redis+cluster://one,two?durable=true", "Requiring replicas"),
        ("redis+sentinel://one", "the form"),
        ("redis+sentinel://one/", "the form"),
        ("redis+sentinel://one/a%20hunter2", "the form"),
        ("redis+sentinel:///m", "server address"),
        ("redis+sentinel://one,/m", "server address"),
        ("redis+sentinel://one:hunter2/m", "server address"),
        ("redis+sentinel://[::1/m", "server address"),
        ("redis+sentinel://one:0/m", "server address"),
        ("redis+sentinel://one,one:26379/m", "twice"),
        ("redis+sentinel://one/m?sentinel-login=hunter2", "USER:PASSWORD"),
        ("quorum://one", "odd number"),
        ("quorum://one,two", "odd number"),
        ("quorum://one,two,three,four", "odd number"),
        ("quorum://one,two,one", "twice"),
        ("quorum://one,,two", "server address"),
        ("quorum:", "odd number"),
        (
            "quorum:redis://a?prefix=x: redis://b?prefix=x: redis://c",
            "same prefix",
        ),
        ("etcd://one?prefix=hunter2", "the URL's path"),
        ("zookeeper://one?prefix=hunter2", "the URL's path"),
        ("quorum:user7:hunter2@a b c", "not a URL"),
        ("quorum:redis+sentinel://one/m redis://two redis://three", "Sentinel"),
        ("quorum:redis+cluster://one redis://two redis://three", "one server"),
    ] {
        assert_rejected(url, advice);
    }
}

#[test]
fn an_unknown_parameter_is_named_unless_it_may_be_part_of_a_password() {
    assert_rejected(
        "redis://user7:hunter2@host?durable=true&time_out=hunter2",
        "\"time_out\"",
    );

    // Here "secret" may belong to a password. A semicolon directly after "parameter" shows that no name is quoted.
    for url in [
        "redis://u:p?secret=x@host",
        "redis://u:p?secret=x&y=z@host",
        "redis://u:p?secret=x",
        "redis://host?secret",
        "redis+sentinel://one/m?sentinel-login=:p&secret=x",
    ] {
        assert_rejected(url, "unknown parameter; ");
    }
}

const EVERY_FORM: [&str; 5] = [
    "redis://host:1",
    "unix:///r.sock",
    "redis+sentinel://one,two/m",
    "redis+cluster://one,two",
    "quorum://a,b,c",
];

#[test]
fn invalid_values_are_rejected_by_name_in_every_form_of_url() {
    let times = ["", "5", "ms", "0ms", "-1s", "5M", "1us", "hunter2"];
    let too_long = [
        "99999999999999999999s",
        "18446744073709551615h",
        "18446744073709551615s",
    ];
    for (name, values) in [
        ("connect-timeout", &times[..]),
        ("connect-timeout", &too_long),
        ("quarantine", &times),
        ("response-timeout", &["0s", "2001ms", "hunter2"]),
        ("replicas", &["", "all", "-1"]),
        ("durable", &["", "1", "yes"]),
        ("require-auth", &["hunter2"]),
    ] {
        for url in EVERY_FORM {
            for value in values {
                assert_rejected(&format!("{url}?{name}={value}"), &format!("{name} must be"));
            }
        }
    }
}

#[test]
fn replicas_are_read_from_every_form_of_url() {
    for url in EVERY_FORM {
        let default = if nodes(url)[0].is_quorum_node() {
            Confirmation::Off
        } else {
            Confirmation::Automatic
        };
        let two = Confirmation::Strict(2.try_into().unwrap());

        for (query, expected) in [("", default), ("?replicas=0", Confirmation::Off), ("?replicas=2", two)] {
            let nodes = nodes(&format!("{url}{query}"));
            assert!(nodes.iter().all(|node| node.replicas == expected), "{url}{query}");
        }
    }
}

#[test]
fn a_prefix_is_read_and_checked_in_every_form_of_url() {
    for url in EVERY_FORM {
        for (query, prefix) in [("", ""), ("?prefix=", ""), ("?prefix=%7Bshop%7D:", "{shop}:")] {
            let mut deployment = Deployment::from_url(&format!("{url}{query}")).unwrap();
            assert_eq!(deployment.prefix().as_str(), prefix, "{url}");
        }
        lockkeeper_testkit::assert_invalid(Keeper::connect_lazy(&format!("{url}?prefix=shop")), "prefix: it must");
    }
}

#[test]
fn every_scheme_has_its_deployment_in_any_case() {
    for (url, deployment, count) in [
        ("valkey://one", "One", 1),
        ("REDIS+Sentinel://one,two/m", "One", 1),
        ("redis+cluster://one,two", "Cluster", 2),
        ("Valkey+Cluster://one,two", "Cluster", 2),
        ("quorum://one:1,one:2,one:3", "Quorum", 3),
        ("QUORUM://a,b,c,d,e", "Quorum", 5),
        ("valkey+quorum://one,two,three", "Quorum", 3),
    ] {
        let shown = format!("{:?}", Deployment::from_url(url).unwrap());
        assert!(shown.starts_with(deployment), "{url}: {shown}");
        assert_eq!(nodes(url).len(), count, "{url}");
    }
}

#[test]
fn a_sentinel_url_is_read_in_full() {
    let config = config("redis+sentinel://bob:p%40ss@one,two:7,[::1]:26380/the-master/3");
    assert_eq!(config.server(), "the-master of one:26379,two:7,[::1]:26380");
    assert_eq!(config.sentinels().unwrap().majority(), 2);
    assert_eq!(config.login(), (Some("bob"), Some("p@ss")));
    assert_eq!(config.database, 3);

    for url in ["redis+sentinel://one/m", "redis+sentinel://one/m/"] {
        let config = self::config(url);
        let sentinels = config.sentinels().unwrap();
        assert_eq!(sentinels.master.as_str(), "m");
        assert_eq!(sentinels.majority(), 1);
        assert_eq!(config.with_login(&sentinels.login).login(), (None, None));
        assert_eq!(config.login(), (None, None));
        assert_eq!(config.database, 0);
    }
}

#[test]
fn the_hosts_of_a_quorum_share_the_parameters_and_keep_their_ports() {
    let url = "quorum://bob:hunter2@localhost:7001,two,[::1]:7003/4?quarantine=2m&durable=true&connect-timeout=300ms";
    let Ok(Deployment::Quorum(config)) = Deployment::from_url(url) else {
        panic!("not a quorum")
    };

    let servers: Vec<_> = config.nodes.iter().map(RedisConfig::server).collect();
    assert_eq!(servers, ["localhost:7001", "two:6379", "[::1]:7003"]);
    assert!(config.nodes.iter().all(|node| node.database == 4 && node.durable));
    assert_eq!(config.quarantine, Duration::from_mins(2));
    assert!(!format!("{config:?}").contains("hunter2"));
}

#[cfg(feature = "__full-tests")]
#[test]
fn the_nodes_of_a_quorum_may_have_urls_of_their_own() {
    let nodes = nodes("quorum:redis://one?durable=true rediss://two?quarantine=1m\n unix:///r.sock?quarantine=2m");
    let describe = |node: &RedisConfig| (node.server(), node.durable, node.is_encrypted());
    let expected = [
        ("one:6379", true, false),
        ("two:6379", false, true),
        ("/r.sock", false, false),
    ];
    assert_eq!(
        nodes.iter().map(describe).collect::<Vec<_>>(),
        expected.map(|(server, durable, tls)| (server.to_owned(), durable, tls))
    );

    // All nodes get the longest quarantine that any of them states.
    let longest = Some(Duration::from_mins(2));
    assert!(nodes.iter().all(|node| node.quorum_quarantine == longest));
}

#[test]
fn hosts_may_have_credentials_of_their_own() {
    let of = |user, password| (Some(user), Some(password));
    for (url, logins) in [
        (
            "a:1@one,b:2@two:7,c:3@three/2",
            [of("a", "1"), of("b", "2"), of("c", "3")],
        ),
        ("a:1,2@one,two,three", [of("a", "1,2"); 3]),
        ("a:1@one,two,c:3@three", [of("a", "1"), (None, None), of("c", "3")]),
    ] {
        let nodes = nodes(&format!("quorum://{url}"));
        assert_eq!(
            nodes.iter().map(RedisConfig::login).collect::<Vec<_>>(),
            logins,
            "{url}"
        );
    }
}

#[test]
fn users_are_removed_from_messages() {
    assert_eq!(
        config("redis://bob:e@host").scrub("'bob', not bobby or abob: User bob"),
        "'<user>', not bobby or abob: User <user>"
    );
    assert_eq!(
        config("redis+sentinel://bob:a@one/m?sentinel-login=eve:n").scrub("bob and eve"),
        "<user> and <user>"
    );
}

#[cfg(feature = "__full-tests")]
#[test]
fn a_remote_server_without_credentials_is_rejected_only_on_request() {
    for url in [
        "redis://cache.example",
        "redis://10.0.0.7:6380/1",
        "redis://[2001:db8::1]",
        "redis://bob@cache.example",
        "rediss://cache.example",
        "redis://localhost.example",
        "redis+sentinel://localhost,two.example/master",
    ] {
        let lax = config(url);
        let strict = format!("{url}?require-auth=true");
        assert!(!lax.is_local(), "{url}");
        assert!(!lax.options.has_credentials(), "{url}");

        // Without `require-auth` the URL is accepted. With it, credentials from the builder suffice too.
        let check = |builder: crate::KeeperBuilder, url: &str| builder.redis_deployment(Deployment::from_url(url)?);
        check(Keeper::builder(), url).unwrap();
        assert_rejected(&strict, "no credentials");

        check(Keeper::builder().password("hunter2"), &strict).unwrap();
        let function = |_| async { Ok(Credentials::password("hunter2")) };
        check(Keeper::builder().credentials(function), &strict).unwrap();
    }

    let with_certificate = config("rediss://cache.example?tls-cert=/c.pem&tls-key=/k.pem");
    assert!(with_certificate.options.has_credentials());
}

#[test]
fn a_local_server_needs_no_credentials() {
    for url in [
        "redis://127.0.0.1",
        "redis://127.8.0.1:7000",
        "redis://[::1]",
        "redis://[::ffff:127.0.0.1]",
        "redis://LocalHost",
        "unix:///r.sock",
        "redis+sentinel://localhost/master",
    ] {
        assert!(config(url).is_local(), "{url}");
    }
}

/// The guide lists the parameters of all stores in one table.
#[cfg(feature = "__full-tests")]
#[test]
fn every_parameter_is_documented() {
    let guide = include_str!("../../../guide/connecting.md");
    let table = guide[guide.find("| parameter |").expect("a table")..].lines().skip(2);
    let documented: Vec<_> = table
        .map_while(|row| row.strip_prefix('|')?.split('|').next())
        .flat_map(|cell| cell.split(','))
        .filter_map(|parameter| parameter.trim_matches([' ', '`']).split('=').next())
        .collect();

    let of_zookeeper = crate::backend::session::url::UrlSyntax::ZOOKEEPER.parameters;
    let of_postgres = &crate::backend::postgres::OWN_PARAMETERS[..];
    assert_eq!(
        documented,
        [&COMMON_PARAMETERS[..], &url::PARAMETERS, of_zookeeper, of_postgres].concat()
    );
}
