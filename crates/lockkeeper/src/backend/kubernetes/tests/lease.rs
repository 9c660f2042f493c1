//! The rule for names, and the validation of what the server sends.

use serde_json::{Value, json};

use crate::backend::kubernetes::lease::{LeaseObject, UnusableLease, check_name};
use crate::base::name::Name;

/// Names, and whether Kubernetes accepts them. The contract test asks the real server.
pub(super) fn sample_names() -> Vec<(String, bool)> {
    let valid = ["a", "7", "shop-janitor", "a.b-c.d", &"a".repeat(253)].map(|name| (name.to_owned(), true));
    let invalid = [
        "order:1",
        "Order",
        "a_b",
        "-a",
        "a-",
        "a..b",
        "a.-b",
        ".a",
        &"a".repeat(254),
    ];

    valid
        .into_iter()
        .chain(invalid.map(|name| (name.to_owned(), false)))
        .collect()
}

#[test]
fn only_a_dns_subdomain_is_a_valid_name() {
    let not_for_a_path = ["..", "a/b", "a?b", "a b", "zwölf"].map(|name| (name.to_owned(), false));
    for (name, is_valid) in sample_names().into_iter().chain(not_for_a_path) {
        assert_eq!(check_name(&Name::new(&name).unwrap()).is_ok(), is_valid, "{name}");
    }
}

#[test]
fn a_malformed_lease_is_an_error() {
    // Replaces one part of a valid Lease and parses it. `Ok` says whether the Lease has a holder.
    let parse_with = |pointer: &str, value: Value| {
        let mut lease = json!({
            "kind": "Lease",
            "metadata": { "name": "jobs", "uid": "u", "resourceVersion": "7", "annotations": {} },
            "spec": { "holderIdentity": "other" },
        });
        *lease.pointer_mut(pointer).unwrap() = value;
        LeaseObject::parse(lease, "jobs").map(|lease| lease.holder().is_some())
    };

    assert_eq!(parse_with("/metadata/annotations", Value::Null), Ok(true));
    assert_eq!(parse_with("/spec", json!({})), Ok(false));

    for (pointer, value) in [
        ("", json!([])),
        ("/kind", json!("Status")),
        ("/metadata", json!(7)),
        ("/metadata/name", json!("other")),
        ("/metadata/uid", Value::Null),
        ("/metadata/resourceVersion", json!(7)),
        ("/metadata/annotations", json!([])),
        ("/spec", Value::Null),
        ("/spec/holderIdentity", json!(7)),
    ] {
        assert_eq!(parse_with(pointer, value), Err(UnusableLease::Malformed), "{pointer}");
    }

    // The version must be a number above 0 and below 2^53.
    for version in ["0", "abc", "9007199254740992", "99999999999999999999999"] {
        let parsed = parse_with("/metadata/resourceVersion", version.into());
        assert_eq!(parsed, Err(UnusableLease::Version), "{version}");
    }
}
