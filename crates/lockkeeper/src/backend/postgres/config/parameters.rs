//! The query parameters that a PostgreSQL URL may have, and the environment variables that supply their defaults.
//!
//! The URL is often shared with the application's own driver, so it may have parameters that are not meant for
//! Lockkeeper. Each known parameter takes effect, is ignored because it is harmless, or is rejected because ignoring it
//! would be unsafe.

use std::env;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::connect::url::{ServerUrl, UrlParameters, decode, invalid};
use crate::error::Error;

/// Lockkeeper's own parameters that only PostgreSQL has. A test compares this list with the guide's table.
pub(crate) const OWN_PARAMETERS: [&str; 1] = ["lockkeeper-schema"];

/// The parameters of libpq that take effect, each with the environment variable that is read if the URL lacks it.
const LIBPQ_PARAMETERS: [(&str, &str); 14] = [
    ("host", "PGHOST"),
    ("hostaddr", "PGHOSTADDR"),
    ("port", "PGPORT"),
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("dbname", "PGDATABASE"),
    ("options", "PGOPTIONS"),
    ("application_name", "PGAPPNAME"),
    ("connect_timeout", "PGCONNECT_TIMEOUT"),
    ("sslmode", "PGSSLMODE"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("channel_binding", "PGCHANNELBINDING"),
];

/// A setting of libpq that chooses or verifies the server in a way that a keeper does not support.
///
/// Ignoring one could connect to the wrong server, or skip a check.
struct RejectedParameter {
    name: &'static str,
    variable: &'static str,
    harmless_values: &'static [&'static str],
    advice: &'static str,
}

const REJECTED_PARAMETERS: [RejectedParameter; 8] = [
    RejectedParameter {
        name: "service",
        variable: "PGSERVICE",
        harmless_values: &[],
        advice: "write the service's host, port, database and user into the URL",
    },
    RejectedParameter {
        name: "sslsni",
        variable: "PGSSLSNI",
        harmless_values: &["1"],
        advice: "write the server's IP address as the host",
    },
    RejectedParameter {
        name: "gssencmode",
        variable: "PGGSSENCMODE",
        harmless_values: &["disable", "prefer"],
        advice: "use sslmode=verify-full in place of GSSAPI",
    },
    RejectedParameter {
        name: "requiressl",
        variable: "PGREQUIRESSL",
        harmless_values: &["0"],
        advice: "use sslmode=verify-full",
    },
    RejectedParameter {
        name: "require_auth",
        variable: "PGREQUIREAUTH",
        harmless_values: &[],
        advice: "use channel_binding=require",
    },
    RejectedParameter {
        name: "requirepeer",
        variable: "PGREQUIREPEER",
        harmless_values: &[],
        advice: "let only the server write to the socket's folder",
    },
    RejectedParameter {
        name: "sslcrl",
        variable: "PGSSLCRL",
        harmless_values: &[],
        advice: "trust only the server's own certificate with sslrootcert",
    },
    RejectedParameter {
        name: "sslcrldir",
        variable: "PGSSLCRLDIR",
        harmless_values: &[],
        advice: "trust only the server's own certificate with sslrootcert",
    },
];

/// The parameters that are accepted and ignored, because they concern only the application's own connections.
///
/// Some are libpq's, and the rest belong to other drivers and poolers. `target_session_attrs` does choose a server, but
/// it is safe to ignore: a keeper must write, so it always looks for the primary.
const IGNORED_PARAMETERS: [&str; 26] = [
    "schema",
    "currentSchema",
    "target_session_attrs",
    "load_balance_hosts",
    "keepalives",
    "keepalives_idle",
    "keepalives_interval",
    "keepalives_count",
    "tcp_user_timeout",
    "client_encoding",
    "fallback_application_name",
    "gssdelegation",
    "gsslib",
    "krbsrvname",
    "sslcompression",
    "sslnegotiation",
    "statement-cache-capacity",
    "statement_cache_size",
    "prepared_statement_cache_size",
    "socket_timeout",
    "supa",
    "search_path",
    "pgbouncer",
    "connection_limit",
    "pool_timeout",
    "pool_max_conns",
];

