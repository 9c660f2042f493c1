//! Tests that a forced unlock spares a holder that the operator has not seen.
//!
//! 1. The operator's unlock inspects the lock. A proxy holds the reply back.
//! 2. The test frees the lock, and a successor acquires it.
//! 3. The outdated reply arrives. The unlock must fail, and the successor must keep its hold.

use std::any::Any;

use lockkeeper::Keeper;
use lockkeeper_testkit::{Matcher, Proxy, RedisServer};
use tokio::task::spawn_blocking;

use super::fixture::{Console, run, text};
use super::unlock::{send_unlock, unlock_request};
use crate::exit;

const NAME: &str = "contested";

/// The roles of the holders that the operator sees, and the role of their successor.
type Takeover = (&'static [&'static str], &'static str);

const TAKEOVERS: [Takeover; 6] = [
    (&["leader"], "leader"),
    (&["writer"], "writer"),
    (&["reader", "reader"], "writer"),
    (&["permit", "permit"], "permit"),
    (&["mutex"], "mutex"),
    // The operator sees a free name. The console does not list those, so only the CLI has this row.
    (&[], "mutex"),
];

async fn hold(keeper: &Keeper, role: &str) -> Box<dyn Any + Send> {
    match role {
        "leader" => Box::new(keeper.election(NAME).campaign().await.unwrap()),
        "writer" => Box::new(keeper.rwlock(NAME).write().await.unwrap()),
        "reader" => Box::new(keeper.rwlock(NAME).read().await.unwrap()),
        "permit" => Box::new(keeper.semaphore(NAME).permits(2).acquire().await.unwrap()),
        _ => Box::new(keeper.mutex(NAME).lock().await.unwrap()),
    }
}

/// A server with the first holds, which the operator reaches through a proxy.
struct HeldLock {
    server: RedisServer,
    proxy: Proxy,
    keeper: Keeper,
    _holds: Vec<Box<dyn Any + Send>>,
}

impl HeldLock {
    async fn by(roles: &[&str]) -> Self {
        let server = RedisServer::start();
        let keeper = Keeper::connect(&server.url()).await.unwrap();
        let mut holds = Vec::new();
        for role in roles {
            holds.push(hold(&keeper, role).await);
        }

        // Load the script, so that the operator's first reply is the inspection.
        keeper.inspect(NAME).await.unwrap();
        Self {
            proxy: Proxy::start(server.address()),
            server,
            keeper,
            _holds: holds,
        }
    }

    /// Runs the three steps above with a successor in the role `next`, and checks that it keeps its hold.
    ///
    /// Returns the result of `unlock`, which must go through the proxy.
    async fn assert_spared_during<T: Send + 'static>(
        &self,
        next: &str,
        unlock: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let successor = Keeper::connect(&self.server.url()).await.unwrap();

        // An inspection is recognized by the key of a job's mark, which it reads too.
        let inspections = Matcher::scripts().containing("lockkeeper_mark");
        let inspection = self.proxy.on(inspections).hold_replies();
        let unlocking = spawn_blocking(unlock);
        inspection.fired().await;

        // Refuse new connections meanwhile. The client would retry its slow request on one, and see the successor.
        self.proxy.refuse_connections();
        self.keeper.force_unlock(NAME).await.unwrap();
        let _next = hold(&successor, next).await;
        inspection.release();
        self.proxy.accept_connections();

        let outcome = unlocking.await.unwrap();
        assert!(
            successor.inspect(NAME).await.unwrap().is_held(),
            "the next {next} has lost its hold"
        );
        outcome
    }
}

#[test(multi_thread, wire = TAKEOVERS)]
async fn the_cli_spares_the_next_holder(takeover: Takeover) {
    let (seen, next) = takeover;
    let lock = HeldLock::by(seen).await;
    let url = lock.proxy.url();

    let output = lock
        .assert_spared_during(next, move || run(&url, &["unlock", "--force", "--all", NAME]))
        .await;
    assert_eq!(output.status.code(), Some(exit::FAILURE), "{output:?}");
    assert!(text(&output.stderr).contains("has changed"), "{output:?}");
}

#[test(multi_thread, wire = TAKEOVERS.into_iter().filter(|(seen, _)| !seen.is_empty()))]
async fn the_console_spares_the_next_holder(takeover: Takeover) {
    let (seen, next) = takeover;
    let lock = HeldLock::by(seen).await;

    // Building the request lists the locks, and the proxy could take such a poll for the unlock's inspection. So a
    // second console, without the proxy, builds it. The request then needs the token of the console under test.
    let mut request = unlock_request(&Console::start(&lock.server, &[]).await, NAME).await;
    let console = Console::at(&lock.proxy.url(), &[], &[]).await;
    request["token"] = console.token.clone().into();

    let response = lock
        .assert_spared_during(next, move || send_unlock(&console, &console.open(), &request))
        .await;
    assert_eq!(response.status, 409, "{response:?}");
}
