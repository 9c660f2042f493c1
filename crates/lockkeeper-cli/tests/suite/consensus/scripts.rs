//! The guide's shell scripts, taken from their chapters. Each step fails once, and is hit by SIGTERM in both ways.

use std::process::Command;

use lockkeeper_testkit::{RedisServer, shell_quoted};

use super::*;
use crate::commands::fixture::wait_for;
use crate::commands::script::{FAILED, Mishap, Workspace, blocks_after, replaced};

const NAME: &str = "lock:report";
const POSTGRES: &str = include_str!("../../../../lockkeeper/src/guide/postgres.md");

fn is_free(url: &str) -> bool {
    show(url, NAME)["state"] == "free"
}

/// A program of the test kit with its arguments and variables, as the start of a line of a script.
fn line_of(command: &Command) -> String {
    let variables = command.get_envs().filter_map(|(name, value)| {
        let value = shell_quoted(value?);
        Some(format!("{}={value}", name.display()))
    });
    let words = [command.get_program()].into_iter().chain(command.get_args());
    let words: Vec<_> = variables.chain(words.map(shell_quoted)).collect();
    format!("env {}", words.join(" "))
}

#[test(stores, multi_thread)]
async fn nested_calls_keep_both_locks_until_their_command_has_ended() {
    let guide = include_str!("../../../../lockkeeper/src/guide/migration.md");
    let server = RedisServer::start();
    let urls = [server.url(), Ensemble::shared(Store::Etcd).await.fresh_url()];
    let text = replaced(
        blocks_after(guide, "nest two calls")[0],
        "redis://cache.example",
        &urls[0],
    );
    let text = replaced(&text, "etcd://one,two,three/locks", &urls[1]);

    for mishap in [None].into_iter().chain(Mishap::ALL.map(Some)) {
        let workspace = Workspace::new(&["report"]);
        let script = workspace.start(&text);
        workspace.wait_for_start("report");

        if let Some(signal @ (Mishap::SigtermToScript | Mishap::SigtermToGroup)) = mishap {
            script.suffer(signal, "report");
        }
        if mishap == Some(Mishap::SigtermToGroup) {
            workspace.wait_for_sigterm("report");
        }
        assert!(!is_free(&urls[0]) && !is_free(&urls[1]), "{mishap:?}");
        if let Some(failure @ Mishap::StepFails) = mishap {
            script.suffer(failure, "report");
        }
        workspace.finish("report");

        let code = mishap.map_or(0, |mishap| if mishap == Mishap::StepFails { FAILED } else { 143 });
        assert_eq!(script.wait_for_exit_code(), code);
        wait_for("both releases", || urls.iter().all(|url| is_free(url)));
    }
}

/// Checks a chapter's first block, which looks at a lock while `sleep 10` holds it in the background.
///
/// `lookers` are the starts of the lines that do so, each with its replacement. Returns what a healthy run prints.
fn assert_tour_is_harmless(text: &str, url: &str, lookers: &[(&str, &str)]) -> String {
    let mut text = replaced(text, "sleep 10", "./work");
    text = replaced(&text, "sleep 1;", "./pause;");
    text = replaced(&text, "lockkeeper doctor", "./doctor lockkeeper doctor");
    let mut steps = vec!["work", "pause"];
    for (step, (start, by)) in ["first", "second"].into_iter().zip(lookers) {
        text = replaced(&text, start, &format!("./{step} {by}"));
        steps.push(step);
    }
    steps.push("doctor");

    let run = |mishap_at: Option<(Mishap, &str)>| {
        let workspace = Workspace::new(&steps);
        let script = workspace.start(&text);
        workspace.wait_for_start("work");

        for step in &steps[1..] {
            // `etcdctl lock` waits for the work.
            if *step == "doctor" {
                assert!(!is_free(url), "{mishap_at:?}");
                if let Some((failure, "work")) = mishap_at {
                    script.suffer(failure, "work");
                }
                workspace.finish("work");
            }
            workspace.wait_for_start(step);

            if let Some((mishap, _)) = mishap_at.filter(|(_, at)| at == step) {
                script.suffer(mishap, step);
                if mishap != Mishap::StepFails {
                    assert!(*step == "doctor" || !is_free(url), "{mishap_at:?}");
                    break;
                }
            }
            workspace.finish(step);
        }

        workspace.finish("work");
        script.wait_for_exit_code();
        wait_for("the release", || is_free(url));
        workspace.log()
    };

    // The work runs beside the other steps, so their signals are its own.
    run(Some((Mishap::StepFails, "work")));
    for step in &steps[1..] {
        for mishap in Mishap::ALL {
            run(Some((mishap, step)));
        }
    }
    run(None)
}

