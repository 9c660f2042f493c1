//! For each pair of conflicting objects, a holder in Java or Rust blocks the other side, and its release wakes that
//! side. Each side can also read the other's hold.
//!
//! Java's requests are `KIND lock NAME [LEASE]` and `KIND tryLock NAME [WAIT [LEASE]]`, with times in milliseconds.

use std::time::Duration;

use lockkeeper::{Keeper, Lease};
use lockkeeper_interop::holding::{Hold, Kind};

use super::redis_with_java::{LEFT_OF_LONG_MS, LONG, RedisWithJava, ms, owner_id_of, shared_redis, soon};

/// A Redisson kind and a Lockkeeper kind that exclude each other.
#[derive(Clone, Copy)]
struct Pair {
    theirs: &'static str,
    ours: &'static str,
}

impl Pair {
    fn kind(self) -> Kind {
        self.ours.parse().unwrap()
    }

    fn name(self, test: &str) -> String {
        format!("{}-{}-{test}", self.theirs, self.ours)
    }

    async fn acquire(self, keeper: &Keeper, name: &str, wait: Option<Duration>) -> Result<Hold, lockkeeper::Error> {
        self.kind().acquire(keeper, name, wait, Lease::fixed(LONG)).await
    }
}

/// Makes a module with the three tests for each line `module: "Java's kind" and "our kind" on server;`.
macro_rules! pairs {
    ($($module:ident: $theirs:literal and $ours:literal on $redis:expr;)*) => {$(
        mod $module {
            use super::*;

            const PAIR: Pair = Pair { theirs: $theirs, ours: $ours };

            #[tokio::test]
            async fn each_finds_the_lock_busy() {
                super::each_finds_the_lock_busy($redis, PAIR).await;
            }

            #[tokio::test]
            async fn each_wakes_the_other() {
                super::each_wakes_the_other($redis, PAIR).await;
            }

            #[tokio::test]
            async fn each_reports_the_holder() {
                super::each_reports_the_holder($redis, PAIR).await;
            }
        }
    )*};
}

pairs! {
    mutex: "mutex" and "mutex" on shared_redis();
    fenced: "fenced" and "fenced" on shared_redis();
    fenced_and_mutex: "fenced" and "mutex" on shared_redis();
    mutex_and_fenced: "mutex" and "fenced" on shared_redis();
    fair: "fair" and "fair" on shared_redis();
    writers: "write" and "write" on shared_redis();
    reader_and_writer: "read" and "write" on shared_redis();
    writer_and_reader: "write" and "read" on shared_redis();
    // A waiting spin lock shows only in the server's count of commands, so it needs a server of its own.
    spin: "spin" and "spin" on &RedisWithJava::new();
}

async fn each_finds_the_lock_busy(redis: &RedisWithJava, pair: Pair) {
    let name = &pair.name("refused");
    let java = redis.thread(name);
    let keeper = redis.keeper().await;
    let theirs = pair.theirs;

    java.tell(format!("{theirs} lock {name}")).await;
    for wait in [Duration::ZERO, ms(300)] {
        let busy = pair.acquire(&keeper, name, Some(wait)).await;
        assert!(busy.as_ref().is_err_and(lockkeeper::Error::is_busy), "{busy:?}");
    }
    java.tell(format!("{theirs} unlock {name}")).await;

    let hold = pair.acquire(&keeper, name, Some(Duration::ZERO)).await;
    let hold = hold.expect("Java gave it back");
    assert!(!java.ask::<bool>(format!("{theirs} tryLock {name}")).await);
    assert!(!java.ask::<bool>(format!("{theirs} tryLock {name} 300")).await);
    assert!(!java.ask::<bool>(format!("{theirs} isHeldByCurrentThread {name}")).await);
    hold.release().await.unwrap();

    assert!(
        java.ask::<bool>(format!("{theirs} tryLock {name}")).await,
        "we gave it back"
    );
    java.tell(format!("{theirs} unlock {name}")).await;
}

async fn each_wakes_the_other(redis: &RedisWithJava, pair: Pair) {
    let name = &pair.name("woken");
    let java = redis.thread(name);
    let keeper = redis.keeper().await;
    let theirs = pair.theirs;

    // No lease expires during the test, so only a message or a spin lock's poll can lead to a grant.
    java.tell(format!("{theirs} lock {name} 60000")).await;
    let waiter = keeper.clone();
    let waited = name.clone();
    let waiting = tokio::spawn(async move { pair.acquire(&waiter, &waited, None).await });
    redis.wait_for_waiters(pair.ours, name, 1).await;
    assert!(!waiting.is_finished());

    java.tell(format!("{theirs} unlock {name}")).await;
    let mut hold = soon("a grant by Java's unlock", waiting).await.unwrap().unwrap();

    // Now Java waits for us. We release once explicitly, and once by a drop.
    for dropped in [false, true] {
        redis.wait_for_no_waiters(pair.ours, name).await;
        let waiting = java.start(format!("{theirs} lock {name} 60000"));
        redis.wait_for_waiters(theirs, name, 1).await;
        if theirs != "spin" {
            redis.wait_until_asleep(name).await;
        }
        assert!(waiting.is_under_way());

        if dropped {
            drop(hold);
        } else {
            hold.release().await.unwrap();
        }
        soon("a grant by our unlock", waiting.value::<String>()).await;

        java.tell(format!("{theirs} unlock {name}")).await;
        hold = pair.acquire(&keeper, name, None).await.unwrap();
    }
}

async fn each_reports_the_holder(redis: &RedisWithJava, pair: Pair) {
    let name = &pair.name("told");
    let java = redis.thread(name);
    let keeper = redis.keeper().await;
    let theirs = pair.theirs;

    // We inspect Java's hold, which has Redisson's default lease of 30 seconds.
    java.tell(format!("{theirs} lock {name}")).await;
    let found = keeper.inspect(name).await.unwrap();
    let owner = owner_id_of(&java).await;
    assert_eq!(found.holders.len(), 1, "{found:?}");
    assert!(found.holders[0].owner.starts_with(&owner), "{found:?}, held by {owner}");
    assert_eq!(found.holders[0].holds, 1);
    let time_left = found.holders[0].time_left;
    assert!(time_left.is_some_and(|left| left <= Duration::from_secs(30)));

    java.tell(format!("{theirs} unlock {name}")).await;
    assert!(!keeper.inspect(name).await.unwrap().is_held());

    // Java reads the lease of our hold, and cannot unlock it.
    let hold = pair.acquire(&keeper, name, None).await.unwrap();
    let found = keeper.inspect(name).await.unwrap();
    assert_eq!(found.holders[0].owner, hold.owner());
    let left: u64 = java.ask(format!("{theirs} remainTimeToLive {name}")).await;
    assert!(LEFT_OF_LONG_MS.contains(&left), "{left}");

    let rejected = java.attempt(format!("{theirs} unlock {name}")).await.unwrap_err();
    assert!(rejected.0.starts_with("IllegalMonitorStateException"), "{rejected}");
    hold.release().await.unwrap();
}
