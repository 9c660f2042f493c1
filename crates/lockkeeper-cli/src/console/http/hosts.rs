//! Validates the `Host` header, to prevent DNS rebinding.

use axum::http::uri::Authority;
use axum::http::{HeaderMap, header};
use std::net::{IpAddr, SocketAddr};

/// The host names and addresses that a server accepts.
///
/// An attacker can point a DNS name at this machine, and the browser then treats the server as part of the attacker's
/// site. So a name must be on the list. An IP address cannot be rebound. The port is ignored, because the browser may
/// connect through a tunnel.
#[derive(Clone, Debug)]
pub(crate) struct Hosts {
    listen_address: IpAddr,
    names: Vec<String>,
}

impl Hosts {
    /// Accepts the listening address, the loopback names and `names`.
    pub(crate) fn new(listen_address: SocketAddr, names: &[String]) -> Self {
        Self {
            listen_address: listen_address.ip(),
            names: names.iter().map(|name| name.to_ascii_lowercase()).collect(),
        }
    }

    /// Returns the request's `Host` header, if there is exactly one and it is accepted.
    pub(crate) fn check(&self, headers: &HeaderMap) -> Option<Authority> {
        let mut hosts = headers.get_all(header::HOST).iter();
        let (Some(host), None) = (hosts.next(), hosts.next()) else {
            return None;
        };
        let authority: Authority = host.to_str().ok()?.parse().ok()?;
        self.contains(&authority).then_some(authority)
    }

    fn contains(&self, authority: &Authority) -> bool {
        let host = authority.host().to_ascii_lowercase();
        if host == "localhost" || self.names.contains(&host) {
            return true;
        }

        let bare = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'))
            .unwrap_or(&host);
        match bare.parse::<IpAddr>() {
            Ok(address) => {
                address.is_loopback() || address == self.listen_address || self.listen_address.is_unspecified()
            }
            Err(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Hosts;
    use axum::http::{HeaderMap, HeaderValue, header};

    fn is_ours(listen_address: &str, hosts: &[&str]) -> bool {
        let ours = Hosts::new(listen_address.parse().expect("an address"), &["Ops.Example".to_owned()]);
        let mut headers = HeaderMap::new();
        for host in hosts {
            headers.append(header::HOST, HeaderValue::from_str(host).expect("text"));
        }
        ours.check(&headers).is_some()
    }

    #[test]
    fn only_the_servers_own_names_are_accepted() {
        for host in [
            "127.0.0.1:8377",
            "localhost",
            "LOCALHOST:9",
            "[::1]:8377",
            "ops.example",
            "OPS.example:443",
        ] {
            assert!(is_ours("127.0.0.1:8377", &[host]), "{host}");
        }

        for host in [
            "evil.example",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "10.0.0.7:8377",
            "0.0.0.0",
            "",
        ] {
            assert!(!is_ours("127.0.0.1:8377", &[host]), "{host}");
        }

        assert!(is_ours("10.0.0.7:8377", &["10.0.0.7:8377"]));
        assert!(!is_ours("10.0.0.7:8377", &["10.0.0.8:8377"]));
        assert!(is_ours("0.0.0.0:8377", &["10.0.0.8:8377"]) && !is_ours("0.0.0.0:8377", &["evil.example"]));
        assert!(!is_ours("127.0.0.1:1", &[]) && !is_ours("127.0.0.1:1", &["localhost", "evil.example"]));
    }
}
