//! Several readers use a price list at once, and none sees it while a writer has changed only half of it.
//!
//! Run `cargo run --example read_write`. Set `LOCKKEEPER_URL` to use a server.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lockkeeper::{Error, Keeper, RwLock};
use tokio::time::sleep;

static SINGLE: AtomicU32 = AtomicU32::new(10);
static PAIR: AtomicU32 = AtomicU32::new(20);

async fn quote(prices: &RwLock, reader: &str) -> Result<(), Error> {
    for _ in 0..3 {
        let guard = prices.read().await?;
        let single = SINGLE.load(Ordering::SeqCst);
        sleep(Duration::from_millis(50)).await;
        let pair = PAIR.load(Ordering::SeqCst);
        guard.unlock().await?;

        println!("{reader} quotes {single} for one and {pair} for two");
        assert_eq!(pair, 2 * single);
    }
    Ok(())
}

async fn raise(prices: &RwLock) -> Result<(), Error> {
    // This waits for the current readers, and keeps new ones out.
    let guard = prices.write().await?;
    SINGLE.store(12, Ordering::SeqCst);
    sleep(Duration::from_millis(50)).await;
    PAIR.store(24, Ordering::SeqCst);
    guard.unlock().await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let keeper = match std::env::var("LOCKKEEPER_URL") {
        Ok(url) => Keeper::connect(&url).await?,
        Err(_) => {
            eprintln!("LOCKKEEPER_URL is not set, so these locks exclude no other process.");
            Keeper::embedded()
        }
    };
    let prices = keeper.rwlock("lock:prices").max_wait(Duration::from_secs(30));

    tokio::try_join!(quote(&prices, "web"), quote(&prices, "app"), raise(&prices))?;
    Ok(())
}
