//! Records what keepers send to the model on a [tour](super::tour), and sends the same to a real server.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use lockkeeper_redis_model::{Deployment, Request, Topology, UNIX_START};
use lockkeeper_testkit::RedisServer;
use redis::Value;

use super::tour::use_every_object;
use super::{command, connect, on_the_model, release_of, require_redis_7, send};
use crate::fixture::story::script_of;
use crate::fixture::{Model, Setup};

/// The commands whose replies describe the server or the connection. `states` compares those.
const ABOUT_THE_SERVER: [&str; 6] = ["HELLO", "CLIENT", "INFO", "ROLE", "SUBSCRIBE", "UNSUBSCRIBE"];

/// The scripts that only a quorum and a proxy's probe need.
const NOT_FOR_OBJECTS: [&str; 3] = ["probe", "mutex/raise_token", "plain_mutex/raise_token"];

#[test(wire)]
async fn a_real_server_gives_the_same_reply_to_every_script() {
    require_redis_7();
    let server = RedisServer::builder().own_clock().start();
    let deployment = Deployment {
        release: release_of(&server),
        ..Deployment::new(Topology::Standalone, 0)
    };
    let requests = on_the_model(async || record_tour(deployment).await);

    let mut connections = BTreeMap::new();
    for request in &requests {
        if let Entry::Vacant(entry) = connections.entry(request.connection) {
            entry.insert(connect(&server).await);
        }
        server.stop_clock((UNIX_START + request.time).as_micros().try_into().unwrap());
        let reply = send(
            connections.get_mut(&request.connection).unwrap(),
            &command(&request.words),
        )
        .await;

        if !ABOUT_THE_SERVER.iter().any(|command| request.is(command)) {
            let expected = redis::parse_redis_value(&request.reply.encode()).unwrap();
            let script = script_of(request);
            let [reply, expected] = [reply, expected].map(|reply| comparable(reply, script));
            assert_eq!(reply, expected, "{script:?} at {:?}", request.time);
        }
    }
}

#[test]
fn the_tour_runs_every_script() {
    let requests = on_the_model(async || record_tour(Deployment::new(Topology::Standalone, 0)).await);

    let run: BTreeSet<_> = requests.iter().filter_map(script_of).collect();
    let all = lockkeeper::redis::scripts().into_iter().map(|script| script.name);
    // A script's variant for a cluster differs only in the command that publishes.
    let plain = all.filter(|name| !name.ends_with(" sharded"));
    let unused: Vec<_> = plain.filter(|name| !run.contains(name.as_str())).collect();

    assert_eq!(unused, NOT_FOR_OBJECTS);
}

/// Ends before the keepers do, because the record does not show when a connection closes.
async fn record_tour(deployment: Deployment) -> Vec<Request> {
    let model = Model::of(Setup::Server, deployment, 1);
    let keepers = [model.connect("").await.unwrap(), model.connect("").await.unwrap()];
    use_every_object(&keepers[0], &keepers[1]).await;
    model.history(|history| history.requests.clone())
}

/// Leaves out the text of an error, which differs between versions, and the order of a hash's fields.
fn comparable(reply: Value, script: Option<&str>) -> Value {
    match reply {
        Value::ServerError(error) => Value::SimpleString(error.code().to_owned()),
        Value::Array(mut parts) if script == Some("inspect") => {
            for part in &mut parts {
                if let Value::Array(items) = part {
                    items.sort_by_cached_key(|item| format!("{item:?}"));
                }
            }
            Value::Array(parts)
        }
        reply => reply,
    }
}
