//! A statement runs with the permissions of its owner, for as long as the owner has them.

use std::time::Duration;

use serde_json::json;
use vltava_tests::harness::issuer::Issuer;
use vltava_tests::harness::reader::read_topic;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, Failed, RawBatch, RawClient, Tested, eventually, now_ms, requests,
};

use super::permissions::{
    ALTER_CONFIGS, CREATE, DELETE, DESCRIBE, GROUP, READ, Rules, TOPIC, WRITE,
};
use super::{PASSWORD, connect_as, delete_user, new_user};
use crate::suite::BINARY;

const TOPIC_AUTHORIZATION_FAILED: i16 = 29;

/// A statement that copies a topic, with the permissions that it needs, in the order in which they are asked
/// for.
struct Copier {
    input: String,
    text: String,
}

impl Copier {
    fn new(broker: &Broker) -> Tested<Self> {
        let input =
            requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "in", 1, &[])?;
        let text = format!(
            "CREATE OR REPLACE PIPELINE copier WITH (errors = 'failed') AS INSERT INTO copies SELECT * FROM \"{input}\""
        );
        Ok(Self { input, text })
    }

    /// Each with the part of the error that names it.
    fn permissions(&self) -> [(String, i8, &str, i8); 8] {
        let input = self.input.as_str();
        [
            ("alter-configs --group copier".to_owned(), GROUP, "copier", ALTER_CONFIGS),
            // A topic that the user may not describe does not exist.
            (input.to_owned(), TOPIC, input, DESCRIBE),
            ("read --group copier".to_owned(), GROUP, "copier", READ),
            (format!("read --topic {input}"), TOPIC, input, READ),
            ("write --topic copies".to_owned(), TOPIC, "copies", WRITE),
            ("write --topic failed".to_owned(), TOPIC, "failed", WRITE),
            ("create --topic copies".to_owned(), TOPIC, "copies", CREATE),
            ("create --topic failed".to_owned(), TOPIC, "failed", CREATE),
        ]
    }

    fn write(&self, broker: &Broker) -> Tested {
        let batch = RawBatch::of_value(&json!({ "n": 1 }).to_string(), now_ms()).encode();
        let mut leader = requests::leader(broker.bootstrap(), &self.input, 0)?;
        assert_eq!(requests::produce(&mut leader, &self.input, batch)?.error_code, 0);
        Ok(())
    }
}

fn copies(broker: &Broker) -> Tested<usize> {
    Ok(read_topic(broker.bootstrap(), "copies", 1)?[0].len())
}

fn await_reason(sql: &Sql, expected: &str) -> Tested {
    eventually(expected, || {
        let report = sql.report("copier")?;
        Ok(report["state"] == "stopped" && report["reason"].to_string().contains(expected))
    })
}

pub(super) fn statement_runs_only_while_its_owner_has_the_permissions() -> Tested {
    let issuer = Issuer::start(Duration::from_hours(1))?;
    let broker = Broker::start(issuer.trusted_by(BrokerOptions::new(BINARY).secured()))?;
    // The second owner has no password, so the metadata does not list it.
    let (copier, ada, bob) = (Copier::new(&broker)?, new_user(&broker)?, "bob");
    let (mut of_ada, mut of_bob) = (Rules::of(&broker, &ada)?, Rules::of(&broker, bob)?);
    let as_ada = Sql::at(broker.admin()).logged_in(&ada, PASSWORD);
    let as_bob = Sql::at(broker.admin()).with_token(&issuer.token(bob));
    for (missing, resource, name, operation) in copier.permissions() {
        as_ada.reject(&copier.text, &missing)?;
        of_ada.allow_on(resource, name, operation)?;
    }
    as_ada.run(&copier.text)?;
    copier.write(&broker)?;
    eventually("the record is copied", || Ok(copies(&broker)? == 1))?;

    // Its tasks stop before the response to the change is sent, so this record stays where it is.
    of_ada.deny(TOPIC, READ)?;
    copier.write(&broker)?;
    await_reason(
        &as_ada,
        &format!("User:{ada} lacks the permission `read --topic {}`", copier.input),
    )?;
    of_bob.allow_on(GROUP, "copier", DESCRIBE)?;
    of_bob.allow_on(GROUP, "copier", ALTER_CONFIGS)?;
    assert_eq!(as_bob.request("POST /pipelines/copier/resume", "")?.json()?["state"], "stopped");
    let report = as_bob.report("copier")?.to_string();
    assert!(!report.contains(&copier.input) && !report.contains("copies"), "{report}");
    assert_eq!(copies(&broker)?, 1);

    of_ada.clear()?;
    for (_, resource, name, operation) in copier.permissions() {
        of_ada.allow_on(resource, name, operation)?;
    }
    eventually("it continues", || Ok(copies(&broker)? == 2))?;
    let report = as_bob.report("copier")?;
    assert!(
        report["nodes"] == json!([]) && !report.to_string().contains(&copier.input),
        "{report}"
    );

    delete_user(&broker, &ada)?;
    for (_, resource, name, operation) in copier.permissions() {
        of_bob.allow_on(resource, name, operation)?;
    }
    await_reason(&as_bob, "no longer exists")?;
    as_bob.reject(&copier.text, "delete --group copier")?;
    as_bob.reject("DROP PIPELINE copier", "delete --group copier")?;
    of_bob.allow_on(GROUP, "copier", DELETE)?;
    assert!(as_bob.run(&copier.text)?.contains(&format!("from User:{ada} to User:{bob}")));
    copier.write(&broker)?;
    eventually("it continues with its new owner", || Ok(copies(&broker)? == 3))
}

