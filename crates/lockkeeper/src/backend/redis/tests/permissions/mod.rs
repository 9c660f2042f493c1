//! Checks on a real server that the guide's permissions are sufficient, and that each is necessary.
//!
//! `OBJECT_NEEDS` has the commands of each object, and `BASE` those that all objects need. A [`Trial`] is a server with
//! a user who has exactly the permissions of one object. It runs that object's steps, and returns what the ACL denied.

mod forbidding;
mod lasting;
mod patterns;
mod trial;

use self::patterns::{ANY_TAG, CLOCK_TAG, channels, clean_up_keys, keys, specs};
use self::trial::{PREFIX, Trial, rules_without};
use std::collections::BTreeSet;

use lockkeeper_testkit::{Need, RedisFeature, needs};

use super::*;
use crate::backend::recipes::samples;
use crate::backend::recipes::script::PubSubKind;
use crate::doctor::redis::permissions::{
    ASKING_A_CLUSTER, ASKING_SENTINELS, BASE, BY_DEPLOYMENT, CONFIRMING, LISTING, OBJECT_NEEDS, confining_rule,
};
use crate::engine::{MUTEX, PLAIN_MUTEX};

#[test(stores)]
async fn each_object_works_with_these_commands_and_with_none_less() {
    RedisFeature::SubcommandRules.require();

    let mut unneeded = Vec::new();
    for needs in &*OBJECT_NEEDS {
        let trial = Trial::of(needs).await;
        let refused = trial.run_all_steps().await;
        assert!(refused.is_empty(), "{}: {refused:?}", needs.object);

        // Without any one command, the server must deny that command.
        for command in &needs.commands {
            trial.set_user(&[&format!("-{command}")]).await;
            let refused = trial.run_all_steps().await;
            if !refused.contains(&("command".to_owned(), command.clone())) {
                unneeded.push((&*needs.object, &**command));
            }
            trial.set_user(&[&format!("+{command}")]).await;
        }

        let refused = trial.run_all_steps().await;
        assert!(refused.is_empty(), "{}: {refused:?}", needs.object);
    }

    assert_eq!(unneeded, [], "nothing was refused without these");
}

/// Redis does not undo a script that fails halfway. A forbidden `PEXPIRE` once left a lock without expiry.
#[test(stores)]
async fn a_forbidden_command_is_named_and_leaves_nothing_half_written() {
    needs!(Need::CCompiler);

    // The trials check each step as it runs, and must reach every script. The probe is exempt: it runs one command.
    let mut tried = BTreeSet::from(["probe"]);
    for needs in &*OBJECT_NEEDS {
        let trial = Trial::forbidding(needs).await;
        trial.run_all_steps().await;
        for spec in specs(&needs.object) {
            for step in samples::steps(&trial.target(spec, "samples"), &samples::owner(spec)) {
                trial.step(step).await;
            }
        }

        let scripts_run = trial.forbidding.unwrap().scripts.into_inner().unwrap();
        tried.extend(scripts_run.into_keys());
    }

    let all = crate::backend::redis::loading::all();
    assert_eq!(tried, all.iter().map(|script| script.name()).collect());
}

#[test(stores)]
async fn each_object_works_with_these_patterns_and_with_none_less() {
    RedisFeature::ChannelRules.require();
    for needs in &*OBJECT_NEEDS {
        let trial = Trial::of(needs).await;
        let denials_without = async |key: Option<&str>, channel: Option<&str>| {
            let rules = rules_without(needs, key, channel);
            trial.set_user(&rules.split(' ').collect::<Vec<_>>()).await;
            trial.run_all_steps().await
        };

        // Without any one pattern, the server must deny a key or a channel that matches it.
        for start in keys(&needs.object) {
            let refused = denials_without(Some(&start), None).await;
            let object = format!("{start}{PREFIX}").replace(ANY_TAG, CLOCK_TAG);
            assert!(
                refused
                    .iter()
                    .any(|(reason, key)| reason == "key" && key.starts_with(&object)),
                "{} {start:?}: {refused:?}",
                needs.object
            );
        }

        for channel in channels(&needs.object) {
            let refused = denials_without(None, Some(&channel)).await;
            assert!(
                refused
                    .iter()
                    .any(|(reason, object)| reason == "channel" && object.starts_with(&channel)),
                "{} {channel}: {refused:?}",
                needs.object
            );
        }

        // With all patterns, nothing is denied.
        assert!(denials_without(None, None).await.is_empty());
    }
}