#[test(stores, multi_thread)]
async fn the_tour_of_etcd_leaves_no_lock_behind() {
    let guide = include_str!("../../../../lockkeeper/src/guide/etcd_and_zookeeper.md");
    let ensemble = Ensemble::builder(Store::Etcd).start().await;
    let text = replaced(blocks_after(guide, "")[0], "etcd://127.0.0.1", &ensemble.url());
    let etcdctl = line_of(&ensemble.etcdctl());

    let lookers = [("lockkeeper show", "lockkeeper show"), ("etcdctl", &etcdctl)];
    let printed = assert_tour_is_harmless(&text, &(ensemble.url() + "/locks"), &lookers);

    assert!(printed.lines().any(|line| line == "next"), "{printed}");
}

#[test(stores, multi_thread)]
async fn the_tour_of_postgres_leaves_no_lock_behind() {
    let server = PostgresServer::start().await;
    let text = replaced(
        blocks_after(POSTGRES, "")[0],
        "postgres://app@127.0.0.1/shop",
        &server.url(),
    );
    let psql = line_of(&PostgresServer::program("psql"));

    let printed = assert_tour_is_harmless(&text, &server.url(), &[("psql", &psql)]);

    assert_contains(&printed, "(1 row)");
}

#[test(stores, multi_thread)]
async fn a_restore_keeps_the_held_locks_however_it_ends() {
    let server = PostgresServer::start().await;
    let url = server.url();
    let [pg_dump, pg_restore] = ["pg_dump", "pg_restore"].map(|name| line_of(&PostgresServer::program(name)));
    let text = blocks_after(POSTGRES, "Restoring a dump")[0];
    let text = replaced(text, "pg_restore --list", &format!("./read {pg_restore} --list"));
    let text = replaced(
        &text,
        "pg_restore --use-list",
        &format!("./restore {pg_restore} --use-list"),
    );

    // The dump has the schema, but not the later hold.
    assert_exit(0, &url, &format!("run {NAME} -- true"));
    server.sql("CREATE TABLE stock AS SELECT 7 AS count").await;
    let source = Workspace::new(&[]);
    assert_eq!(source.run(&format!("{pg_dump} -Fc -f shop.dump {url}")), 0);
    server.sql("DROP TABLE stock").await;
    let holder = start_holding(&url, &format!("run {NAME}")).await;

    let mishaps = ["read", "restore"].map(|step| Mishap::ALL.map(|mishap| Some((mishap, step))));
    for mishap_at in mishaps.into_iter().flatten().chain([None]) {
        let workspace = Workspace::new(&["read", "restore"]).with_variable("TARGET", &url);
        std::fs::copy(source.file("shop.dump"), workspace.file("shop.dump")).unwrap();
        let script = workspace.start(&text);

        for step in ["read", "restore"] {
            if let Some((mishap, _)) = mishap_at.filter(|(_, at)| *at == step) {
                workspace.wait_for_start(step);
                script.suffer(mishap, step);
                if mishap != Mishap::StepFails {
                    break;
                }
            }
            workspace.finish(step);
        }

        let code = script.wait_for_exit_code();
        assert_eq!(code == 0, mishap_at.is_none(), "{mishap_at:?}");
        assert!(!is_free(&url), "{mishap_at:?}");
    }

    assert_eq!(server.sql("SELECT count FROM stock").await, ["7"]);
    assert_contains(&assert_exit(0, &url, "ls"), &format!("(pid {})", holder.pid()));
}