/// Replaces other drivers' spellings of parameters by those of libpq, such as `ssl=true` by `sslmode=require`.
///
/// It also merges all settings for the server, such as `statement_timeout`, into one parameter `options`.
pub(super) fn normalized(url: &str) -> Result<String, Error> {
    let Some((start, query)) = url.trim().split_once('?') else {
        return Ok(url.to_owned());
    };

    let mut pairs = Vec::new();
    let mut options = Vec::new();
    for pair in query.split('&') {
        let (name, value) = pair.split_once('=').unwrap_or_default();
        let name = decode(name)?;
        if let Some(option) = name.strip_prefix("options[").and_then(|rest| rest.strip_suffix(']')) {
            // The Rust driver sqlx passes a setting for the server as `options[name]=value`, with a plus for each
            // space. libpq writes it as `options=-c name=value`. The server splits `options` at spaces, so a space or a
            // backslash in the value must be escaped with a backslash.
            let option = format!("{option}={}", decode(&value.replace('+', " "))?);
            let option = format!("-c {}", option.replace('\\', r"\\").replace(' ', r"\ "));
            options.push(utf8_percent_encode(&option, NON_ALPHANUMERIC).to_string());
            continue;
        }

        match (&*name, value) {
            // Some tools encode a space as a plus, which libpq does not. In `options=-c+name=value` the plus can only
            // be a space, so treat all pluses in such a value as spaces.
            ("options", _) if value.contains("-c+") => options.push(value.replace('+', "%20")),
            ("options", _) => options.push(value.to_owned()),
            ("ssl", "true") | ("sslmode", "no-verify") => pairs.push("sslmode=require".to_owned()),
            ("ssl", "false") => pairs.push("sslmode=disable".to_owned()),
            ("ssl" | "ssl-mode" | "sslmode", mode) => pairs.push(format!("sslmode={}", mode.to_ascii_lowercase())),
            ("ssl-root-cert" | "ssl-ca", file) => pairs.push(format!("sslrootcert={file}")),
            ("ssl-cert", file) => pairs.push(format!("sslcert={file}")),
            ("ssl-key", file) => pairs.push(format!("sslkey={file}")),
            _ => pairs.push(pair.to_owned()),
        }
    }

    if !options.is_empty() {
        pairs.insert(0, format!("options={}", options.join("%20")));
    }

    // Any plus that is left is a real one, as it is for libpq. `ServerUrl` would decode it as a space, so escape it.
    Ok(format!("{start}?{}", pairs.join("&").replace('+', "%2B")))
}

/// Parses a [normalized] URL, and rejects the parameters that a keeper does not support.
pub(super) fn parse(url: &str) -> Result<ServerUrl<'_>, Error> {
    let libpq = LIBPQ_PARAMETERS.map(|(name, _)| name);
    let rejected = REJECTED_PARAMETERS.map(|rejected| rejected.name);

    // `parse_shared` fails on a name that is in neither list, and its error lists only the first as known. The second
    // includes the unsupported parameters, so that `check_supported` can reject them with specific advice.
    let url = ServerUrl::parse_shared(
        url,
        &[&OWN_PARAMETERS[..], &libpq].concat(),
        &[&rejected[..], &IGNORED_PARAMETERS].concat(),
    )?;

    // An empty value would override a strict variable, such as `PGSSLMODE=verify-full`, with the weak default.
    for name in ["sslmode", "channel_binding"] {
        if url.parameters.get(name) == Some("") {
            return Err(invalid(format!("{name} is empty; give it a value, or leave it out")));
        }
    }
    check_supported(&url.parameters).map(|()| url)
}

fn check_supported(parameters: &UrlParameters) -> Result<(), Error> {
    for rejected in REJECTED_PARAMETERS {
        let RejectedParameter {
            name, variable, advice, ..
        } = rejected;
        let (source, value) = match parameters.get(name) {
            Some(value) => (format!("the parameter {name}"), value.into()),
            None => (
                format!("the variable {variable}"),
                env::var_os(variable).unwrap_or_default(),
            ),
        };

        if !value.is_empty() && !rejected.harmless_values.iter().any(|harmless| value == *harmless) {
            return Err(invalid(format!(
                "{source} chooses or verifies the server in a way that is not supported; {advice}, and then unset it"
            )));
        }
    }
    Ok(())
}

/// Looks up a libpq setting. The first of these that is present decides, and an empty value counts as unset:
///
/// 1. The query parameter, as in `?user=app`.
/// 2. `in_url`, the value from another part of the URL, as in `postgres://app@host`.
/// 3. The environment variable, such as `PGUSER`.
pub(super) fn setting(parameters: &UrlParameters, name: &str, in_url: Option<String>) -> Option<String> {
    let (_, variable) = LIBPQ_PARAMETERS.iter().find(|(known, _)| *known == name)?;
    let value = parameters.get(name).map(str::to_owned).or(in_url);
    value
        .or_else(|| env::var(variable).ok())
        .filter(|value| !value.is_empty())
}
