//! What the keys and channels of each object begin with, as its scripts are sent them.

use std::collections::BTreeSet;

use crate::base::name::Name;
use crate::engine::ObjectSpec;
use crate::engine::object::{OBJECTS, samples};
use crate::engine::redis::inspect::inspect_call;

const NAME: &str = "NAME";

fn starts(keys: impl IntoIterator<Item = String>) -> BTreeSet<String> {
    let start = |key: String| key.split(NAME).next().map(str::to_owned);
    keys.into_iter().filter_map(start).collect()
}

/// What the keys begin with, before the name. Channels are sent as keys too.
pub(super) fn keys(object: &str) -> BTreeSet<String> {
    let name = Name::new(NAME).unwrap();
    let specs = specs(object);
    if specs.is_empty() {
        return starts(samples::keys_of(&inspect_call(name)));
    }
    let keys = |spec| samples::keys(&samples::target(spec, name.clone()));
    starts(specs.into_iter().flat_map(keys))
}

/// What the channels begin with, before the name: the object's own, and those of processes in the queue of a mutex.
pub(super) fn channels(object: &str) -> BTreeSet<String> {
    let channels = specs(object).into_iter().flat_map(|spec| {
        let target = samples::target(spec, Name::new(NAME).unwrap());
        let keys = samples::keys(&target);
        let part = &target.parts()[0];
        let channels = [part.channel.to_string(), part.queue_key.clone()];
        channels.map(|channel| keys.contains(&channel).then_some(channel))
    });
    starts(channels.flatten())
}

/// The specs of one row.
pub(super) fn specs(object: &str) -> Vec<&'static ObjectSpec> {
    let specs = OBJECTS.iter().copied();
    let row = |spec: &ObjectSpec| spec.to_string().replace("job lock", "mutex");
    specs.filter(|spec| row(spec) == object).collect()
}
