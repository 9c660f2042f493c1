//! Changes of the users: closing a server to strangers, and requiring replicas.

use lockkeeper::Keeper;
use lockkeeper_testkit::replicated::MASTER_NAME;
use lockkeeper_testkit::{RedisFeature, RedisServer};

use super::application::Application;
use super::operator::{Operator, PASSWORD, UsersIn, add_admin, ask, connect, run};
use crate::fixture::maintenance::{Contest, Procedure};
use crate::fixture::remedies::{assert_cured, command, diagnose, expect_remedy, finding, remote};

pub(super) const CLOSING: &str = "Closing Redis to strangers";

/// The users of the services, the replicas and the sentinels. The last two have the rights from Redis's manual.
const USERS: [&str; 3] = [
    "ACL SETUSER app on >hunter2 ~* &* +@all -@admin +role",
    "ACL SETUSER replica on >hunter2 +psync +replconf +ping",
    "ACL SETUSER sentinel on >hunter2 allchannels +multi +slaveof +ping +exec +subscribe +config|rewrite +role \
     +publish +info +client|setname +client|kill +script|kill",
];

/// Closes the nodes, and returns the contest of the clients that have moved to their user on the way.
pub(super) async fn close_to_strangers(operator: &Operator, mut procedure: Procedure) -> Contest {
    procedure.then("create users");
    operator.change_every_node(&USERS).await;

    procedure.then("including the master");
    let user = format!("CONFIG SET {} replica", procedure.then("masteruser"));
    let password = format!("CONFIG SET {} {PASSWORD}", procedure.then("masterauth"));
    operator.change_every_node(&[&user, &password]).await;

    let login = procedure.then("SENTINEL SET NAME auth-user USER auth-pass PASSWORD");
    let login = login.replace("NAME", MASTER_NAME).replace("USER", "sentinel");
    run(&operator.sentinels[0], &[&login.replace("PASSWORD", PASSWORD)]).await;

    let url = format!(
        "{}?{}",
        operator.url("app:hunter2@"),
        procedure.then("require-auth=true")
    );
    let contest = Contest::start(&url).await;

    let [off, kill, rights] = turning_default_off(procedure);
    operator.change_every_node(&[off, kill]).await;
    operator.change_every_node(&[rights]).await;
    contest
}

fn turning_default_off(mut procedure: Procedure) -> [&'static str; 3] {
    let commands = [
        "ACL SETUSER default off",
        "CLIENT KILL USER default",
        "ACL SETUSER default ~* +@all",
    ];
    commands.map(|command| procedure.then(command))
}

#[test(timed = [UsersIn::Configuration, UsersIn::AclFile], multi_thread)]
async fn closing_redis_to_strangers(users_in: UsersIn) {
    RedisFeature::PausingWrites.require();
    let operator = Operator::with_sentinels(1, users_in).await;
    let application = Application::writing_to(operator.master()).await;
    let url_of = |node: &RedisServer| remote(&format!("redis://admin:{PASSWORD}@{}", node.address()));

    let procedure = Procedure::advised(CLOSING, &url_of(operator.master()), "no-password").await;
    let contest = close_to_strangers(&operator, procedure).await;

    operator.assert_survives_what_comes_next(contest, &application).await;
    assert_cured(&url_of(operator.replica()), "no-password").await;
    for node in operator.nodes() {
        assert!(Keeper::connect(&node.url()).await.is_err());
    }
}

#[test(stores, multi_thread)]
async fn a_connected_stranger_never_becomes_an_administrator() {
    let server = RedisServer::start();
    add_admin(&server).await;
    run(&server, &["ACL SETUSER default -@admin"]).await;
    let mut stranger = connect(&server.url()).await.unwrap();

    for step in turning_default_off(Procedure::named(CLOSING)) {
        run(&server, &[step]).await;
        let intrusion = command("ACL SETUSER intruder on nopass ~* +@all");
        drop(intrusion.exec_async(&mut stranger).await);
    }

    assert_eq!(ask::<Vec<String>>(&server, "ACL USERS").await, ["admin", "default"]);
}

#[test(timed, multi_thread)]
async fn closing_the_sentinels() {
    RedisFeature::SentinelUsers.require();
    let operator = Operator::with_sentinels(3, UsersIn::Configuration).await;
    let application = Application::writing_to(operator.master()).await;
    let mut stranger = connect(&operator.sentinels[0].url()).await.unwrap();

    let mut procedure = Procedure::named(CLOSING);
    let mut step = |text| procedure.then(text).replace("PASSWORD", PASSWORD);
    let contest = Contest::start(&format!(
        "{}?{}",
        operator.url(""),
        step("sentinel-login=default:PASSWORD")
    ))
    .await;
    for command in [
        "SENTINEL CONFIG SET sentinel-pass PASSWORD",
        "ACL SETUSER default >PASSWORD",
        "SENTINEL FLUSHCONFIG",
        "CLIENT KILL USER default",
    ] {
        let command = step(command);
        for sentinel in &operator.sentinels {
            run(sentinel, &[&command]).await;
        }
    }

    let question = command(&format!("SENTINEL MASTER {MASTER_NAME}"));
    assert!(question.exec_async(&mut stranger).await.is_err());

    // A sentinel keeps its state in its configuration, which this does not remove.
    operator.sentinels[2].restart_empty();
    operator.assert_survives_what_comes_next(contest, &application).await;
    for sentinel in &operator.sentinels {
        run(sentinel, &[&format!("SENTINEL CKQUORUM {MASTER_NAME}")]).await;
        let mut stranger = connect(&sentinel.url()).await.unwrap();
        assert!(question.exec_async(&mut stranger).await.is_err());
    }
}

#[test(timed, multi_thread)]
async fn requiring_replicas() {
    RedisFeature::PausingWrites.require();
    let operator = Operator::with_sentinels(1, UsersIn::Configuration).await;
    let application = Application::writing_to(operator.master()).await;

    // The services' user has the rule that the doctor prints for their present URL.
    let admin = operator.url("admin:hunter2@") + "?prefix=shop:&replicas=0";
    let rule = diagnose(&admin).await.remove(0).acl_rule.unwrap();
    let user = format!("ACL SETUSER app on >{PASSWORD} {rule}");
    operator.change_every_node(&[&user]).await;
    let old_url = admin.replace("admin:", "app:");
    let new_url = old_url.replace("&replicas=0", "");
    let old_contest = Contest::start(&old_url).await;

    let mut procedure = Procedure::advised("Requiring replicas", &admin, "unconfirmed-replicas").await;
    let rules = "+info +role +wait";
    expect_remedy(&new_url, "cannot-confirm", &[rules, "Requiring replicas"]).await;
    procedure.then("grant the keepers' users the commands");
    operator.change_every_node(&[&format!("ACL SETUSER app {rules}")]).await;
    old_contest.assert_served_in_turn().await;

    procedure.then("Remove any `replicas=0`");
    let waits = operator.master().calls("wait").await;
    let contest = Contest::start(&new_url).await;
    assert!(operator.master().calls("wait").await > waits);

    for id in ["unconfirmed-replicas", "cannot-confirm"] {
        assert_eq!(finding(&new_url, id).await, None);
    }
    operator.assert_survives_what_comes_next(contest, &application).await;
}
