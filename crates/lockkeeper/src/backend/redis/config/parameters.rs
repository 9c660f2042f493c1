//! Applies the query string of a URL.

use form_urlencoded::Serializer;

use super::RedisConfig;
use crate::connect::url::{self, UrlParameters, invalid};
use crate::error::UrlError;

/// The parameters that the driver parses. Lockkeeper overrides `protocol` afterwards.
const OF_DRIVER: [&str; 4] = ["db", "user", "pass", "protocol"];

/// Lockkeeper's parameters, in the order of the documentation.
const KNOWN: [&str; 16] = [
    "response-limit",
    "connect-limit",
    "heartbeat",
    "client-name",
    "replicas",
    "replica-limit",
    "quarantine",
    "durable",
    "sentinel_user",
    "sentinel_password",
    "tls-ca",
    "tls-cert",
    "tls-key",
    "tls-server-name",
    "require-auth",
    "scripts",
];

/// Parses the query string. Also returns the URL with only the driver's parameters left.
pub(super) fn split(url: &str) -> Result<(String, UrlParameters), UrlError> {
    let (address, parameters) = UrlParameters::split(url, &KNOWN, &OF_DRIVER)?;
    let of_driver = parameters.0.iter().filter(|(name, _)| OF_DRIVER.contains(name));
    let query = Serializer::new(String::new()).extend_pairs(of_driver).finish();
    let separator = if query.is_empty() { "" } else { "?" };
    Ok((format!("{address}{separator}{query}"), parameters))
}