#[allow(clippy::disallowed_methods, reason = "it acts as the operator")]
pub(super) fn statement_needs_permissions_on_its_routes_and_secrets() -> Tested {
    let secrets = tempfile::tempdir()?;
    std::fs::write(secrets.path().join("crm"), "postgres://crm:hunter2@127.0.0.1:1/crm\n")?;
    let options =
        BrokerOptions::new(BINARY).set("secrets.dir", &secrets.path().display().to_string());
    let broker = Broker::start(options.secured())?;
    let (input, user) = (Copier::new(&broker)?.input, new_user(&broker)?);
    let mut rules = Rules::of(&broker, &user)?;
    let sql = Sql::at(broker.admin()).logged_in(&user, PASSWORD);
    for (resource, operation) in
        [(GROUP, READ), (GROUP, ALTER_CONFIGS), (TOPIC, READ), (TOPIC, CREATE)]
    {
        rules.allow(resource, operation)?;
    }
    for topic in ["routed", "router.errors", "routed.cz", "sink.errors"] {
        rules.allow_on(TOPIC, topic, WRITE)?;
    }
    let router = format!(
        "CREATE PIPELINE router AS INSERT INTO routed SELECT *, 'routed.' || country AS _topic FROM \"{input}\""
    );
    sql.reject(&router, "routed.*")?;
    rules.allow(TOPIC, WRITE)?;
    sql.run(&router)?;

    let sink = format!(
        "CREATE PIPELINE sink AS INSERT INTO DATABASE crm.counts SELECT country, count(*) AS n FROM \"{input}\" GROUP BY country"
    );
    sql.reject(&sink, "secret:crm")?;
    rules.allow_on(TOPIC, "secret:crm", READ)?;
    sql.run(&sink)?;
    assert!(!sql.report("sink")?.to_string().contains("hunter2"));

    let other = new_user(&broker)?;
    let mut of_other = Rules::of(&broker, &other)?;
    of_other.allow(TOPIC, READ)?;
    let mut client = connect_as(&broker, &other)?;
    let mut fetch =
        || Ok::<_, Failed>(requests::fetch(&mut client, "__results.sink.rows", 0)?.error_code);
    assert_eq!(fetch()?, TOPIC_AUTHORIZATION_FAILED);
    of_other.allow_on(TOPIC, "secret:crm", READ)?;
    eventually("the secret gives access to the internal topic", || Ok(fetch()? == 0))?;
    Ok(())
}

pub(super) fn internal_topics_of_a_statement_count_for_its_owner() -> Tested {
    let broker =
        Broker::start(BrokerOptions::new(BINARY).secured().set("user.max.partitions", "2"))?;
    let (input, user) = (Copier::new(&broker)?.input, new_user(&broker)?);
    let mut rules = Rules::of(&broker, &user)?;
    for operation in [READ, WRITE, CREATE] {
        rules.allow(TOPIC, operation)?;
    }
    rules.allow(GROUP, READ)?;
    rules.allow(GROUP, ALTER_CONFIGS)?;
    // The output and the topic for errors reach the limit, and the state needs more.
    Sql::at(broker.admin()).logged_in(&user, PASSWORD).run(&format!(
        "CREATE PIPELINE counts AS INSERT INTO counts SELECT n, count(*) AS c FROM \"{input}\" GROUP BY n"
    ))?;
    let rejection = "3 partitions, and user.max.partitions allows 2";
    eventually(rejection, || Ok(broker.stderr()?.contains(rejection)))
}
