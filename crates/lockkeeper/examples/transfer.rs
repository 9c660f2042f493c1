//! Transfers in opposite directions lock both accounts with a multi lock, so they neither deadlock nor lose money.
//!
//! Run `cargo run --example transfer`. Set `LOCKKEEPER_URL` to use a server.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use lockkeeper::{Error, Keeper};

static BALANCES: [AtomicI64; 2] = [AtomicI64::new(100), AtomicI64::new(100)];

/// Reads a balance and writes it back, as two requests to a database would.
async fn add(account: usize, amount: i64) {
    let balance = BALANCES[account].load(Ordering::SeqCst);
    tokio::time::sleep(Duration::from_millis(10)).await;
    BALANCES[account].store(balance + amount, Ordering::SeqCst);
}

async fn transfer(keeper: &Keeper, from: usize, to: usize, amount: i64) -> Result<(), Error> {
    // The order of the names does not matter.
    let accounts = keeper.multi_lock([format!("lock:account:{from}"), format!("lock:account:{to}")]);

    let guard = accounts.max_wait(Duration::from_secs(30)).lock().await?;
    tokio::join!(add(from, -amount), add(to, amount));
    guard.unlock().await?;

    println!("moved {amount} from account {from} to account {to}");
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

    tokio::try_join!(transfer(&keeper, 0, 1, 30), transfer(&keeper, 1, 0, 5))?;

    let balances = BALANCES.each_ref().map(|balance| balance.load(Ordering::SeqCst));
    println!("the balances are {balances:?}");
    assert_eq!(balances, [75, 125]);
    Ok(())
}
