//! Lists the DNS lookups that are running, so that a timeout can say when the name server is the cause.
//!
//! A lookup and the calls that time out on it are in different tasks, and on different threads. The list is shared by
//! all keepers, as the system's resolver is. It has no addresses.

use std::sync::Mutex;

use super::lock;

/// The host of each running lookup. A host can be listed several times.
static HOSTS: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Lists a lookup until it is dropped.
pub(crate) struct RunningLookup(String);

impl RunningLookup {
    pub(crate) fn of(host: &str) -> Self {
        lock(&HOSTS).push(host.to_owned());
        Self(host.to_owned())
    }
}

impl Drop for RunningLookup {
    fn drop(&mut self) {
        let mut hosts = lock(&HOSTS);
        if let Some(index) = hosts.iter().position(|host| *host == self.0) {
            hosts.swap_remove(index);
        }
    }
}

/// The first host in `servers` whose lookup is running. `servers` is a description such as `a:6379,b:6379`.
pub(crate) fn unresolved_host(servers: &str) -> Option<&str> {
    let hosts = lock(&HOSTS);
    let mut words = servers.split([' ', ',', ':']);
    words.find(|word| hosts.iter().any(|host| host == word))
}

/// What the message of a timeout adds about `servers`. It is empty unless a lookup of one of them is running.
pub(crate) fn lookup_note(servers: &str) -> String {
    let note = |host| format!(" (the DNS lookup of {host} has not finished)");
    unresolved_host(servers).map_or_else(String::new, note)
}
