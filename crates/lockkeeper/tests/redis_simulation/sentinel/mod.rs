//! How a keeper finds its master through sentinels, and follows a failover.

mod connections;
mod failover;
mod one_address;

use lockkeeper_redis_model::NodeId;

use crate::fixture::{Client, Model, wait_until};

/// The sentinels of a master with one replica.
const SENTINELS: [NodeId; 3] = [2, 3, 4];

/// Waits until the keeper has asked for the master once more, which it does every second.
async fn wait_for_question(model: &Model, client: &Client) {
    let questions = || model.count(client, "SENTINEL GET-MASTER-ADDR-BY-NAME");
    let before = questions();
    wait_until("a question", || questions() > before).await;
}

/// A keeper that has just asked a sentinel.
async fn subscribed_keeper(model: &Model) -> Client {
    let client = model.connect("").await.unwrap();
    wait_for_question(model, &client).await;
    client
}