#[test(wire)]
fn the_guide_has_the_same_tables() {
    // Markdown needs a `|` inside a table cell escaped.
    let further_objects = include_str!("../../../../../../../docs/permissions.md");
    let guide = [include_str!("../../../../guide/security.md"), further_objects].concat();
    let guide = guide.replace("\\|", "|");
    let of_deployments = BY_DEPLOYMENT.map(|(_, commands)| commands);
    let of_confirmation = [CONFIRMING, ASKING_A_CLUSTER, ASKING_SENTINELS];
    for commands in of_deployments.into_iter().chain(of_confirmation) {
        let commands = format!("`+{}", commands.join(" +"));
        assert!(guide.contains(&commands), "{commands}");
    }

    let patterns = |sign: char, starts: BTreeSet<String>| {
        let patterns: Vec<_> = starts.iter().map(|start| format!("{sign}{start}{PREFIX}*")).collect();
        match patterns.as_slice() {
            [] => "none".to_owned(),
            patterns => format!("`{}`", patterns.join(" ")),
        }
    };

    let of_base = BASE
        .iter()
        .map(|(purpose, commands)| format!("| {purpose} | `+{}` |\n", commands.join(" +")));
    let of_objects = OBJECT_NEEDS.iter().map(|needs| {
        let mut commands = needs.commands.clone();

        // The guide describes two objects by the row of another.
        let row = match &*needs.object {
            "Redisson fenced mutex" => "mutex",
            LISTING => {
                commands.retain(|command| command != "scan");
                "inspecting a name"
            }
            object => object,
        };
        assert!(keys(&needs.object).is_subset(&keys(row)));
        let keys = patterns('~', keys(row));
        let channels = patterns('&', channels(&needs.object));
        format!("| {row} | `+{}` | {keys} | {channels} |\n", commands.join(" +"))
    });

    let missing: Vec<_> = of_base.chain(of_objects).filter(|row| !guide.contains(row)).collect();
    assert!(
        missing.is_empty(),
        "the guide's chapter on security lacks these rows:\n{}",
        missing.concat()
    );
}

#[test(wire)]
fn the_guide_has_the_key_of_a_quorums_clean_up() {
    const QUORUM_KEY_PREFIX: &str = "lockkeeper_quiet:{";
    for spec in [&MUTEX, &PLAIN_MUTEX] {
        assert_eq!(Vec::from_iter(clean_up_keys(spec)), [QUORUM_KEY_PREFIX], "{spec}");
    }
    let row = format!("| a quorum | `~{QUORUM_KEY_PREFIX}{PREFIX}*`");
    assert!(include_str!("../../../../guide/security.md").contains(&row), "{row}");
}

#[test(wire)]
fn the_confining_rule_has_the_patterns_of_every_row() {
    let config = RedisConfig::from_url(&format!("redis://host?prefix={PREFIX}")).unwrap();
    let rule = confining_rule(&[config], PubSubKind::Ordinary, (7, 0, 0)).unwrap();
    for needs in &*OBJECT_NEEDS {
        for (sign, starts) in [('~', keys(&needs.object)), ('&', channels(&needs.object))] {
            for pattern in starts.iter().map(|start| format!(" {sign}{start}{PREFIX}* ")) {
                assert!(rule.contains(&pattern), "`Target::possible_keys` lacks {pattern}");
            }
        }
    }
}

