//! Parses the syntax that the URLs of all stores share:
//! `scheme://user:password@host:port,host/path?name=value&name=value`.
//!
//! Each store's configuration starts from a [`ServerUrl`], and interprets the path and its own parameters.
//!
//! An error message must never reveal a password. If a password contains an unescaped `/`, `?` or `@`, pieces of it end
//! up in other parts of the URL. So the messages quote only a scheme or the name of a parameter.

use std::net::IpAddr;
use std::time::Duration;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::spelling::nearest;
use crate::base::duration::parse_duration;
use crate::error::{Error, InvalidInput};

/// The parameters of all stores. [`ConnectOptions`](super::ConnectOptions) reads them.
pub(crate) const COMMON_PARAMETERS: [&str; 8] = [
    "response-timeout",
    "connect-timeout",
    "client-name",
    "require-auth",
    "tls-ca",
    "tls-cert",
    "tls-key",
    "tls-server-name",
];

/// The parameters of any store that contain a password.
const SECRET_PARAMETERS: [&str; 2] = ["password", "sentinel-login"];

/// A connection string of .NET has its settings among the hosts, as in Azure's `host:6380,password=KEY,ssl=True`.
const DOTNET_ADVICE: &str = "write a .NET connection string as rediss://:PASSWORD@host:port";

/// The advice for a parameter that has ended up in the path, or in another parameter's value.
const SEPARATOR_ADVICE: &str = "parameters begin with ? and are joined by &; write a real = as %3D";

/// A URL in parts, which are still percent-encoded.
#[derive(Clone)]
pub(crate) struct ServerUrl<'a> {
    /// The scheme, in lower case.
    pub(crate) scheme: String,
    /// The *authority*: the logins and hosts, between `://` and the path. A *login* is a user with a password.
    authority: &'a str,
    /// The path. It is empty, or starts with a slash.
    pub(crate) path: &'a str,
    pub(crate) parameters: UrlParameters,
}

