//! Follows the guide's procedure for logical replication, from the installation to the cut-over.

use lockkeeper::doctor::Severity;
use lockkeeper::postgres::{DEFAULT_SCHEMA, schema};
use lockkeeper_testkit::{PostgresServer, wait_until, with_parameters};

use super::doctor::diagnose;
use super::{LONG_TIMEOUT, lock, quiet};
use crate::fixture::maintenance::{Contest, Procedure};
use crate::fixture::remedies::{expect_remedy, finding};
use crate::fixture::{hourly, runs};

const TITLE: &str = "Logical replication";

/// A publisher of all its tables, and its subscriber. Neither has Lockkeeper's schema yet.
struct Publication {
    publisher: PostgresServer,
    subscriber: PostgresServer,
}

impl Publication {
    async fn start() -> Self {
        let builder = PostgresServer::builder()
            .setting("wal_level", "logical")
            .setting("wal_retrieve_retry_interval", "50ms")
            .setting("wal_receiver_status_interval", "1s");
        let (publisher, subscriber) = tokio::join!(builder.clone().start(), builder.start());

        for server in [&publisher, &subscriber] {
            server.sql("CREATE TABLE orders (id serial PRIMARY KEY)").await;
        }
        publisher.sql("CREATE PUBLICATION everything FOR ALL TABLES").await;
        publisher
            .sql("CREATE USER copier REPLICATION; GRANT SELECT ON orders TO copier")
            .await;
        let source = with_parameters(&publisher.url(), "user=copier");
        let subscribe = format!("CREATE SUBSCRIPTION copy CONNECTION '{source}' PUBLICATION everything");
        subscriber.sql(&subscribe).await;

        // A crash can undo the end of a table's copy, whose slot is then gone for good.
        let this = Self { publisher, subscriber };
        this.wait_until_copied().await;
        this.subscriber.sql("CHECKPOINT").await;
        this
    }

    /// Does the first two steps. Each server crashes after its step.
    async fn install(&self) -> Procedure {
        let mut procedure = Procedure::advised(TITLE, &self.publisher.url(), "publication").await;
        let install = schema(DEFAULT_SCHEMA).unwrap();

        procedure.then("On each subscriber, run `lockkeeper schema");
        self.subscriber.sql(&install).await;
        self.subscriber.restart().await;

        let ready = procedure.then("SET lockkeeper.subscribers_ready = on");
        self.publisher.sql(&format!("{ready}; {install}")).await;
        procedure.then("Grant the subscription's login");
        let grants = "GRANT USAGE ON SCHEMA lockkeeper TO copier;
            GRANT SELECT ON ALL TABLES IN SCHEMA lockkeeper TO copier";
        self.publisher.sql(grants).await;
        self.publisher.restart().await;
        procedure
    }

    /// Does the other two steps.
    async fn copy_tables(&self, procedure: &mut Procedure) {
        let refresh = procedure.then("ALTER SUBSCRIPTION NAME REFRESH PUBLICATION");
        self.subscriber.sql(&refresh.replace("NAME", "copy")).await;

        procedure.then("pg_subscription_rel");
        self.wait_until_copied().await;
        self.subscriber.sql(procedure.then("CHECKPOINT")).await;
    }

    async fn wait_until_copied(&self) {
        let are_copied = "SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel";
        wait_until("the copied tables", LONG_TIMEOUT, async || {
            // A table gets that state only with the next change.
            self.place_order().await;
            self.subscriber.sql(are_copied).await == ["t"]
        })
        .await;
    }

    async fn place_order(&self) {
        self.publisher.sql("INSERT INTO orders DEFAULT VALUES").await;
    }

    async fn has_all_orders(&self) -> bool {
        let orders = "SELECT id FROM orders ORDER BY id";
        self.subscriber.sql(orders).await == self.publisher.sql(orders).await
    }
}

