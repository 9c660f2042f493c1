//! A master behind sentinels, whose replica lags, dies or is promoted.

mod excusing;
mod failovers;
mod strict;

use std::assert_matches;

use lockkeeper::simulation::{CallKind, Matcher, ModelOptions};
use lockkeeper::{Error, Keeper, Layout};

use crate::fixture::{Client, SimulatedRedis};

/// The values of the URL's `replicas`.
const DEFAULT: Option<u32> = None;
const OFF: Option<u32> = Some(0);
const STRICT: Option<u32> = Some(1);

fn replicated() -> SimulatedRedis {
    let redis = SimulatedRedis::new(Layout::Redisson);
    redis.server().connect_replica();
    redis
}

fn client(redis: &SimulatedRedis, replicas: Option<u32>) -> Client {
    let options = ModelOptions {
        has_sentinels: true,
        replicas,
        ..ModelOptions::default()
    };
    redis.client_with(Keeper::builder(), options)
}

fn waits() -> Matcher {
    Matcher::kind(CallKind::Wait)
}

#[track_caller]
fn assert_unconfirmed(error: &Error) {
    assert_matches!(error, Error::Unconfirmed { .. });
}