impl<'a> ServerUrl<'a> {
    /// Splits a URL whose store has `own_parameters` beside the common ones.
    pub(crate) fn parse(url: &'a str, own_parameters: &[&'static str]) -> Result<Self, Error> {
        Self::parse_shared(url, own_parameters, &[])
    }

    /// Like [`parse`](Self::parse), for a URL that is shared with other client libraries.
    ///
    /// It also accepts `other_clients`, the names of those libraries' parameters. The error for an unknown parameter
    /// leaves them out of its list of known ones.
    pub(crate) fn parse_shared(
        url: &'a str,
        own_parameters: &[&'static str],
        other_clients: &[&'static str],
    ) -> Result<Self, Error> {
        let scheme = scheme_of(url)?;
        let (_, rest) = url.trim().split_once("://").unwrap_or_default();
        if rest.contains(char::is_control) {
            return Err(invalid(
                "the URL contains a control character, such as a carriage return from a file that was saved on \
                 Windows; remove it, or percent-encode it",
            ));
        }
        let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));

        // The `redis` crate skips the check of the TLS certificate if its URL ends in `#insecure`. Lockkeeper never
        // does, so a user who brings such a URL gets specific advice.
        if fragment == "insecure" {
            return Err(invalid(
                "certificates are always verified; trust your own certificate authority with tls-ca=FILE",
            ));
        }
        if !fragment.is_empty() {
            return Err(invalid("nothing may follow a #; in a password, write it as %23"));
        }

        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (authority, path) = split_authority(rest);

        // In `host/db&password=..`, the password would become part of the path, which messages show.
        if path.contains('=') {
            return Err(invalid(format!(
                "the path contains an =; {SEPARATOR_ADVICE}, and a / in a password as %2F"
            )));
        }

        // In `host&password=pa@ss`, half of it would become part of the user.
        let user = authority
            .rsplit_once('@')
            .and_then(|(login, _)| Login::parse(login).user);
        if user.is_some_and(|user| user.to_ascii_lowercase().contains("password=")) {
            return Err(invalid(format!(
                "the user contains the parameter password; {SEPARATOR_ADVICE}"
            )));
        }

        // The `?` may be part of a password, as in `redis://user:pa?ss@host`. The apparent query is then the rest of
        // that password, and an error must not quote it. So it counts as a real query only if valid hosts precede it,
        // which `user:pa` is not.
        let mut hosts = authority.split(',').filter_map(|host| host.rsplit('@').next());
        let any_port = 1;
        let text = if hosts.all(|host| host.is_empty() || host_and_port(host, any_port).is_some()) {
            QueryText::Parameters
        } else {
            QueryText::MaybePassword
        };

        Ok(Self {
            scheme,
            authority,
            path,
            parameters: UrlParameters::parse(query, own_parameters, other_clients, text)?,
        })
    }

    /// Returns what precedes the last `@`, and the hosts after it.
    pub(crate) fn login_and_hosts(&self) -> (&'a str, &'a str) {
        self.authority.rsplit_once('@').unwrap_or(("", self.authority))
    }

    /// Returns the login, with user and password decoded.
    pub(crate) fn login(&self) -> Result<Login, Error> {
        let Login { user, password } = Login::parse(self.login_and_hosts().0);
        Ok(Login {
            user: user.as_deref().map(decode).transpose()?,
            password: password.as_deref().map(decode).transpose()?,
        })
    }

    /// Fails if the path contains an `@`. That suggests a password with an unescaped `/`, as in
    /// `redis://user:pa/ss@host`, whose second half would be taken for the path.
    pub(crate) fn check_path(&self) -> Result<(), Error> {
        if self.path.contains('@') {
            return Err(invalid("the path contains an @; in a password, write / as %2F"));
        }
        Ok(())
    }

    /// Whether further URLs follow the first, as in `redis://a,redis://b`.
    #[cfg(feature = "redis")]
    pub(crate) fn is_list_of_urls(&self) -> bool {
        let rest = [self.authority, self.path].concat();
        rest.split_once("://")
            .is_some_and(|(first, _)| first.contains([',', ';', ' ']))
    }

    /// Returns at least one host with its port.
    pub(crate) fn hosts(&self, default_port: u16) -> Result<Vec<(String, u16)>, Error> {
        let (_, hosts) = self.login_and_hosts();

        // In `etcd://http://a`, the host appears to be `http:`, and the path `//a`.
        if self.path.starts_with("//") && hosts.ends_with(':') {
            return Err(invalid("a server is host:port, without http:// or https://"));
        }
        self.check_path()?;

        if hosts.contains('=') {
            return Err(invalid(format!("a setting is among the hosts; {DOTNET_ADVICE}")));
        }

        if hosts.contains(char::is_whitespace) {
            return Err(invalid(
                "a server address contains a space; separate servers as in host1,host2",
            ));
        }

        let hosts: Option<_> = hosts.split(',').map(|host| host_and_port(host, default_port)).collect();
        hosts.ok_or_else(|| {
            invalid("a server address has the form host, host:port or [::1]:port, and commas separate several")
        })
    }

    /// Returns one URL for each host, if the hosts have logins of their own, as in `ann:pw1@host1,bob:pw2@host2`.
    ///
    /// Otherwise returns this URL alone. For example, `ann:pw,x@host1,host2` has only one `@`, and so one login, whose
    /// password is `pw,x`.
    pub(crate) fn split_by_login(self) -> Vec<Self> {
        parts_by_login(self.authority)
            .into_iter()
            .map(|authority| Self {
                authority,
                ..self.clone()
            })
            .collect()
    }
}

/// Splits what follows `://` into the logins and hosts, and the rest.
fn split_authority(rest: &str) -> (&str, &str) {
    rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()))
}

/// Splits an authority at its commas if the hosts have logins of their own, and otherwise returns it whole.
///
/// They do if the authority has at least two `@`, and no part between commas has more than one. Two `@` in one part are
/// taken for a single login with an `@` in its password.
fn parts_by_login(authority: &str) -> Vec<&str> {
    let parts = authority.split(',');
    if authority.matches('@').count() < 2 || parts.clone().any(|part| part.matches('@').count() > 1) {
        return vec![authority];
    }
    parts.collect()
}

/// Removes the passwords from a URL. The URL must be valid, because in an invalid one a password could be anywhere.
pub(crate) fn without_passwords(url: &str) -> String {
    with_only_users(url, |login| Login::parse(login).user)
}

/// Like [`without_passwords`], but also removes a Redis login without a colon.
///
/// Lockkeeper reads that login as a user. But `redis-cli` reads it as a password, so it may well be one.
pub(crate) fn printable(url: &str) -> String {
    if store_of(url).is_ok_and(|store| store == StoreKind::Redis) {
        with_only_users(url, |login| Login::parse(login).user.filter(|_| login.contains(':')))
    } else {
        without_passwords(url)
    }
}

