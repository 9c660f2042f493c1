//! Thirty buyers want ten tickets. Without a lock the shop oversells, and with one it does not.
//!
//! Run `cargo run --example tickets`. Set `LOCKKEEPER_URL` to use a server.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use lockkeeper::{Error, Keeper, Mutex};

const TICKETS: usize = 10;
const BUYERS: usize = 30;

/// Reads the stock and writes it back, as two requests to a database would. Returns the tickets sold.
async fn buy(stock: &AtomicUsize) -> usize {
    let left = stock.load(Ordering::SeqCst);
    if left == 0 {
        return 0;
    }

    // Other buyers read the same number during this pause.
    tokio::time::sleep(Duration::from_millis(5)).await;
    stock.store(left - 1, Ordering::SeqCst);
    1
}

async fn buy_under_lock(stock: &AtomicUsize, mutex: &Mutex) -> Result<usize, Error> {
    let guard = mutex.lock().await?;
    let sold = buy(stock).await;
    guard.unlock().await?;
    Ok(sold)
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let stock = AtomicUsize::new(TICKETS);
    let sold: usize = join_all((0..BUYERS).map(|_| buy(&stock))).await.iter().sum();
    println!("without a lock: {sold} of {TICKETS} tickets sold");
    assert!(sold > TICKETS);

    let keeper = match std::env::var("LOCKKEEPER_URL") {
        Ok(url) => Keeper::connect(&url).await?,
        Err(_) => {
            eprintln!("LOCKKEEPER_URL is not set, so these locks exclude no other process.");
            Keeper::embedded()
        }
    };
    let mutex = keeper.mutex("lock:tickets").max_wait(Duration::from_secs(30));

    let stock = AtomicUsize::new(TICKETS);
    let purchases = (0..BUYERS).map(|_| buy_under_lock(&stock, &mutex));
    let sold: usize = try_join_all(purchases).await?.iter().sum();
    println!("with a lock:    {sold} of {TICKETS} tickets sold");
    assert_eq!(sold, TICKETS);
    Ok(())
}
