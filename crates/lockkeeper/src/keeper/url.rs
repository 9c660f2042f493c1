//! [`StoreUrl`], a validated URL that is safe to log because it hides its passwords.

use std::fmt;
use std::str::FromStr;

use super::config::StoreConfig;
use crate::connect::url::{printable, store_of, without_passwords};
use crate::error::Error;

/// A valid [URL](crate::guide::connecting) of a deployment. `Display` and `Debug` leave out its passwords.
///
/// Use it to check a URL before connecting, and to log where a keeper connects. A Redis login without a colon is left
/// out too: Lockkeeper treats `NAME` in `redis://NAME@host` as a user name, but `redis-cli` treats it as the password.
///
/// # Examples
/// ```
/// let url: lockkeeper::StoreUrl = "redis://shop:hunter2@cache/1?prefix=shop:".parse()?;
/// assert_eq!(url.to_string(), "redis://shop@cache/1?prefix=shop:");
/// let keeper = lockkeeper::Keeper::connect_lazy(url.reveal())?;
/// # drop(keeper); Ok::<(), lockkeeper::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct StoreUrl {
    text: String,
}

impl StoreUrl {
    /// Parses a URL as [`Keeper::connect`](crate::Keeper::connect) does, without connecting.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the URL is malformed, or its store needs a cargo feature that is not enabled. The error
    /// never contains a password.
    pub fn parse(url: &str) -> Result<Self, Error> {
        StoreConfig::from_url(url)?;
        Ok(Self {
            // The parsers accept a `#` with nothing after it. Remove it, because `or_client_name` appends to this text.
            text: url.trim().trim_end_matches('#').to_owned(),
        })
    }

    /// Whether `text` begins like the URL of a store, even if it is malformed or that store's feature is off.
    ///
    /// **Unstable:** public only for the CLI.
    #[doc(hidden)]
    #[must_use]
    pub fn has_known_scheme(text: &str) -> bool {
        text.contains("://") && store_of(text).is_ok()
    }

    /// Returns this URL with the `client-name=name` parameter, unless it has a `client-name` already. Inspections show
    /// that name as the program of this keeper's holds.
    ///
    /// **Unstable:** public only for the CLI.
    ///
    /// # Examples
    /// ```
    /// let url = lockkeeper::StoreUrl::parse("redis://cache")?.or_client_name("backup");
    /// assert_eq!(url.or_client_name("other").reveal(), "redis://cache?client-name=backup");
    /// # Ok::<(), lockkeeper::Error>(())
    /// ```
    #[doc(hidden)]
    #[must_use]
    pub fn or_client_name(&self, name: &str) -> Self {
        let text = crate::connect::url::or_parameter(&self.text, "client-name", name);
        Self { text }
    }

    /// Returns the URL with its passwords. Use it only to connect.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.text
    }

    /// Returns whether the URL contains a password for the deployment, a node or the sentinels.
    #[must_use]
    pub fn has_password(&self) -> bool {
        without_passwords(&self.text) != self.text
    }
}

/// The same as [`StoreUrl::parse`].
///
/// An argument parser such as clap prints a value that it rejects, with any password in it. To avoid that, take the
/// argument as a `String`, and parse it afterwards.
impl FromStr for StoreUrl {
    type Err = Error;

    fn from_str(url: &str) -> Result<Self, Error> {
        Self::parse(url)
    }
}

impl fmt::Display for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&printable(&self.text))
    }
}

impl fmt::Debug for StoreUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("StoreUrl").field(&self.to_string()).finish()
    }
}

