//! Saving a user's ACL rule, whose length matters before Redis 7. `.ci/servers` runs this on Redis 6.0.

use lockkeeper::Keeper;
use lockkeeper_testkit::acl_rules;

use super::operator::{Operator, PASSWORD, UsersIn, run};
use crate::fixture::maintenance::Procedure;
use crate::fixture::remedies::diagnose;

const SECURITY_CHAPTER: &str = include_str!("../../../../../src/guide/security.md");

fn shorter_rule() -> String {
    let (_, from_rule) = SECURITY_CHAPTER.split_once("ACL SETUSER shop on >PASSWORD ").unwrap();
    let (rule, _) = from_rule.split_once("```").unwrap();
    acl_rules(rule).join(" ")
}

#[test(stores = [UsersIn::Configuration, UsersIn::AclFile], multi_thread)]
async fn a_saved_acl_rule_survives_further_saves_and_a_restart(users_in: UsersIn) {
    let operator = Operator::start(Operator::durable_nodes().replicas(0), users_in).await;
    let node = operator.master();

    let mut advice = Procedure::introduction();
    advice.then("before Redis 7, save the doctor's ACL rule only on a node that already has an ACL file");
    let rule = if node.version().at_least(7, 0) || users_in == UsersIn::AclFile {
        let mut diagnoses = diagnose(&format!("{}?prefix=shop:", node.url())).await;
        diagnoses.remove(0).acl_rule.unwrap()
    } else {
        advice.then("elsewhere, use the [shorter rule]");
        shorter_rule()
    };
    run(node, &[&format!("ACL SETUSER shop on >{PASSWORD} {rule}")]).await;

    for _ in 0..2 {
        operator.save(node).await;
    }
    node.restart();

    let url = format!("redis://shop:{PASSWORD}@{}?prefix=shop:", node.address());
    let keeper = Keeper::connect(&url).await.unwrap();
    keeper.mutex("a").try_lock().await.unwrap().unlock().await.unwrap();
}
