//! Teams with the permissions that the documentation gives them: what they can store, and what they learn.

use serde_json::json;
use vltava_protocol::ErrorCode;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, Suite, Tested, eventually, http, now_ms, paths, requests,
    until,
};

use super::commands::run_as_admin;
use super::pages::basic;
use super::{PASSWORD, connect_as, new_user};
use crate::suite::BINARY;

pub(super) fn add(suite: &mut Suite) {
    suite.add(team_stores_pipelines_and_schemas_up_to_its_limits).takes(2, 40);
    suite.add(team_at_its_limit_keeps_its_producers_until_they_expire).takes(2, 40);
    suite.add(pipeline_with_the_prefix_of_a_team_warns_and_stays_hidden).takes(2, 40);
}

/// Adds a user with the ACLs of the section "Add a team", and the topic `shop_in`.
fn add_team(broker: &Broker) -> Tested<String> {
    let page = std::fs::read_to_string(paths::tests_crate().join("../docs/operate/quotas.md"))?;
    let user = new_user(broker)?;
    for rule in page.lines().filter_map(|line| line.strip_prefix("vltava acl allow User:shop ")) {
        run_as_admin(broker, &format!("acl allow User:{user} {}", rule.replace('\'', "")))?;
    }
    run_as_admin(broker, "topic create shop_in")?;
    Ok(user)
}

fn team_at_its_limit_keeps_its_producers_until_they_expire() -> Tested {
    let options = BrokerOptions::new(BINARY).secured().set("user.max.producers", "2");
    let mut broker = Broker::start(options.set("producer.id.expiration.check.interval.ms", "100"))?;
    let user = add_team(&broker)?;
    let produce = |broker: &Broker, producer: i64, sequence: i32| {
        let batch = RawBatch::of(1, now_ms()).producer(producer, 0, sequence).encode();
        Tested::Ok(requests::produce(&mut connect_as(broker, &user)?, "shop_in", batch)?.error_code)
    };
    eventually("the partition has a leader", || Ok(produce(&broker, 1, 0)? == 0))?;
    broker.restart()?;
    eventually("the partition has a leader again", || Ok(produce(&broker, 2, 0)? == 0))?;
    // The log knows producer 1, so it passes although the producers 2 and 3 have used up the limit.
    for (producer, sequence) in [(3, 0), (2, 1), (1, 1)] {
        assert_eq!(produce(&broker, producer, sequence)?, 0, "producer {producer}");
    }
    assert_eq!(produce(&broker, 4, 0)?, ErrorCode::PolicyViolation.code());
    run_as_admin(&broker, "config alter cluster --set producer.id.expiration.ms=1")?;
    eventually("the producers have expired", || Ok(produce(&broker, 4, 0)? == 0))
}

fn team_stores_pipelines_and_schemas_up_to_its_limits() -> Tested {
    let options = BrokerOptions::new(BINARY).secured().argument("--http").argument("127.0.0.1:0");
    let options = options.set("user.max.pipelines", "1").set("user.max.schema.bytes", "15000");
    let mut broker = Broker::start(options)?;
    let user = add_team(&broker)?;
    let sql = Sql::at(broker.admin()).logged_in(&user, PASSWORD);
    let create = |name: &str| {
        format!("CREATE PIPELINE {name} AS INSERT INTO shop_out SELECT n FROM shop_in")
    };
    sql.run(&create("shop_a"))?;
    sql.reject(&create("shop_b"), "2 SQL pipelines, and user.max.pipelines allows 1")?;
    Sql::at(broker.admin()).run(&create("shop_b"))?;

    let login = basic(&user, PASSWORD);
    let send = |broker: &Broker, line: &str, body: &str| {
        let headers = [("authorization", &*login), ("content-type", "application/json")];
        http::request(broker.http()?, line, &headers, body)
    };
    let schema = json!({ "type": "record", "name": "R", "doc": "x".repeat(10_000), "fields": [] });
    let schema = json!({ "schema": schema.to_string() }).to_string();
    assert_eq!(send(&broker, "POST /subjects/shop_x/versions", &schema)?.status, 200);
    broker.restart()?;
    let rejected = until("the registry is loaded", || {
        let response = send(&broker, "POST /subjects/shop_y/versions", &schema)?;
        Ok(Some(response).filter(|it| it.status < 500))
    })?;
    assert!(rejected.body.contains("user.max.schema.bytes allows 15000"), "{}", rejected.body);
    let metrics = http::request(broker.admin(), "GET /metrics", &[], "")?.body;
    for setting in ["user.max.pipelines", "user.max.schema.bytes"] {
        let series = format!("user_limit_ratio{{user=\"{user}\",setting=\"{setting}\"}}");
        assert!(metrics.contains(&series), "{series}");
    }
    let config = json!({ "alias": "x".repeat(10_000) }).to_string();
    for (line, body, status) in [
        ("PUT /config/shop_x", config.as_str(), 422),
        ("POST /subjects/shop_x/versions", schema.as_str(), 200),
        ("DELETE /subjects/shop_x", "", 200),
        ("DELETE /subjects/shop_x?permanent=true", "", 200),
        ("PUT /config/shop_x", config.as_str(), 200),
        ("POST /subjects/shop_y/versions", schema.as_str(), 422),
    ] {
        assert_eq!(send(&broker, line, body)?.status, status, "{line}");
    }
    Ok(())
}

#[allow(clippy::disallowed_methods, reason = "it acts as the operator")]
fn pipeline_with_the_prefix_of_a_team_warns_and_stays_hidden() -> Tested {
    let secrets = tempfile::tempdir()?;
    std::fs::write(secrets.path().join("crm"), "postgres://crm:hunter2@127.0.0.1:1/crm\n")?;
    let options =
        BrokerOptions::new(BINARY).set("secrets.dir", &secrets.path().display().to_string());
    let broker = Broker::start(options.secured())?;
    let user = add_team(&broker)?;
    run_as_admin(&broker, "topic create hr")?;
    let create = |text: &str| {
        let body = json!({ "sql": format!("CREATE PIPELINE {text}") }).to_string();
        Tested::Ok(Sql::at(broker.admin()).request("POST /sql", &body)?.body)
    };
    let exposed = create(
        "shop_a AS INSERT INTO DATABASE crm.counts SELECT n, count(*) AS c FROM hr GROUP BY n",
    )?;
    assert!(exposed.contains(&format!("User:{user} may read it, but not hr")), "{exposed}");
    let safe =
        create("shop_b AS INSERT INTO payroll SELECT n, count(*) AS c FROM shop_in GROUP BY n")?;
    assert!(safe.contains("shop_b.errors") && !safe.contains("may read it"), "{safe}");

    let sql = Sql::at(broker.admin()).logged_in(&user, PASSWORD);
    let state = sql.request("GET /pipelines/shop_a/stores/x", "")?.body;
    assert!(state.contains("secret:<hidden>"), "{state}");
    let replace = |name: &str, key: &str| {
        let query = format!("SELECT {key}, count(*) AS c FROM shop_in GROUP BY {key}");
        format!("CREATE OR REPLACE PIPELINE {name} AS INSERT INTO shop_out {query}")
    };
    sql.reject(&replace("shop_a", "n"), "secret:<hidden>")?;
    sql.reject(&replace("shop_b", "m"), "which you may not see")?;
    let preview = sql.send(&replace("shop_b", "n"), &json!(null))?.to_string();
    assert!(preview.contains("Its owner changes from another user"), "{preview}");
    Ok(())
}