/// Replaces each login with what `user_of` returns for it, and removes the secret parameters.
fn with_only_users(url: &str, user_of: fn(&str) -> Option<String>) -> String {
    if let Some(nodes) = quorum_urls(url) {
        let nodes: Vec<_> = nodes
            .split(char::is_whitespace)
            .map(|node| with_only_users(node, user_of))
            .collect();
        return format!("quorum:{}", nodes.join(" "));
    }

    let Some((scheme, rest)) = url.split_once("://") else {
        return url.to_owned();
    };
    let (authority, rest) = split_authority(rest);
    let form = scheme.to_ascii_lowercase();

    // Only in a quorum or a cluster can each host have its own login.
    let parts = if form.ends_with("quorum") || form.ends_with("cluster") {
        parts_by_login(authority)
    } else {
        vec![authority]
    };

    let without_passwords = parts.into_iter().map(|part| {
        let (login, hosts) = part.rsplit_once('@').unwrap_or(("", part));
        user_of(login).map_or(hosts.to_owned(), |user| format!("{user}@{hosts}"))
    });
    let authority = without_passwords.collect::<Vec<_>>().join(",");

    let url = format!("{scheme}://{authority}{rest}");
    SECRET_PARAMETERS
        .iter()
        .fold(url, |url, name| without_parameter(&url, name))
}

fn without_parameter(url: &str, unwanted: &str) -> String {
    let (address, query) = url.split_once('?').unwrap_or((url, ""));
    let is_unwanted = |pair: &&str| form_urlencoded::parse(pair.as_bytes()).any(|(name, _)| name == unwanted);
    match query.split('&').partition::<Vec<_>, _>(is_unwanted) {
        (found, _) if found.is_empty() => url.to_owned(),
        (_, kept) if kept.is_empty() => address.to_owned(),
        (_, kept) => format!("{address}?{}", kept.join("&")),
    }
}

/// Adds a parameter to a valid URL, or to each URL of a quorum, unless it is there already.
pub(crate) fn or_parameter(url: &str, name: &str, value: &str) -> String {
    let has_parameter = |url: &str| without_parameter(url, name) != url;
    if quorum_urls(url).map_or(has_parameter(url), |nodes| nodes.split_whitespace().any(has_parameter)) {
        return url.to_owned();
    }

    if let Some(nodes) = quorum_urls(url) {
        let nodes: Vec<_> = nodes
            .split_whitespace()
            .map(|node| or_parameter(node, name, value))
            .collect();
        return format!("quorum:{}", nodes.join(" "));
    }

    let separator = if url.contains('?') { '&' } else { '?' };
    format!(
        "{url}{separator}{name}={}",
        utf8_percent_encode(value, NON_ALPHANUMERIC)
    )
}

/// A user and a password, each of which may be missing.
#[derive(Clone, Default)]
pub(crate) struct Login {
    pub(crate) user: Option<String>,
    pub(crate) password: Option<String>,
}

impl Login {
    /// Splits `user:password`, `user` or `:password`.
    pub(crate) fn parse(text: &str) -> Self {
        let (user, password) = text.split_once(':').unwrap_or((text, ""));
        let [user, password] = [user, password].map(|part| (!part.is_empty()).then(|| part.to_owned()));
        Self { user, password }
    }
}

/// What the text of an apparent query string is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueryText {
    Parameters,
    /// It may be the rest of a password with an unescaped `?`.
    MaybePassword,
}