impl UrlParameters {
    /// Calls the setter of each parameter.
    pub(super) fn apply(&self, mut config: RedisConfig) -> Result<RedisConfig, UrlError> {
        if self.get("sentinel_user").is_some() && self.get("sentinel_password").is_none() {
            return Err(invalid("sentinel_user needs a sentinel_password"));
        }
        for (name, value) in &self.0 {
            let expected = |what: &str| invalid(&format!("{name} must be {what}"));
            let (time, flag) = (|| url::time(name, value), || url::flag(name, value));
            config = match *name {
                "response-limit" => config.response_limit(time()?)?,
                "connect-limit" => config.connect_limit(time()?)?,
                "heartbeat" => config.heartbeat(time()?)?,
                "client-name" => config.client_name(value),
                "replicas" => config.replicas(value.parse().map_err(|_| expected("a number"))?),
                "replica-limit" => config.replica_limit(time()?)?,
                "quarantine" => config.quarantine(time()?)?,
                "durable" => config.durable(flag()?),
                "sentinel_password" if !config.has_sentinels() => {
                    return Err(invalid(
                        "sentinel_user and sentinel_password need a redis+sentinel:// URL",
                    ));
                }
                "sentinel_password" => config.sentinel_login(self.get("sentinel_user"), value),
                "tls-ca" => config.tls_ca(value)?,
                "tls-cert" => config.tls_client_certificate(value, self.get("tls-key").unwrap_or_default())?,
                "tls-server-name" => config.tls_server_name(value)?,
                "require-auth" => config.require_auth(flag()?),
                "scripts" if value == "preloaded" => config.preloaded_scripts(true),
                "scripts" if value == "loaded" => config.preloaded_scripts(false),
                "scripts" => return Err(expected("preloaded or loaded")),
                // Other parameters belong to the driver, or are applied above as half of a pair.
                _ => config,
            };
        }
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_the_drivers_parameters_stay_in_the_url() {
        let for_driver = |url| split(url).unwrap().0;
        let url = "rediss://user:p%40ss@host:1/2?tls-ca=/etc/my%20ca.pem&protocol=resp3&tls-cert=/c&tls-key=/k\
                   &tls-server-name=redis.internal&require-auth=yes&scripts=preloaded";
        assert_eq!(for_driver(url), "rediss://user:p%40ss@host:1/2?protocol=resp3");
        let config = RedisConfig::from_url(url).unwrap();
        assert!(config.require_auth && config.preloaded_scripts);
        let tls = config.tls.unwrap();
        assert_eq!(tls.ca, Some("/etc/my ca.pem".into()));
        assert_eq!(tls.identity, Some(("/c".into(), "/k".into())));
        assert_eq!(tls.server_name.as_deref(), Some("redis.internal"));

        let socket = "unix:///r.sock?db=1&pass=a%2Bb&scripts=loaded";
        assert_eq!(for_driver(socket), "unix:///r.sock?db=1&pass=a%2Bb");
        assert!(!RedisConfig::from_url(socket).unwrap().preloaded_scripts);
        let (url, UrlParameters(parameters)) = split("redis://host").unwrap();
        assert_eq!((url.as_str(), parameters.len()), ("redis://host", 0));
    }

    #[test]
    fn invalid_parameters_are_rejected_without_being_quoted() {
        for url in [
            "redis://host?hunter2=hunter2",
            "redis://u:p?hunter2@host",
            "redis://u:p#hunter2@host",
            "rediss://u:hunter2@host/#insecure",
            "redis://host?scripts=hunter2",
            "redis://host?require-auth=hunter2",
            "redis://host?tls-ca=/a&tls-ca=/hunter2",
            "redis://host?response-limit=hunter2",
            "unix:///r.sock?pass=hunter2&pass=hunter2",
        ] {
            let error = RedisConfig::from_url(url).unwrap_err();
            let is_fragment = url.contains('#');
            assert_eq!(
                matches!(error, UrlError::Parameter(_)),
                !is_fragment,
                "{url}: {error:?}"
            );
            assert!(!format!("{error} {error:?}").contains("hunter2"), "{url}: {error}");
        }
    }

    #[test]
    fn flags_have_two_spellings() {
        for (word, flag) in [("yes", true), ("true", true), ("no", false), ("false", false)] {
            let url = format!("redis://host?durable={word}&require-auth={word}");
            let config = RedisConfig::from_url(&url).unwrap();
            assert_eq!([config.durable, config.require_auth], [flag; 2]);
        }
    }

    #[test]
    fn limits_are_times_with_a_unit() {
        let config = RedisConfig::from_url(
            "redis://host?response-limit=250ms&connect-limit=3s&heartbeat=1m&replica-limit=40ms&quarantine=2h&client-name=a%20b",
        )
        .unwrap();
        assert_eq!(config.response_limit, Duration::from_millis(250));
        assert_eq!(config.connect_limit, Duration::from_secs(3));
        assert_eq!(config.heartbeat, Duration::from_secs(60));
        assert_eq!(config.replica_limit, Duration::from_millis(40));
        assert_eq!(config.quarantine, Some(Duration::from_secs(7_200)));
        assert_eq!(config.client_name, "a_b");
        for value in [
            "",
            "5",
            "ms",
            "-1s",
            "1.5s",
            "1 s",
            "5d",
            "99999999999999999999s",
            "18446744073709551615h",
        ] {
            let error = RedisConfig::from_url(&format!("redis://host?connect-limit={value}")).unwrap_err();
            assert!(error.to_string().starts_with("connect-limit"), "{value}: {error}");
        }
    }

    /// The documentation of `RedisConfig::from_url` and the guide list them all, in this order.
    #[test]
    fn every_parameter_is_documented() {
        let rustdoc = include_str!("url.rs");
        let rows = |text: &str, margin: &str| -> Vec<String> {
            let head = text.find(&format!("{margin}| parameter |")).expect("a table");
            text[head..]
                .lines()
                .skip(2)
                .take_while(|line| line.starts_with(&format!("{margin}|")))
                .flat_map(|line| line.split('|').nth(1).unwrap_or_default().split(','))
                .map(|cell| {
                    cell.trim()
                        .trim_matches('`')
                        .split('=')
                        .next()
                        .unwrap_or_default()
                        .to_owned()
                })
                .collect()
        };
        assert_eq!(rows(rustdoc, "    /// "), KNOWN);
        assert_eq!(rows(include_str!("../../../guide/choosing.md"), ""), KNOWN);
    }
}
