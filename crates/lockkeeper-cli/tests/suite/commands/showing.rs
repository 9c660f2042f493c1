//! `show` and `unlock` for the objects other than locks.

use lockkeeper_testkit::RedisServer;

use super::fixture::{Background, assert_ran, code, run, show, stderr, stdout, try_run, wait_for};
use crate::exit;

#[test(wire)]
fn show_lists_the_participants_of_a_barrier() {
    let server = RedisServer::start();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let waiting = runtime.spawn({
        let url = server.url();
        async move {
            let keeper = lockkeeper::Keeper::connect(&url).await.unwrap();
            keeper.barrier("step", 2).wait().await
        }
    });
    wait_for("a waiting participant", || {
        show(&server, "step")["counts"]["waiting"] == 1
    });

    let found = show(&server, "step");
    assert_eq!(found["kind"], "barrier");
    assert_eq!(found["state"], "set");
    let waiters = found["waiters"].as_array().unwrap();
    assert_eq!(waiters.len(), 1, "{found}");

    // The participant's entry has the default lease of 30 s. The bound is generous.
    assert!(waiters[0]["ttl_ms"].as_u64() > Some(10_000), "{found}");

    // A barrier cannot be force-unlocked.
    assert_eq!(code(&run(&server, &["unlock", "--force", "step"])), exit::FAILURE);

    waiting.abort();
    wait_for("a broken barrier", || show(&server, "step")["counts"]["broken"] == 1);
    assert!(show(&server, "step")["waiters"].is_null());
}

#[test(wire)]
fn show_reports_objects_without_holders() {
    let server = RedisServer::start();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let keeper = lockkeeper::Keeper::connect(&server.url()).await.unwrap();
        keeper.latch("latch").try_set_count(3).await.unwrap();
        keeper
            .counting_semaphore("counting semaphore")
            .try_set_permits(4)
            .await
            .unwrap();
        keeper.barrier("barrier", 5).reset().await.unwrap();
        let _: () = server.query(redis::cmd("RPUSH").arg("list").arg("x")).await;
    });

    // Each object is named after its kind. The last column is a field of its counts, with the expected value.
    for (kind, state, count) in [
        ("latch", "set", Some(("count", 3))),
        ("counting semaphore", "set", Some(("available", 4))),
        ("barrier", "set", Some(("parties", 5))),
        ("list", "set", None),
    ] {
        let found = show(&server, kind);
        assert_eq!(found["kind"], kind, "{found}");
        assert_eq!(found["state"], state, "{found}");
        if let Some((word, number)) = count {
            assert_eq!(found["counts"][word], number, "{found}");
        }

        let output = run(&server, &["show", kind]);
        let text = stdout(&output);
        assert!(text.contains(&format!("kind    {kind}")), "{text}");
    }

    assert_eq!(show(&server, "nothing")["state"], "free");
}

#[test(wire)]
fn force_unlock_releases_permits_and_rejects_objects_without_holders() {
    let server = RedisServer::start();
    let permit = ["--as", "permit", "--permits", "2"];
    let holders = [(); 2].map(|()| Background::start(&server, &permit, "workers").wait_for_start());

    // A forced unlock ends the holds of both processes.
    let output = run(&server, &["unlock", "--force", "--all", "--json", "workers"]);
    assert_eq!(code(&output), 0, "{output:?}");
    let printed: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(printed["freed"], true);
    assert_eq!(printed["holders"].as_array().unwrap().len(), 2);

    assert_eq!(show(&server, "workers")["counts"]["available"], 2);
    assert_ran(&try_run(&server, &permit, &["workers"]));
    drop(holders);

    // These objects have no holders. The error names the method that changes them instead.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let keeper = lockkeeper::Keeper::connect(&server.url()).await.unwrap();
        keeper.counting_semaphore("plain").try_set_permits(1).await.unwrap();
        keeper.latch("latch").try_set_count(1).await.unwrap();
        let _: () = server.query(redis::cmd("SET").arg("number").arg("5")).await;
    });

    for (name, method) in [
        ("plain", "add_permits"),
        ("latch", "count_down"),
        ("number", "add_permits"),
    ] {
        let before = show(&server, name);
        let output = run(&server, &["unlock", "--force", name]);
        assert_eq!(code(&output), exit::FAILURE, "{output:?}");
        let text = stderr(&output);
        assert!(text.contains(method), "{text}");
        assert!(text.contains("the library's method"), "{text}");
        assert_eq!(show(&server, name), before);
    }
}

/// The key that Redisson leaves behind for one unlock of `name`. It adds a hash tag unless the name has one.
fn unlock_latch(name: &str, number: usize) -> String {
    if name.contains('{') {
        format!("redisson_unlock_latch:{name}:{number:032x}")
    } else {
        format!("redisson_unlock_latch:{{{name}}}:{number:032x}")
    }
}