// They try the URLs of every store.
#[cfg(all(test, feature = "__full-tests"))]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_shown_without_its_passwords() {
        for (url, shown) in [
            ("postgres://user@host/shop", "postgres://user@host/shop"),
            ("unix:///run/r@1.sock", "unix:///run/r@1.sock"),
            ("redis://:e@host:1/2?prefix=e:", "redis://host:1/2?prefix=e:"),
            ("redis://user:a:b@c%2F@host", "redis://user@host"),
            ("unix://:canary@/run/r.sock?db=1", "unix:///run/r.sock?db=1"),
            ("quorum://user:a,b@one,two,three", "quorum://user@one,two,three"),
            (
                "quorum://a:1@one,b:2@two:7,:3@three/2",
                "quorum://a@one,b@two:7,three/2",
            ),
            (
                "quorum:redis://:1@one redis://b:2@two redis://c",
                "quorum:redis://one redis://b@two redis://c",
            ),
            // Only the nodes of a quorum or cluster have their own logins. Here the password is `1@one,b:2`.
            ("etcd://a:1@one,b:2@two", "etcd://a@two"),
            (
                "redis+sentinel://one/m?sentinel%2Dlogin=:canary",
                "redis+sentinel://one/m",
            ),
            (
                "postgres://one/shop?user=app@example&password=can@ry&lockkeeper-schema=locks",
                "postgres://one/shop?user=app@example&lockkeeper-schema=locks",
            ),
        ] {
            let parsed = StoreUrl::parse(url).unwrap();
            assert_eq!((&*parsed.to_string(), parsed.reveal()), (shown, url));
            assert_eq!(format!("{parsed:?}"), format!("StoreUrl({shown:?})"));
            assert_eq!(parsed.has_password(), url != shown, "{url}");
        }
    }

    #[test]
    fn a_redis_login_without_a_colon_is_not_shown() {
        for url in [
            "redis://canary@host:6379/3",
            "valkeys://canary@host",
            "unix://canary@/run/r.sock",
            "redis+cluster://canary@one,canary@two",
            "quorum:redis://canary@one redis://two redis://canary@three",
        ] {
            let parsed = StoreUrl::parse(url).unwrap();
            assert_eq!(parsed.to_string(), url.replace("canary@", ""));
            assert!(!parsed.has_password(), "{url}");
        }
    }

    #[test]
    fn a_url_whose_password_could_be_shown_is_rejected() {
        for url in [
            "canary",
            "redis://:can/ary@host",
            "redis://u:1?ary@host",
            "redis://host?pass=canary",
        ] {
            let message = url.parse::<StoreUrl>().unwrap_err().to_string();
            assert!(!message.contains("ary"), "{message}");
        }
    }

    #[test]
    fn the_error_for_a_common_slip_names_its_cause() {
        for (url, cause) in [
            ("\"redis://:canary@host\"", "in quotes"),
            (" 'postgres://app:canary@host/db'", "in quotes"),
            ("\u{feff}redis://:canary@host", "byte order mark"),
            ("redis+cluster://:canary@one, two", "a space"),
            ("redis+sentinel://:canary@one, two/master?prefix=a:", "a space"),
            ("quorum://one, two, three", "a space"),
            ("host:6380,password=canary=,ssl=True,abortConnect=False", ".NET"),
            ("one, two, Password=can://ary", ".NET"),
            ("rediss://host:6380,password=canary,ssl=True", ".NET"),
            ("postgres://app:canary@one, two/db", "a space"),
            ("zookeeper://one:2181, two:2181/locks", "a space"),
            ("redis://:can?ary@host", "%3F"),
            ("redis://:1?ary=x@host", "%3F"),
            ("postgres://app:canary?@host/db", "%3F"),
            (
                "redis-sentinel://canary@one,two/0#master",
                "redis+sentinel://:PASSWORD@host1,host2/master/0",
            ),
            ("rediss-sentinel://one#master", "rediss+sentinel://"),
            ("redis://host?connect-timeout=5M", "months (M)"),
        ] {
            let message = StoreUrl::parse(url).expect_err(url).to_string();
            assert!(message.contains(cause) && !message.contains("ary"), "{url}: {message}");
        }
    }

    /// Each of these paths would be valid on the server, and have other locks than `/locks`.
    #[test]
    fn a_path_that_runs_on_is_rejected() {
        for (scheme, port) in [("etcd", 2379), ("etcds", 2379), ("zookeeper", 2181)] {
            let misplaced_port = format!(":{port}");
            for rest in [
                ",b,c",
                ",b",
                ", b",
                ",",
                " b/locks",
                " b c",
                ";b/locks",
                "|b/locks",
                "，b",
                "\u{a0}b",
                "\u{200b}",
                "\"",
                "'",
                "\\",
                "/${STAGE}",
                "/{{stage}}",
                " ?connect-timeout=5s",
                "&require-auth",
                &misplaced_port,
            ] {
                let url = format!("{scheme}://a/locks{rest}");
                let message = StoreUrl::parse(&url).expect_err(&url).to_string();
                assert!(message.contains("host1:port,host2/path"), "{url}: {message}");
            }
        }
    }

    /// The client would take the other servers for all that there are, and never reach this one.
    #[test]
    fn a_server_with_a_stray_character_is_rejected() {
        for form in [
            "redis://HOST",
            "redis+cluster://a,HOST",
            "redis+sentinel://a,b,HOST/master",
            "quorum://a,b,HOST",
            "quorum:redis://a redis://b redis://HOST",
            "postgres://app@a,HOST/shop",
            "etcd://a,HOST/locks",
            "zookeeper://a,HOST/locks",
            "kubernetes://HOST/shop",
        ] {
            for host in [
                "c;d",
                "c|d",
                "c，d",
                "c\u{200b}",
                "\u{feff}c",
                "c\"",
                "${HOST}",
                "<host>",
            ] {
                let url = form.replace("HOST", host);
                let message = StoreUrl::parse(&url).expect_err(&url).to_string();
                assert!(message.contains("server address"), "{url}: {message}");
            }
            for host in ["db_1.example-shop.com.", "10.0.0.1:7", "[fe80::1%eth0]:7"] {
                StoreUrl::parse(&form.replace("HOST", host)).expect(form);
            }
        }
    }

    /// A variable from a file that was saved on Windows ends with a carriage return.
    #[test]
    fn a_control_character_is_rejected_anywhere_but_at_the_ends() {
        for url in [
            "redis://:canary\r@host",
            "redis://host?client-name=app\nredis://other",
            "unix:///run/prod\r/r.sock",
            "postgres://app@host/shop\r?sslmode=require",
            "postgres://app@host/shop\tb",
            "etcd://host/prod\r/locks",
            "zookeeper://host\r/locks",
            "kubernetes://:canary\n@host/shop",
        ] {
            let message = StoreUrl::parse(url).expect_err(url).to_string();
            assert!(
                message.contains("carriage return") && !message.contains("canary"),
                "{message}"
            );
        }

        StoreUrl::parse("\tredis://:a%0D@host\r\n").unwrap();
        StoreUrl::parse("quorum:redis://a\r\nredis://b\nredis://c").unwrap();
    }

    /// The keeper would lock without that setting, such as outside its prefix.
    #[test]
    fn a_parameter_inside_the_value_of_another_is_rejected() {
        for (start, parameter) in [
            ("redis://host?client-name=app", "prefix=shop:"),
            ("redis://host?protocol=resp3", "replicas=1"),
            ("unix:///run/r.sock?client-name=app", "db=1"),
            ("postgres://host/db?application_name=app", "lockkeeper-schema=shop"),
            ("postgres://host/db?schema=public", "sslmode=verify-full"),
            ("etcd://host?client-name=app", "require-auth=true"),
            ("zookeeper://host?client-name=app", "election=selector"),
            ("kubernetes://host/shop?client-name=app", "tls-ca=/ca"),
        ] {
            for separator in ["?", ";", ",", " ", ", "] {
                let url = format!("{start}{separator}{parameter}");
                let message = StoreUrl::parse(&url).expect_err(&url).to_string();
                assert!(message.contains("begin with ? and are joined by &"), "{url}: {message}");
            }
        }
    }

    #[test]
    fn a_password_parameter_after_the_wrong_separator_is_rejected() {
        for address in [
            "postgres://host/db",
            "etcd://host/locks",
            "zookeeper://host/locks",
            "redis://host/1",
            "unix:///run/r.sock",
            "quorum:redis://one redis://two unix:///run/r.sock",
        ] {
            for mistake in [
                "&password=canary",
                ";password=canary",
                "/password=canary",
                "&password=can@canary",
                "?client-name=app?password=canary",
                "?client-name=app;Password=canary",
                "?client-name=app?sentinel-login=:canary",
                "?protocol=resp3?password=canary",
            ] {
                let url = format!("{address}{mistake}");
                let message = StoreUrl::parse(&url).expect_err(&url).to_string();
                assert!(message.contains("begin with ? and are joined by &"), "{message}");
                assert!(message.contains("%3D"), "{message}");
                assert!(!message.contains("canary"), "{message}");
            }
        }
    }

    /// What precedes the `@` would be taken for the user, and the rest for the host.
    #[test]
    fn a_password_parameter_right_after_the_host_is_rejected() {
        let message = StoreUrl::parse("postgres://host&password=can@ary")
            .unwrap_err()
            .to_string();

        assert!(message.contains("begin with ? and are joined by &"), "{message}");
        assert!(!message.contains("can@"), "{message}");
    }

    #[test]
    fn an_equals_sign_is_accepted_if_it_is_escaped_or_in_its_place() {
        for url in [
            "postgres://host/a%3Db?user=app?password%3Db",
            "postgres://user:base64==@host/db?options=-csearch_path=shop",
            "postgres://host/db?password=base64==",
            "postgres://host/db?options=-c application_name=shop -c search_path=a,b",
            "etcd://host/team%3Dshop",
            "unix:///run/a%3Db.sock",
        ] {
            StoreUrl::parse(url).expect(url);
        }
    }
}
