//! Recognises which script a request runs, so that a fault can target one step.

use std::sync::LazyLock;

use lockkeeper::redis::scripts;
use lockkeeper_testkit::Matcher;
use lockkeeper_testkit::proxy::Request;

/// The hashes of one step's scripts, one per layout or kind.
type Hashes = LazyLock<Vec<String>>;

/// Finds the SHA-1 hashes of the library's scripts by name.
fn hashes(names: &[&str]) -> Vec<String> {
    let known = scripts();
    let of = |name: &&str| {
        let script = known.iter().find(|script| script.name == *name);
        script
            .unwrap_or_else(|| panic!("the library has no script {name}"))
            .hash
            .clone()
    };
    names.iter().map(of).collect()
}

static ACQUIRE: Hashes = LazyLock::new(|| {
    hashes(&[
        "mutex/acquire",
        "mutex/acquire_batch",
        "mutex/wait",
        "plain_mutex/acquire",
        "plain_mutex/acquire_batch",
        "plain_mutex/wait",
        "fair_mutex/acquire",
        "semaphore/acquire",
        "counting_semaphore/acquire",
    ])
});
static RENEW: Hashes = LazyLock::new(|| hashes(&["renew", "plain_mutex/renew", "semaphore/renew"]));
static RELEASE: Hashes = LazyLock::new(|| {
    hashes(&[
        "mutex/release",
        "mutex/release_batch",
        "plain_mutex/release",
        "plain_mutex/release_batch",
        "plain_mutex/release_to_queue",
        "fair_mutex/release",
        "semaphore/release",
        "counting_semaphore/release",
    ])
});
static RAISE: Hashes = LazyLock::new(|| hashes(&["mutex/raise_token"]));
static LEAVE: Hashes = LazyLock::new(|| hashes(&["barrier/leave"]));
static UPGRADE: Hashes = LazyLock::new(|| hashes(&["rwlock/upgrade"]));
static DOWNGRADE: Hashes = LazyLock::new(|| hashes(&["rwlock/downgrade"]));
static READ_RENEWAL: Hashes = LazyLock::new(|| hashes(&["rwlock/renew_read"]));
static SEVERAL: Hashes = LazyLock::new(|| hashes(&["multi_mutex/acquire"]));

fn calls(request: &Request, hashes: &Hashes) -> bool {
    request.command == "EVALSHA" && hashes.iter().any(|hash| request.argument(0) == hash.as_str())
}

pub(crate) fn is_acquire(request: &Request) -> bool {
    calls(request, &ACQUIRE)
}

pub(crate) fn is_renewal(request: &Request) -> bool {
    calls(request, &RENEW)
}

pub(crate) fn is_release(request: &Request) -> bool {
    calls(request, &RELEASE) || ["DELEX", "DELIFEQ"].contains(&&*request.command)
}

pub(crate) fn is_leave(request: &Request) -> bool {
    calls(request, &LEAVE)
}

pub(crate) fn is_upgrade(request: &Request) -> bool {
    calls(request, &UPGRADE)
}

pub(crate) fn is_downgrade(request: &Request) -> bool {
    calls(request, &DOWNGRADE)
}

pub(crate) fn is_read_renewal(request: &Request) -> bool {
    calls(request, &READ_RENEWAL)
}

/// Whether the request acquires a multi mutex.
pub(crate) fn is_several(request: &Request) -> bool {
    calls(request, &SEVERAL)
}

/// Whether the request writes a quorum's token back to a node.
pub(crate) fn is_write_back(request: &Request) -> bool {
    calls(request, &RAISE)
}

/// Requests that acquire the lock `name`.
pub(crate) fn acquires(name: &str) -> Matcher {
    on_name(name, is_acquire)
}

/// Requests that release the lock `name`.
pub(crate) fn releases(name: &str) -> Matcher {
    on_name(name, is_release)
}

/// Requests that renew the lock `name`.
pub(crate) fn renewals(name: &str) -> Matcher {
    on_name(name, is_renewal)
}

/// Requests that write a token back for the lock `name`.
pub(crate) fn write_backs(name: &str) -> Matcher {
    on_name(name, is_write_back)
}

fn on_name(name: &str, wanted: fn(&Request) -> bool) -> Matcher {
    Matcher::scripts().containing(name).when(wanted)
}