#[test(stores, multi_thread)]
async fn holds_marks_and_fences_survive_the_cut_over() {
    let publication = Publication::start().await;
    let Publication { publisher, subscriber } = &publication;
    let mut procedure = publication.install().await;
    let address = publisher.relay();
    let url = PostgresServer::url_of(&[address.address()]);

    let contest = Contest::start(&url).await;
    let token = i64::from(contest.guard.token());
    publication.copy_tables(&mut procedure).await;
    subscriber.restart().await;
    assert!(runs(&hourly(&quiet(&url).await, "job")).await.unwrap());
    publisher.sql(&format!("SELECT lockkeeper.fence('a', {token})")).await;
    publication.place_order().await;

    procedure.then("still have the state `r`");
    publication.wait_until_copied().await;
    procedure.then("cut all clients off");
    address.refuse_connections(usize::MAX);
    address.cut();

    let confirmed = procedure.then("confirmed_flush_lsn");
    let slots = procedure.then("pg_replication_slots");
    let end = publisher
        .sql(&format!("SELECT {}", procedure.then("pg_current_wal_lsn()")))
        .await;
    let has_all = format!(
        "SELECT {confirmed} >= '{}' FROM {slots} WHERE slot_name = 'copy'",
        end[0]
    );
    publisher.wait_for_rows(&has_all, &["t"]).await;

    let disable = procedure.then("ALTER SUBSCRIPTION NAME DISABLE");
    subscriber.sql(&disable.replace("NAME", "copy")).await;
    subscriber.restart().await;
    address.set_upstream(subscriber.address());
    address.refuse_connections(0);

    assert!(publication.has_all_orders().await);
    assert!(!runs(&hourly(&quiet(&url).await, "job")).await.unwrap());
    let stale = format!("SELECT lockkeeper.fence('a', {})", token - 1);
    assert_eq!(
        subscriber.client().await.try_sql(&stale).await.unwrap_err().code,
        "LK001"
    );
    contest.assert_served_in_turn().await;
    assert_eq!(finding(&url, "subscriber").await, None);
}

#[test(stores, multi_thread)]
async fn the_doctor_reports_a_subscriber_and_writes_nothing_there() {
    let publication = Publication::start().await;
    let Publication { publisher, subscriber } = &publication;
    publication.copy_tables(&mut publication.install().await).await;
    let grants = "CREATE USER app IN ROLE pg_read_all_data, pg_write_all_data;
        GRANT EXECUTE ON ALL ROUTINES IN SCHEMA lockkeeper TO app";
    subscriber.sql(grants).await;

    let alone = with_parameters(&subscriber.url(), "user=app");
    let second = PostgresServer::url_of(&[publisher.address(), subscriber.address()]);
    for url in [alone, second] {
        let diagnoses = diagnose(&url, Some("order")).await;

        assert_eq!(diagnoses[0].trials, []);
        assert_eq!(subscriber.sql("SELECT count(*) FROM lockkeeper.counter").await, ["0"]);
        let found = expect_remedy(&url, "subscriber", &[TITLE]).await;
        assert_eq!(found.severity, Severity::Serious);
        assert!(found.found.contains(&subscriber.address().to_string()), "{found:?}");
    }
}

#[test(stores, multi_thread)]
async fn replication_resumes_once_the_subscribers_own_slots_are_deleted() {
    let publication = Publication::start().await;
    let Publication { publisher, subscriber } = &publication;
    let mut procedure = publication.install().await;
    publication.copy_tables(&mut procedure).await;

    // Both servers create the slot of "a". The slot of "b" would stop the replication only later.
    let stray = quiet(&subscriber.url()).await;
    for name in ["a", "b"] {
        lock(&stray, name).await.unlock().await.unwrap();
    }
    stray.close().await;
    let keeper = quiet(&publisher.url()).await;
    lock(&keeper, "a").await.unlock().await.unwrap();
    publication.place_order().await;

    procedure.then("delete the slots from its `lockkeeper.counter` that the publisher lacks");
    let slots = publisher.sql("SELECT slot FROM lockkeeper.counter").await.join(",");
    let delete = "DELETE FROM lockkeeper.counter WHERE slot";
    subscriber.sql(&format!("{delete} NOT IN ({slots})")).await;

    procedure.then("duplicate key");
    let mut deleted = Vec::new();
    wait_until("the order", LONG_TIMEOUT, async || {
        let log = subscriber.log();
        let named = log
            .rsplit_once("Key (slot)=(")
            .and_then(|(_, rest)| rest.split_once(')'));
        if let Some((slot, _)) = named.filter(|(slot, _)| !deleted.iter().any(|earlier| earlier == slot)) {
            subscriber.sql(&format!("{delete} = {slot}")).await;
            deleted.push(slot.to_owned());
        }
        publication.has_all_orders().await
    })
    .await;
    assert!(!deleted.is_empty(), "the replication had not stopped");

    lock(&keeper, "b").await.unlock().await.unwrap();
    publication.place_order().await;
    wait_until("the next order", LONG_TIMEOUT, async || {
        publication.has_all_orders().await
    })
    .await;
}