/// The guide's complete example user can use a mutex.
#[test(wire)]
async fn the_guides_whole_user_works() {
    let guide = include_str!("../../../../guide/security.md");
    let rules = guide
        .split("ACL SETUSER shop on >PASSWORD ")
        .nth(1)
        .unwrap()
        .split("```")
        .next()
        .unwrap();
    let rules: Vec<_> = rules.split_whitespace().collect();

    // Before Redis 7, a longer line of the configuration does not survive being saved twice.
    let saved = format!("user shop on #{} {}", "0".repeat(64), rules.join(" "));
    assert!(saved.len() < 1_024, "{saved}");

    let trial = Trial::of(&OBJECT_NEEDS[0]).await;
    trial.set_user(&[&["reset", "on", ">hunter2"], &*rules].concat()).await;
    assert!(trial.run_all_steps().await.is_empty());
}

/// The user may access the names that start with `shop:`.
#[test(wire)]
async fn a_user_limited_to_one_prefix_reaches_no_other() {
    for needs in OBJECT_NEEDS.iter().filter(|needs| !specs(&needs.object).is_empty()) {
        let trial = Trial::of(needs).await;

        for name in ["store:x", "shop", "x{shop:}", "SHOP:x"] {
            let spec = specs(&needs.object)[0];
            let target = samples::target(spec, Name::new(name).unwrap());
            for step in samples::steps(&target, &samples::owner(spec)) {
                // A renewal reports its refusal entry by entry.
                if !matches!(step, Step::Renew(_)) {
                    let is_refused = trial.step(step.clone()).await;
                    assert!(is_refused, "{} {name}: {step:?}", needs.object);
                }
            }
        }

        assert!(trial.redis.server.keys().await.is_empty());
    }
}

/// Forbids each base command in turn. A new engine must then run into the denial of that command.
#[test(wire)]
async fn each_base_permission_is_needed() {
    RedisFeature::SubcommandRules.require();
    let needs = &OBJECT_NEEDS[0];
    let trial = Trial::of(needs).await;
    let url = format!("redis://u:hunter2@{}", trial.redis.server.address());

    // Only Redis 6 can forbid `HELLO`.
    let commands = BASE.iter().flat_map(|(_, commands)| *commands);
    for command in commands.filter(|command| **command != "hello") {
        trial.set_user(&[&format!("-{command}")]).await;
        trial.admin(&["SCRIPT", "FLUSH"]).await;
        trial.admin(&["ACL", "LOG", "RESET"]).await;

        // Connect, acquire and subscribe, which between them use every base command.
        let keeper = Keeper::start();
        let config = RedisConfig::from_url(&url).unwrap();
        let connected = RedisEngine::connect(config, Arc::new(SystemClock), keeper.handle().clone()).await;
        if let Ok(engine) = &connected {
            let target = trial.target(&MUTEX, "base");
            let step = asking(&target, &owner());
            drop(engine.perform(StepOrigin::Caller, step.into(), LIMIT).await);

            let subscription = engine.listen(target.channel());
            let must_become_live = !["subscribe", "evalsha", "script|load"].contains(command);
            if must_become_live {
                tokio::time::timeout(LONG_TIMEOUT, subscription.channel().becomes_live())
                    .await
                    .unwrap();
            }

            // Only the end of a subscription sends `UNSUBSCRIBE`. For the other commands, the subscription stays.
            if *command == "unsubscribe" {
                drop(subscription);
            } else {
                wait_for_refusal(&trial, command).await;
            }
        }

        wait_for_refusal(&trial, command).await;

        // Of these commands, only a forbidden `TIME` makes connecting fail.
        assert_eq!(connected.is_err(), *command == "time", "{command}");
        trial.set_user(&[&format!("+{command}")]).await;
    }
}

async fn wait_for_refusal(trial: &Trial, command: &str) {
    let wanted = ("command".to_owned(), command.to_owned());
    wait_until("a refusal", LONG_TIMEOUT, async || {
        let refused = trial.refused().await;
        if refused.contains(&wanted) {
            Ok(())
        } else {
            Err(refused)
        }
    })
    .await;
}
