//! An HTTP handler that charges each order once, however many requests arrive together.
//!
//! Run `cargo run -p integrations --bin axum_handler`. Set `REDIS_URL` to use a server, and `LISTEN` for another
//! address.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::post;
use lockkeeper::Keeper;
use tokio::net::TcpListener;
use tokio::sync::RwLock;

/// The ids of the paid orders. A real service keeps them in a database that all its instances share.
type Paid = Arc<RwLock<HashSet<u64>>>;

async fn pay(State((keeper, paid)): State<(Keeper, Paid)>, Path(order): Path<u64>) -> (StatusCode, &'static str) {
    let mutex = keeper
        .mutex(format!("lock:order:{order}"))
        .max_wait(Duration::from_secs(5));

    // axum drops this future if the client disconnects. A guard would then release the lock in the middle of the
    // payment. `carry` runs the work in a task of its own, which keeps the lock until it has finished.
    let payment = mutex.carry(move |_hold| async move {
        if paid.read().await.contains(&order) {
            return Ok((StatusCode::CONFLICT, "already paid\n"));
        }
        tokio::time::sleep(Duration::from_millis(500)).await; // charge the card
        paid.write().await.insert(order);
        Ok((StatusCode::OK, "paid\n"))
    });

    payment.await.unwrap_or_else(|error: lockkeeper::Error| {
        eprintln!("{error}");
        if error.is_busy() {
            (StatusCode::TOO_MANY_REQUESTS, "the order is busy\n")
        } else if error.is_lost() {
            (StatusCode::INTERNAL_SERVER_ERROR, "the payment may be incomplete\n")
        } else {
            (StatusCode::SERVICE_UNAVAILABLE, "try again later\n")
        }
    })
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let keeper = match std::env::var("REDIS_URL") {
        Ok(url) => Keeper::connect_lazy(&url)?, // the service starts even if Redis is not up yet
        Err(_) => Keeper::embedded(),
    };
    let app = Router::new()
        .route("/orders/{order}/pay", post(pay))
        .with_state((keeper.clone(), Paid::default()));

    let listener = TcpListener::bind(std::env::var("LISTEN").as_deref().unwrap_or("127.0.0.1:3000")).await?;
    println!("try twice: curl -X POST http://{}/orders/1/pay", listener.local_addr()?);
    axum::serve(listener, app)
        .with_graceful_shutdown(async { tokio::signal::ctrl_c().await.expect("a signal handler") })
        .await?;
    keeper.close().await;
    Ok(())
}