/// Redisson 3.52.0 leaves a key behind for up to 20 seconds after each unlock, so there can be thousands.
#[test(stores)]
fn show_skips_the_unlock_latches_of_redisson() {
    let server = RedisServer::start();
    let kinds = ["mutex", "fair", "read", "write", "permit"];

    // Each kind has a name without a hash tag, and one with a tag.
    let names: Vec<String> = kinds
        .iter()
        .flat_map(|kind| [(*kind).to_owned(), format!("{{{kind}}}:2")])
        .collect();

    // Each of these names and the name "free" get a thousand such keys, whose values are 0 or 1.
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let mut all = redis::pipe();
        for name in names.iter().map(String::as_str).chain(["free"]) {
            for number in 0..1_000 {
                let value = usize::from(number % 3 > 0);
                all.cmd("SET")
                    .arg(unlock_latch(name, number))
                    .arg(value)
                    .arg("PX")
                    .arg(600_000)
                    .ignore();
            }
        }
        let _: () = all.query_async(&mut server.connection().await).await.unwrap();
    });

    assert_eq!(show(&server, "free")["state"], "free");
    for name in &names {
        let kind = kinds.iter().find(|kind| name.contains(**kind)).unwrap();
        let options: &[&str] = match *kind {
            "permit" => &["--as", "permit", "--permits", "2"],
            _ => &["--as", kind],
        };

        let holder = Background::start(&server, options, name).wait_for_start();
        let found = show(&server, name);
        assert_eq!(found["state"], "held", "{found}");
        assert_eq!(found["holders"].as_array().unwrap().len(), 1, "{found}");
        assert!(found["waiters"].is_null(), "{found}");

        holder.assert_finishes();
        assert_eq!(show(&server, name)["state"], "free");
    }

    // Such a key is no name.
    assert_eq!(
        code(&run(&server, &["unlock", "--force", &unlock_latch("mutex", 0)])),
        exit::USAGE
    );
    let left = runtime.block_on(server.keys());
    let latches = left.iter().filter(|key| key.starts_with("redisson_unlock_latch:"));
    assert_eq!(latches.count(), (names.len() + 1) * 1_000, "none was touched");
}

#[test(wire = ["permit", "read"])]
fn of_several_holders_only_the_chosen_one_is_freed(kind: &str) {
    let server = RedisServer::start();
    let options = ["--as", kind, "--permits", "3"];
    let options = if kind == "permit" { &options[..] } else { &options[..2] };
    let _holders = [(); 3].map(|()| Background::start(&server, options, "exports").wait_for_start());
    let ids = || {
        let holders = show(&server, "exports")["holders"].as_array().unwrap().clone();
        let ids = holders
            .iter()
            .map(|holder| holder["owner_hash"].as_str().unwrap().to_owned());
        ids.collect::<std::collections::BTreeSet<_>>()
    };
    let mut before = ids();

    for choice in [&[][..], &["--holder", "00000000"]] {
        let refused = run(&server, &[&["unlock", "--force", "exports"], choice].concat());
        assert_eq!(code(&refused), exit::FAILURE, "{refused:?}");
        assert!(before.iter().all(|id| stderr(&refused).contains(id)), "{refused:?}");
        assert_eq!(ids(), before);
    }

    let chosen = before.pop_last().unwrap();
    let freed = run(&server, &["unlock", "--force", "--holder", &chosen, "exports"]);
    assert_eq!(code(&freed), 0, "{freed:?}");
    assert_eq!(ids(), before);
}

#[test(wire)]
fn show_explains_why_a_pattern_or_a_mistyped_name_is_free() {
    let server = RedisServer::start();
    assert!(stderr(&run(&server, &["show", "lock:order:*"])).contains("lockkeeper ls"));
    assert!(stderr(&run(&server, &["show", "lock:order:1 "])).contains("ends with a space"));
    assert_eq!(stderr(&run(&server, &["show", "lock:order:1"])), "");
}

#[test(timed)]
fn a_live_holder_is_not_called_disconnected_after_a_restart() {
    let server = RedisServer::builder().append_only().start();
    let _holder = Background::start(&server, &["--fixed", "--lease", "10m"], "job").wait_for_start();
    assert_eq!(show(&server, "job")["holders"][0]["connected"], true);

    // The server reports its start in whole seconds.
    std::thread::sleep(std::time::Duration::from_secs(2));
    server.kill();
    server.restart();

    let holder = &show(&server, "job")["holders"][0];
    assert!(
        holder["process"].is_object() && holder["connected"] != false,
        "{holder}"
    );
}
