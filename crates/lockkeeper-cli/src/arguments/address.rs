//! Separates the passwords from a server URL.

use super::Secret;

/// The query parameter that holds the password of sentinels.
const SECRET_PARAMETER: &str = "sentinel-login";

/// A server URL and its password.
pub(super) struct Address {
    /// The URL without the main password. It may still contain those of single quorum nodes, or one in a parameter.
    pub(super) url: String,
    /// The URL without any password, safe to print.
    pub(super) redacted: String,
    pub(super) password: Option<Secret>,
}

impl Address {
    /// Parses a URL. Returns `None` if it is malformed.
    pub(super) fn read(address: &str) -> Option<Self> {
        let (scheme, rest) = address.split_once(':')?;
        let (url, password) = split_login_password(address, scheme, rest.strip_prefix("//")?)?;
        Some(Self {
            redacted: without_parameters(&without_logins(&url)),
            url,
            password,
        })
    }

    /// Whether `url` still contains a password.
    pub(super) fn has_other_passwords(&self) -> bool {
        self.redacted != self.url
    }
}

/// Splits what follows `://` into the authority (users and hosts) and the rest.
fn split_hosts(rest: &str) -> (&str, &str) {
    rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()))
}

/// Whether hosts have users of their own, as in `a:1@one,b:2@two`.
fn have_own_logins(hosts: &str) -> bool {
    let own = hosts.split(',').map(|host| host.matches('@').count());
    own.clone().sum::<usize>() > 1 && own.max() == Some(1)
}

fn split_login_password(address: &str, scheme: &str, rest: &str) -> Option<(String, Option<Secret>)> {
    let (hosts, tail) = split_hosts(rest);
    if have_own_logins(hosts) {
        return Some((address.to_owned(), None));
    }
    let Some((login, host)) = hosts.rsplit_once('@') else {
        // A later `@` means that an unescaped character in the password ended the authority early.
        let tail = with_parameters(tail, |name| !matches!(name, "user" | "password"));
        return (hosts.is_empty() || !tail.contains('@')).then(|| (address.to_owned(), None));
    };
    let Some((user, password)) = login.split_once(':') else {
        return Some((address.to_owned(), None));
    };
    let user = if user.is_empty() {
        String::new()
    } else {
        format!("{user}@")
    };
    let password = Secret::new(decoded(password)?);
    Some((format!("{scheme}://{user}{host}{tail}"), Some(password)))
}

fn without_logins(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else {
        return url.to_owned();
    };
    let (hosts, tail) = split_hosts(rest);
    if !have_own_logins(hosts) {
        return url.to_owned();
    }
    let hosts: Vec<String> = hosts
        .split(',')
        .map(|host| match host.split_once('@') {
            Some((login, host)) => match login.split(':').next() {
                Some(user) if !user.is_empty() => format!("{user}@{host}"),
                _ => host.to_owned(),
            },
            None => host.to_owned(),
        })
        .collect();
    format!("{scheme}://{}{tail}", hosts.join(","))
}

fn without_parameters(url: &str) -> String {
    // PostgreSQL has `password`. Other clients have `pass` or `sentinel_password`, and the URL is printed before it is
    // refused.
    let is_secret = |name: &str| name == SECRET_PARAMETER || name.contains("pass");
    with_parameters(url, |name| decoded(name).is_some_and(|name| !is_secret(&name)))
}

/// Whether the URL sets a query parameter.
pub(super) fn has_parameter(url: &str, wanted: &str) -> bool {
    with_parameters(url, |name| decoded(name).is_some_and(|name| name == wanted)).contains('?')
}

/// The URL with only those query parameters whose names `keeps` accepts.
fn with_parameters(url: &str, keeps: impl Fn(&str) -> bool) -> String {
    let Some((address, query)) = url.split_once('?') else {
        return url.to_owned();
    };
    let kept: Vec<&str> = query
        .split('&')
        .filter(|pair| keeps(pair.split('=').next().unwrap_or_default()))
        .collect();
    if kept.is_empty() {
        address.to_owned()
    } else {
        format!("{address}?{}", kept.join("&"))
    }
}

/// Resolves %-escapes.
fn decoded(text: &str) -> Option<String> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        if byte == b'%' {
            let digits = [rest.next()?, rest.next()?];
            bytes.push(u8::from_str_radix(std::str::from_utf8(&digits).ok()?, 16).ok()?);
        } else {
            bytes.push(byte);
        }
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(address: &str) -> (String, String, Option<String>) {
        let read = Address::read(address).unwrap_or_else(|| panic!("{address}"));
        let password = read.password.map(|password| password.reveal().to_owned());
        (read.url, read.redacted, password)
    }

    #[test]
    fn the_password_is_taken_out_of_the_address() {
        let table = [
            ("redis://host:6379/3", "redis://host:6379/3", None),
            ("redis://user@host", "redis://user@host", None),
            ("redis://:canary@host:1/2", "redis://host:1/2", Some("canary")),
            (
                "rediss://user:ca%40n%2Fary@host/?x=1",
                "rediss://user@host/?x=1",
                Some("ca@n/ary"),
            ),
            ("redis://user:a:b@host", "redis://user@host", Some("a:b")),
            (
                "quorum://user:a,b@one,two,three",
                "quorum://user@one,two,three",
                Some("a,b"),
            ),
            (
                "unix://:canary@/run/redis.sock?db=1",
                "unix:///run/redis.sock?db=1",
                Some("canary"),
            ),
            (
                "redis+unix://user:canary@/run/r.sock",
                "redis+unix://user@/run/r.sock",
                Some("canary"),
            ),
            ("unix:///run/r@1.sock", "unix:///run/r@1.sock", None),
        ];
        for (address, url, password) in table {
            let url = url.to_owned();
            assert_eq!(
                read(address),
                (url.clone(), url, password.map(str::to_owned)),
                "{address}"
            );
        }
    }

    #[test]
    fn a_list_of_urls_is_refused_because_its_passwords_would_be_shown() {
        assert!(Address::read("quorum:redis://:canary@one redis://:canary@two redis://three").is_none());
    }

    #[test]
    fn other_passwords_stay_in_the_address_and_are_not_shown() {
        let table = [
            (
                "quorum://a:canary@one,b:canary@two:7,:canary@three/2?durable=true",
                "quorum://a@one,b@two:7,three/2?durable=true",
            ),
            (
                "redis+sentinel://one,two/m?sentinel-login=u:canary&replicas=2",
                "redis+sentinel://one,two/m?replicas=2",
            ),
            (
                "redis+sentinel://one/m?sentinel%2Dlogin=:canary",
                "redis+sentinel://one/m",
            ),
            (
                "postgres://one/shop?user=app@example&password=can@ry&schema=locks",
                "postgres://one/shop?user=app@example&schema=locks",
            ),
        ];
        for (address, redacted) in table {
            assert_eq!(read(address), (address.to_owned(), redacted.to_owned(), None));
        }
    }
}