/// The names and decoded values in a query string.
#[derive(Clone)]
pub(crate) struct UrlParameters(Vec<(&'static str, String)>);

impl UrlParameters {
    /// Parses a query string. Rejects a name that occurs twice or is unknown.
    ///
    /// The known names are the common ones, the store's `own`, and `unlisted`. The last are other libraries'
    /// parameters, which the error for an unknown name does not list.
    ///
    /// That error quotes the unknown name only if it cannot be a piece of a password.
    pub(crate) fn parse(
        query: &str,
        own: &[&'static str],
        unlisted: &[&'static str],
        text: QueryText,
    ) -> Result<Self, Error> {
        let listed = [&COMMON_PARAMETERS, own].concat();
        if let Some(swallowed) = parameter_inside_value(query, &listed) {
            return Err(invalid(format!(
                "the value of a parameter contains the parameter {swallowed}; {SEPARATOR_ADVICE}"
            )));
        }

        let known = [&listed, unlisted].concat();
        let mut parameters = Self(Vec::new());

        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            if name == "protocol" {
                // URLs that are shared with the `redis` crate may have this parameter. It is ignored, because
                // Lockkeeper always uses RESP3.
                continue;
            }
            if name == "prefix" && !known.contains(&"prefix") {
                return Err(invalid(
                    "prefix is only for Redis; to keep names apart, use the URL's path on etcd and ZooKeeper, as in \
                     host/shop, and lockkeeper-schema=shop on PostgreSQL",
                ));
            }

            let Some(&name) = known.iter().find(|known| **known == name) else {
                let is_name = !value.is_empty() && name.chars().all(|c| c.is_ascii_alphabetic() || "-_".contains(c));

                // The unknown name may be a piece of a password in two cases:
                //
                // - The query has an `@`, so the `?` may have been inside the password before that `@`.
                // - It follows `sentinel-login=user:password`, whose password may have an unescaped `&`.
                let follows_login = query.contains('@') || parameters.get("sentinel-login").is_some();
                let may_quote = text == QueryText::Parameters && is_name && !follows_login;
                let quoted = may_quote.then(|| format!(" \"{name}\""));

                let advice = match nearest(&name, &known) {
                    Some(nearest) => format!("did you mean {nearest}?"),
                    None => format!("the known ones are {}", listed.join(", ")),
                };
                let escaping = if query.contains('@') {
                    "in a password, write ? as %3F; otherwise, "
                } else {
                    ""
                };
                return Err(invalid(format!(
                    "unknown parameter{}; {escaping}{advice}",
                    quoted.unwrap_or_default()
                )));
            };

            if parameters.get(name).is_some() {
                return Err(invalid(format!("{name} is given twice")));
            }
            parameters.0.push((name, value.into_owned()));
        }
        Ok(parameters)
    }

    pub(crate) fn get(&self, wanted: &str) -> Option<&str> {
        let (_, value) = self.0.iter().find(|(name, _)| *name == wanted)?;
        Some(value)
    }

    /// Converts the value of a parameter, if it is present. The error says that it must be `expected`.
    pub(crate) fn read<T>(
        &self,
        name: &str,
        expected: &str,
        convert: fn(&str) -> Option<T>,
    ) -> Result<Option<T>, Error> {
        self.get(name)
            .map(|value| convert(value).ok_or_else(|| invalid(format!("{name} must be {expected}"))))
            .transpose()
    }

    /// Reads a duration such as `250ms`, which must be at least a millisecond.
    pub(crate) fn time(&self, name: &str) -> Result<Option<Duration>, Error> {
        let expected = "a number above zero with a unit, as in 250ms, 2s, 5m or 1h30m, and not in months (M) or years";
        self.read(name, expected, |value| {
            let is_in_range = |time: &Duration| (1..=u64::MAX.into()).contains(&time.as_millis());
            parse_duration(value).ok().filter(is_in_range)
        })
    }

    /// Reads a flag, which is off by default.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, Error> {
        Ok(self.read(name, "true or false", |value| value.parse().ok())? == Some(true))
    }
}

/// Returns the name of a parameter that occurs inside a value, followed by an unescaped `=`.
///
/// In `user=app?password=..`, messages would show the password. In `client-name=app?prefix=shop:`, the keeper would
/// lock without its prefix.
fn parameter_inside_value(query: &str, names: &[&'static str]) -> Option<&'static str> {
    let query = query.to_ascii_lowercase();
    let values = || query.split('&').filter_map(|pair| Some(pair.split_once('=')?.1));
    let is_secret_inside = |secret: &&str| values().any(|value| value.contains(&format!("{secret}=")));

    // In PostgreSQL's `options=-c name=value`, the name is that of a setting for the server.
    let settings: Vec<_> = values().map(|value| value.replace("-c ", "-c")).collect();
    let words = || {
        settings
            .iter()
            .flat_map(|value| value.split(['?', ';', ',', ' ']).skip(1))
    };
    let follows_separator = |name: &&str| words().any(|word| word.starts_with(&format!("{name}=")));

    let secret = SECRET_PARAMETERS.into_iter().find(is_secret_inside);
    secret.or_else(|| names.iter().copied().find(follows_separator))
}

/// Returns the scheme in lower case.
///
/// Error messages quote the scheme, but in a mistyped URL the part before `://` could contain a password. So this
/// accepts only a short text with the characters of a scheme, and its own error quotes nothing.
pub(crate) fn scheme_of(url: &str) -> Result<String, Error> {
    match url.trim().chars().next() {
        Some('"' | '\'' | '`' | '“' | '‘' | '„') => return Err(invalid("the URL is in quotes; remove them")),
        Some('\u{feff}') => return Err(invalid("the URL begins with a byte order mark (BOM); remove it")),
        _ => {}
    }

    let (scheme, _) = url.trim().split_once("://").unwrap_or_default();
    let has_allowed_bytes = scheme
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.'));
    let starts_with_letter = scheme.starts_with(|first: char| first.is_ascii_alphabetic());
    if scheme.len() <= 24 && starts_with_letter && has_allowed_bytes {
        return Ok(scheme.to_ascii_lowercase());
    }
    if url.split(',').skip(1).any(|setting| setting.contains('=')) {
        return Err(invalid(format!("not a URL; {DOTNET_ADVICE}")));
    }
    Err(invalid(
        "not a URL; the form is redis://host:port, postgres://user@host/database, etcd://host or zookeeper://host",
    ))
}

/// A quorum is written as `quorum://a,b,c`, or with a whole URL for each node, as `quorum:URL URL URL`. This returns
/// the URLs of the second form, and `None` for any other URL.
pub(crate) fn quorum_urls(url: &str) -> Option<&str> {
    url.trim().strip_prefix("quorum:").filter(|urls| !urls.starts_with('/'))
}

/// A store that a URL can name, whether or not its cargo feature is enabled.
///
/// Match it without a catch-all arm, so that the compiler finds each place that a new store needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreKind {
    Redis,
    Etcd,
    ZooKeeper,
    Postgres,
    Kubernetes,
}

impl StoreKind {
    /// The error for a build without this store's cargo feature.
    #[allow(dead_code, reason = "a build with all stores does not need it")]
    pub(crate) fn missing_feature(self) -> Error {
        missing_feature(match self {
            Self::Redis => "redis",
            Self::Etcd => "etcd",
            Self::ZooKeeper => "zookeeper",
            Self::Postgres => "postgres",
            Self::Kubernetes => "kubernetes",
        })
    }
}

/// Returns the store that a URL names.
pub(crate) fn store_of(url: &str) -> Result<StoreKind, Error> {
    if quorum_urls(url).is_some() {
        return Ok(StoreKind::Redis);
    }
    let scheme = scheme_of(url)?;
    match scheme.split('+').next().unwrap_or_default() {
        "redis" | "rediss" | "valkey" | "valkeys" | "unix" | "quorum" => Ok(StoreKind::Redis),
        "postgres" | "postgresql" => Ok(StoreKind::Postgres),
        _ if matches!(&*scheme, "etcd" | "etcds") => Ok(StoreKind::Etcd),
        _ if matches!(&*scheme, "zookeeper" | "zookeepers") => Ok(StoreKind::ZooKeeper),
        _ if matches!(&*scheme, "kubernetes" | "kubernetes+http") => Ok(StoreKind::Kubernetes),
        _ => Err(unknown_scheme(&scheme)),
    }
}

/// Parses `host`, `host:port` or `[::1]:port`.
fn host_and_port(address: &str, default_port: u16) -> Option<(String, u16)> {
    let (host, port) = match address.strip_prefix('[') {
        Some(rest) => match rest.split_once(']')? {
            (host, "") => (host, ""),
            (host, port) => (host, port.strip_prefix(':')?),
        },
        None => address.split_once(':').unwrap_or((address, "")),
    };

    // Beside host names and IPv6 addresses, this admits the percent-encoded folder of PostgreSQL's socket.
    let is_allowed = |character: char| character.is_alphanumeric() || "-._~+:%".contains(character);
    let is_host = !host.is_empty() && host.chars().all(is_allowed);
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

pub(crate) fn decode(text: &str) -> Result<String, Error> {
    let decoded = percent_decode_str(text).decode_utf8().map(String::from);
    decoded.map_err(|_| invalid("a percent escape is not valid UTF-8"))
}

/// The error for any invalid URL or setting.
pub(crate) fn invalid(detail: impl std::fmt::Display) -> Error {
    Error::invalid(InvalidInput::Configuration, detail.to_string())
}

pub(crate) fn unknown_scheme(scheme: &str) -> Error {
    if let Some(protocol @ ("redis" | "rediss")) = scheme.strip_suffix("-sentinel") {
        return invalid(format!(
            "this is Lettuce's form; write {scheme}://PASSWORD@host1,host2/0#master as \
             {protocol}+sentinel://:PASSWORD@host1,host2/master/0"
        ));
    }
    invalid(format!(
        "the scheme \"{scheme}\" is not supported here; use redis://, unix://, redis+sentinel://, redis+cluster://, \
         quorum://, postgres://, etcd://, zookeeper://, kubernetes:// or kubernetes+http://, or for TLS rediss://, \
         rediss+sentinel://, rediss+cluster://, rediss+quorum://, etcds:// or zookeepers://"
    ))
}

pub(crate) fn missing_feature(feature: &str) -> Error {
    invalid(format!(
        "this program was built without support for the scheme; enable Lockkeeper's cargo feature \"{feature}\""
    ))
}
