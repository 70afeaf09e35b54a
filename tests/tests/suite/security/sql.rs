//! `POST /sql` acts with the permissions of its caller, and only for as long as it has them.

use serde_json::json;
use vltava_tests::harness::http::request;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Broker, RawBatch, RawClient, Shared, Suite, Tested, now_ms, requests};

use super::pages::basic;
use super::permissions::{ALTER_CONFIGS, CREATE, DESCRIBE, READ, Rules, TOPIC};
use super::{PASSWORD, connect_as, new_user, set_config};
use crate::suite::cli::sql::Lines;

const TOPIC_AUTHORIZATION_FAILED: i16 = 29;

pub(super) fn add(suite: &mut Suite, broker: &Shared<Broker>) {
    suite.add_with(broker, sql_query_needs_its_permission_and_ends_with_it).takes(1, 30);
    suite.add_with(broker, declarations_and_samples_need_permissions).takes(1, 30);
    suite.add_with(broker, sql_is_rejected_with_a_wrong_login_and_from_other_pages).takes(1, 30);
}

fn sql_query_needs_its_permission_and_ends_with_it(broker: &Broker) -> Tested {
    let admin = &mut RawClient::connect(broker.bootstrap())?;
    let topic = requests::create_topic(admin, "queried", 1, &[])?;
    let user = new_user(broker)?;
    let mut rules = Rules::of(broker, &user)?;
    let credentials = basic(&user, PASSWORD);
    let send = |sql: &str| Lines::post(broker.admin(), &[("authorization", &credentials)], sql);
    let mut produce =
        |value| requests::produce(admin, &topic, RawBatch::of_value(value, now_ms()).encode());
    let select = format!("SELECT a FROM \"{topic}\" EMIT CHANGES");
    let permission = format!("this needs the permission `read --topic {topic}`");

    rules.allow_on(TOPIC, &topic, DESCRIBE)?;
    for sql in [&select, &format!("DESCRIBE \"{topic}\"")] {
        assert_eq!(send(sql)?.read()?["error"]["help"], *permission);
    }
    rules.allow_on(TOPIC, &topic, READ)?;
    let create = format!("CREATE PIPELINE copy AS INSERT INTO copied SELECT * FROM \"{topic}\"");
    assert!(send(&create)?.read()?["error"].is_object(), "reading is enough to create a pipeline");

    let mut lines = send(&select)?;
    assert_eq!(lines.read()?, json!({ "following": {} }));
    produce(r#"{"a":1}"#)?;
    assert_eq!(lines.read()?["change"]["value"], json!({ "a": 1 }));
    rules.clear()?;
    produce(r#"{"a":2}"#)?;
    assert_eq!(lines.read()?["error"]["help"], *permission);
    Ok(())
}

fn declarations_and_samples_need_permissions(broker: &Broker) -> Tested {
    let (topic, name) = (requests::unique("declared"), requests::unique("table"));
    let user = new_user(broker)?;
    let mut rules = Rules::of(broker, &user)?;
    let sql = Sql::at(broker.admin()).logged_in(&user, PASSWORD);
    let create = format!("CREATE OR REPLACE TABLE \"{name}\" WITH (topic = '{topic}')");
    let delete = format!("DROP TABLE \"{name}\"");
    // Dialect 2 removes only the declaration.
    let remove = format!("SET vltava.dialect = 2; {delete}");
    sql.reject(&create, &format!("alter-configs --topic {name}"))?;
    rules.allow_on(TOPIC, &name, ALTER_CONFIGS)?;
    sql.reject(&create, &format!("create --topic {topic}"))?;
    rules.allow_on(TOPIC, &topic, CREATE)?;
    sql.run(&create)?;

    // The declaration of a hidden topic is hidden too.
    sql.reject(&remove, "is declared")?;
    for statement in ["DESCRIBE", "SELECT * FROM"] {
        let last = sql.send(&format!("{statement} \"{name}\""), &json!(null))?;
        assert!(last["error"].is_object() && !last.to_string().contains(&topic), "{last}");
    }
    rules.allow_on(TOPIC, &topic, DESCRIBE)?;
    for text in [&create, &remove] {
        sql.reject(text, &format!("alter-configs --topic {topic}"))?;
    }

    // Only a reader learns which input has a field.
    let admin = &mut RawClient::connect(broker.bootstrap())?;
    let other = requests::create_topic(admin, "sampled", 1, &[])?;
    requests::produce(admin, &other, RawBatch::of_value(r#"{"n":1}"#, now_ms()).encode())?;
    let explain = format!("EXPLAIN SELECT n FROM TABLE(\"{other}\") a, \"{name}\" b");
    rules.allow_on(TOPIC, &other, DESCRIBE)?;
    sql.reject(&explain, "a.n or b.n")?;
    rules.allow_on(TOPIC, &other, READ)?;
    sql.run(&explain)?;

    rules.allow_on(TOPIC, &topic, ALTER_CONFIGS)?;
    sql.run(&create)?;
    sql.reject(&delete, &format!("delete --topic {topic}"))?;
    sql.run(&remove)?;
    sql.reject(&remove, "is declared")?;

    // A client that sets the declaration directly cannot take the name of a hidden topic either.
    let hidden = requests::create_topic(admin, "hidden", 1, &[])?;
    let text = format!("CREATE TABLE \"{hidden}\" WITH (topic = '{topic}')");
    let declare = || {
        set_config(&mut connect_as(broker, &user)?, (TOPIC, topic.as_str()), "vltava.table", &text)
    };
    assert_eq!(declare()?, TOPIC_AUTHORIZATION_FAILED);
    rules.allow_on(TOPIC, &hidden, ALTER_CONFIGS)?;
    assert_eq!(declare()?, 0);
    Ok(())
}

fn sql_is_rejected_with_a_wrong_login_and_from_other_pages(broker: &Broker) -> Tested {
    let credentials = basic(&new_user(broker)?, PASSWORD);
    let login = ("authorization", credentials.as_str());
    let json = ("content-type", "application/json");
    let valid = r#"{"sql":"SHOW TOPICS"}"#;
    for (headers, body, status) in [
        (&[login, json][..], valid, 200),
        (&[("authorization", "Bearer wrong"), json], valid, 401),
        (&[login, ("content-type", "text/plain")], valid, 403),
        (&[login, json, ("origin", "http://evil.example")], valid, 403),
        (&[login, json], r#"{"sql":"DROP PIPELINE a","dryrun":true}"#, 400),
    ] {
        let response = request(broker.admin(), "POST /sql", headers, body)?;
        assert_eq!(response.status, status, "{headers:?} {body}: {}", response.body);
    }
    Ok(())
}
