//! The syntax and the settings that the URLs of all engines share.
//!
//! Error messages never quote the input. Any part of a mistyped URL may be a password.

use std::net::IpAddr;
use std::time::Duration;

use crate::error::UrlError;

/// The longest time after sending in which a request may still take effect on the server.
pub(crate) const MAX_RESPONSE_LIMIT: Duration = Duration::from_secs(2);

pub(crate) const DEFAULT_CONNECT_LIMIT: Duration = Duration::from_secs(2);

/// The names and decoded values of the parameters in a URL.
pub(crate) struct UrlParameters(pub(crate) Vec<(&'static str, String)>);

impl UrlParameters {
    /// Splits off the query string and parses it. The names in `unlisted` are accepted but never suggested.
    pub(crate) fn split<'a>(
        url: &'a str,
        known: &[&'static str],
        unlisted: &[&'static str],
    ) -> Result<(&'a str, Self), UrlError> {
        let (url, fragment) = url.split_once('#').unwrap_or((url, ""));
        if fragment == "insecure" {
            return Err(unreadable(
                "certificates are always verified; trust your own certificate authority with tls-ca=FILE",
            ));
        }
        if !fragment.is_empty() {
            return Err(unreadable("nothing may follow a #; in a password, write it as %23"));
        }
        let (address, query) = url.split_once('?').unwrap_or((url, ""));
        let unknown = || invalid(&format!("unknown parameter; the known ones are {}", known.join(", ")));
        let mut parameters = Self(Vec::new());
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            let name = known.iter().chain(unlisted).find(|known| **known == name);
            let name = *name.ok_or_else(unknown)?;
            if parameters.get(name).is_some() {
                return Err(invalid(&format!("{name} is given twice")));
            }
            parameters.0.push((name, value.into_owned()));
        }
        if parameters.get("tls-cert").is_some() != parameters.get("tls-key").is_some() {
            return Err(UrlError::Tls("tls-cert and tls-key belong together: give both or none"));
        }
        Ok((address, parameters))
    }

    pub(crate) fn get(&self, wanted: &str) -> Option<&str> {
        let (_, value) = self.0.iter().find(|(name, _)| *name == wanted)?;
        Some(value)
    }
}

/// Parses the value of a parameter that is a time.
pub(crate) fn time(name: &str, value: &str) -> Result<Duration, UrlError> {
    duration(value).ok_or_else(|| {
        invalid(&format!(
            "{name} must be a number with a unit, as in 250ms, 2s, 5m or 1h"
        ))
    })
}

/// Parses the value of a parameter that is a flag.
pub(crate) fn flag(name: &str, value: &str) -> Result<bool, UrlError> {
    match value {
        "yes" | "true" => Ok(true),
        "no" | "false" => Ok(false),
        _ => Err(invalid(&format!("{name} must be yes, no, true or false"))),
    }
}

pub(crate) fn check_response_limit(limit: Duration) -> Result<Duration, UrlError> {
    if limit < Duration::from_millis(1) || limit > MAX_RESPONSE_LIMIT {
        return Err(UrlError::Limit(
            "the response limit must be between 1 millisecond and 2 seconds",
        ));
    }
    Ok(limit)
}

pub(crate) fn check_connect_limit(limit: Duration) -> Result<Duration, UrlError> {
    if limit.is_zero() {
        return Err(UrlError::Limit("the connect limit must not be zero"));
    }
    Ok(limit)
}

/// Warns that the client connects to another machine without credentials.
pub(crate) fn warn_of_anonymous(server: &str) {
    tracing::warn!(
        %server,
        "connecting without a password: any client that reaches this server can acquire and release every lock"
    );
}

/// Returns the scheme in lower case, if it is valid. In a mistyped URL the part before `://` could be a password.
pub(crate) fn scheme_of(url: &str) -> Option<String> {
    let (scheme, _) = url.split_once("://")?;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.');
    let starts_with_letter = scheme.starts_with(|first: char| first.is_ascii_alphabetic());
    (scheme.len() <= 24 && starts_with_letter && scheme.bytes().all(is_allowed)).then(|| scheme.to_ascii_lowercase())
}

/// Returns the credentials with their `@`, the list of hosts, and everything after it.
pub(crate) fn split_at_hosts(url: &str) -> (&str, &str, &str) {
    let (_, rest) = url.split_once("://").unwrap_or_default();
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (credentials, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    (credentials, hosts, path)
}

/// Parses `host`, `host:port` or `[::1]:port`.
pub(crate) fn host_and_port(address: &str, default_port: u16) -> Option<(String, u16)> {
    let (host, port) = match address.strip_prefix('[') {
        Some(rest) => match rest.split_once(']')? {
            (host, "") => (host, ""),
            (host, port) => (host, port.strip_prefix(':')?),
        },
        None => address.split_once(':').unwrap_or((address, "")),
    };
    let is_host = !host.is_empty() && !host.contains(|sign: char| sign.is_whitespace() || sign == '/' || sign == '@');
    let port = if port.is_empty() {
        default_port
    } else {
        port.parse().ok()?
    };
    (is_host && port > 0).then(|| (host.to_owned(), port))
}

pub(crate) fn is_loopback(host: &str) -> bool {
    match host.parse::<IpAddr>() {
        Ok(address) => address.to_canonical().is_loopback(),
        Err(_) => host.eq_ignore_ascii_case("localhost"),
    }
}

/// Parses `250ms`, `2s`, `5m` or `1h`. A number without a unit is ambiguous, and is rejected.
fn duration(value: &str) -> Option<Duration> {
    let (number, unit) = value.split_at(value.bytes().take_while(u8::is_ascii_digit).count());
    let unit_ms: u64 = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return None,
    };
    unit_ms.checked_mul(number.parse().ok()?).map(Duration::from_millis)
}

pub(crate) fn invalid(message: &str) -> UrlError {
    UrlError::Parameter(message.to_owned())
}

pub(crate) fn unreadable(message: &str) -> UrlError {
    UrlError::Unreadable(message.to_owned())
}
