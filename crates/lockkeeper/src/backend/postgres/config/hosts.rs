//! Works out the hosts and ports of a PostgreSQL URL, by the rules of libpq.
//!
//! A URL should lead to the same server here as in the application's own database client. The hosts and ports can come
//! from three places, and the first that is present wins:
//!
//! - the URL's parameters `host`, `hostaddr` and `port`, as in `?host=a`;
//! - the URL's `host:port` list, as in `postgres://a:5432,b`;
//! - the environment variables, such as `PGHOST`.
//!
//! `hostaddr` gives an IP address for each host, which saves resolving its name. A host that starts with a slash is the
//! folder of a unix socket.

use std::net::IpAddr;
use std::path::Path;

use super::parameters::setting;
use crate::connect::url::{ServerUrl, UrlParameters, decode, invalid};
use crate::connect::{CertificateCheck, TlsSettings};
use crate::error::Error;

const DEFAULT_PORT: u16 = 5432;

/// Where Debian's and Red Hat's servers have their sockets.
const SOCKET_FOLDER: &str = "/var/run/postgresql";

/// Returns the hosts and ports to connect to.
///
/// With `hostaddr`, the result has IP addresses in place of the hosts' names. The server's certificate must still be
/// checked against the name, so this function stores that name in `tls`.
pub(super) fn hosts(url: &ServerUrl<'_>, tls: Option<&mut TlsSettings>) -> Result<Vec<(String, u16)>, Error> {
    let parameters = &url.parameters;
    let (hosts_in_url, ports_in_url) = hosts_and_ports(url)?;
    let names_host = hosts_in_url.is_some() || parameters.get("host").is_some();
    let mut hosts = list(parameters, "host", hosts_in_url);
    let addresses = list(parameters, "hostaddr", None);

    // Suppose that the URL names a host, while the variable `PGHOSTADDR` gives another address. libpq would connect to
    // that address, but the Rust driver sqlx to the URL's host. Lockkeeper cannot know which of them the application
    // uses, and a wrong guess would put the locks on another server than the data. So it rejects the URL.
    if names_host && !addresses.is_empty() && parameters.get("hostaddr").is_none() && hosts != addresses {
        return Err(invalid(
            "libpq would connect to PGHOSTADDR, and sqlx to the URL's host; add hostaddr= with the address that the \
             application uses, or unset the variable",
        ));
    }

    // An empty host stands for the default. It is replaced below, by its `hostaddr` or else by the local server.
    if hosts.is_empty() {
        hosts.resize(addresses.len().max(1), String::new());
    }
    if !addresses.is_empty() {
        replace_by_addresses(&mut hosts, addresses, tls)?;
    }
    for host in hosts.iter_mut().filter(|host| host.is_empty()) {
        let is_local = Path::new(SOCKET_FOLDER).is_dir();
        host.push_str(if is_local { SOCKET_FOLDER } else { "localhost" });
    }
    if hosts.len() > 1 && hosts.iter().any(|host| host.starts_with('/')) {
        return Err(invalid("a unix socket must be the only host"));
    }

    let ports: Option<Vec<u16>> = list(parameters, "port", ports_in_url)
        .iter()
        .map(|port| parse_port(port))
        .collect();
    let ports = match ports.as_deref() {
        Some([]) => &[DEFAULT_PORT][..],
        Some(ports) if ports.len() == 1 || ports.len() == hosts.len() => ports,
        _ => return Err(invalid("port must be one number, or one number for each host")),
    };
    Ok(hosts.into_iter().zip(ports.iter().copied().cycle()).collect())
}

/// The values of a setting that is a list with commas.
fn list(parameters: &UrlParameters, name: &str, in_url: Option<String>) -> Vec<String> {
    match setting(parameters, name, in_url) {
        Some(values) => values.split(',').map(str::to_owned).collect(),
        None => Vec::new(),
    }
}

fn parse_port(port: &str) -> Option<u16> {
    match port {
        "" => Some(DEFAULT_PORT),
        port => port.parse().ok().filter(|port| *port > 0),
    }
}

/// Splits the URL's `host:port` list into a list of hosts and a list of ports, in the form of those two parameters.
///
/// For example, `a:5433,b` gives the hosts `a,b` and the ports `5433,`. The empty second port stands for the default.
fn hosts_and_ports(url: &ServerUrl<'_>) -> Result<(Option<String>, Option<String>), Error> {
    let (_, authority) = url.login_and_hosts();
    if authority.is_empty() || authority.starts_with(':') {
        return Ok((None, authority.strip_prefix(':').map(str::to_owned)));
    }

    let hosts: Vec<_> = url.hosts(DEFAULT_PORT)?.into_iter().map(|(host, _)| host).collect();
    let hosts = hosts.join(",");
    let ports = authority.split(',').map(|address| match address.rsplit_once(':') {
        // In an IPv6 address without a port, such as `[::1]`, the last colon starts no port.
        Some((_, port)) if !port.ends_with(']') => port,
        _ => "",
    });
    let ports = ports.collect::<Vec<_>>().join(",");
    Ok((Some(decode(&hosts)?), Some(ports).filter(|ports| !ports.is_empty())))
}

/// Applies `hostaddr`: the client connects to these IP addresses, and uses the host's name only to check the
/// certificate.
fn replace_by_addresses(
    hosts: &mut [String],
    addresses: Vec<String>,
    tls: Option<&mut TlsSettings>,
) -> Result<(), Error> {
    let are_valid = addresses
        .iter()
        .all(|address| address.is_empty() || address.parse::<IpAddr>().is_ok());
    if addresses.len() != hosts.len() || !are_valid {
        return Err(invalid("hostaddr must have one IP address for each host"));
    }

    // Remember the name for the certificate check, unless the URL has given one as `tls-server-name`. The TLS settings
    // have only one such name for all hosts. So hosts with different names are an error if that name is checked.
    if let Some(tls) = tls.filter(|tls| tls.server_name.is_none()) {
        if hosts.iter().all(|host| *host == hosts[0]) {
            tls.server_name = Some(hosts[0].clone()).filter(|host| !host.is_empty() && !host.starts_with('/'));
        } else if tls.certificate_check == CertificateCheck::IssuerAndName {
            return Err(invalid(
                "with hostaddr, the certificates of all hosts must share one name; give it as tls-server-name",
            ));
        }
    }

    for (host, address) in hosts
        .iter_mut()
        .zip(addresses)
        .filter(|(_, address)| !address.is_empty())
    {
        *host = address;
    }
    Ok(())
}
