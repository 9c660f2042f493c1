//! A client that disconnects cancels its wait and leaves nothing on the server. A sale under way is completed.

use crate::fixture::{SOON, on_redis, restock, start};
use flash_sale::sale::TICKET;
use lockkeeper::Keeper;
use lockkeeper_testkit::{RedisServer, wait_until};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

/// All permits of the service's strategy `semaphore`.
const PERMITS: u32 = 8;

/// Asks for a ticket and does not read the answer. Dropping the stream disconnects the buyer.
async fn start_buyer(at: SocketAddr, strategy: &str) -> TcpStream {
    let mut stream = TcpStream::connect(at).await.expect("connected");
    let request = format!(
        "POST /api/v1/ticket/sell?strategy={strategy} HTTP/1.1\r\nhost: localhost\r\ncontent-length: 0\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.expect("sent");
    stream
}

#[test(stores)]
async fn nothing_is_left_of_buyers_who_go_away() {
    let redis = RedisServer::start();
    let service = start(|arguments| arguments.stores = on_redis(&redis.url())).await;
    let other = Keeper::connect(&redis.url()).await.expect("a keeper");

    for strategy in ["spin", "mutex", "fenced", "fair", "read-write", "semaphore"] {
        let name = format!("lock:ticket:{strategy}");
        if strategy == "semaphore" {
            // The counter is long-lived, so create it before the keys are listed.
            other
                .semaphore(&name)
                .try_set_permits(PERMITS)
                .await
                .expect("the permits");
        }
        let keys_before = redis.keys().await;

        // Hold the lock from another keeper, so that the buyers must wait.
        let held: Box<dyn Send> = match strategy {
            "read-write" => Box::new(other.rwlock(&name).write().await.expect("the lock")),
            "semaphore" => Box::new(other.semaphore(&name).acquire_many(PERMITS).await.expect("the permits")),
            "fair" => Box::new(other.fair_mutex(&name).lock().await.expect("the lock")),
            _ => Box::new(other.mutex(&name).lock().await.expect("the lock")),
        };

        let mut buyers = Vec::new();
        for _ in 0..3 {
            buyers.push(start_buyer(service.address(), strategy).await);
        }
        wait_until("three wait", SOON, async || service.buyers() == 3).await;
        if strategy == "fair" {
            wait_until("the buyers are queued on the server", SOON, async || {
                let found = other.inspect(&name).await.expect("an answer");
                if found.waiting.len() == 3 { Ok(()) } else { Err(found) }
            })
            .await;
        }

        // The buyers disconnect while they wait.
        drop(buyers);
        wait_until("the shop is empty", SOON, async || service.buyers() == 0).await;
        wait_until("nobody listens for the lock", SOON, async || {
            let channels = redis.pubsub_channels().await;
            if channels.is_empty() { Ok(()) } else { Err(channels) }
        })
        .await;

        drop(held);
        wait_until("only long-lived keys remain", SOON, async || {
            // The fenced mutex's token key never expires.
            let mut kept = redis.keys().await;
            kept.retain(|key| !keys_before.contains(key) && !key.starts_with("redisson_lock_token"));

            // A semaphore's counter stays, but no permit may be held.
            let found = other.inspect(&name).await.expect("an answer");
            if kept.is_empty() && !found.is_held() && found.waiting.is_empty() {
                Ok(())
            } else {
                Err((kept, found))
            }
        })
        .await;
    }

    let books = service.stock().books(TICKET).await.expect("the books");
    assert_eq!(books.sold, 0, "nothing was sold to them");
    assert_eq!(books.left, books.stock, "nothing was sold to them");
    service.stop().await;
}

#[test(timed)]
async fn a_sale_that_holds_the_lock_survives_a_disconnect() {
    let service = start(|arguments| arguments.think = Duration::from_millis(300)).await;

    for strategy in ["mutex", "fenced", "read-write", "semaphore"] {
        restock(service.address(), 10).await;
        let buyer = start_buyer(service.address(), strategy).await;
        wait_until("the buyer holds the lock", SOON, async || {
            let name = format!("lock:ticket:{strategy}");
            let found = service.keeper().inspect(name).await.expect("an answer");

            // With the read-write lock, the sale begins only once the buyer is the writer.
            let writes = found.holders.iter().any(|holder| holder.writes);
            if found.is_held() && (strategy != "read-write" || writes) {
                Ok(())
            } else {
                Err(found)
            }
        })
        .await;

        drop(buyer);
        wait_until("the sale has finished", SOON, async || service.buyers() == 0).await;
        let books = service.stock().books(TICKET).await.expect("the books");
        assert_eq!(books.sold, 1, "{strategy}");
        assert!(books.add_up());
    }

    service.stop().await;
}
