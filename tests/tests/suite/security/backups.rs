//! The permissions and the audit events of backups and restores.

use vltava_metadata::audit::Outcome;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Broker, BrokerOptions, Tested, eventually};

use super::audit::await_events;
use super::permissions::{ALL, ALTER, CLUSTER, DESCRIBE, Rules};
use super::{PASSWORD, new_user};
use crate::suite::BINARY;

const POINT: &str = r#"{"Submit":"Point"}"#;
const START: &str = r#"{"url":"s3://key:hunter2@a","at":"Newest","accepts_incomplete":false}"#;
const PLAN: &str = r#"{"topic":"a","partition":0,"step":{"Plan":null}}"#;
const LOSS: &str = r#"{"topic":"a","partition":0,"step":{"Accept":[0,9]}}"#;
const EXPIRY_PLAN: &str = r#"{"before":0,"accepted":null}"#;
const EXPIRY: &str = r#"{"before":0,"accepted":"1"}"#;
/// A request that needs a super user, its body, and a part of the response to a super user.
const RESTRICTED: [(&str, &str, &str); 12] = [
    ("POST /backup/expire", EXPIRY_PLAN, "store.url is not set"),
    ("POST /backup/expire", EXPIRY, "store.url is not set"),
    ("POST /backup", r#"{"Submit":"Adopt"}"#, "store.url is not set"),
    ("POST /restore/plan", START, "credentials come from the environment"),
    ("POST /backup?accept_loss", r#"{"Submit":"Adopt"}"#, "store.url is not set"),
    ("POST /store/missing", "{}", "[]"),
    ("POST /restore/start", START, "credentials come from the environment"),
    ("POST /restore/finish", "{}", "no restore is in progress"),
    ("POST /store/loss", PLAN, "no such tiered partition"),
    ("POST /store/loss", LOSS, "no such tiered partition"),
    ("GET /restore", "", "null"),
    ("GET /restore/copy", "", "null"),
];

pub(super) fn backup_needs_alter_and_restore_needs_a_super_user() -> Tested {
    let broker =
        Broker::start(BrokerOptions::new(BINARY).secured().set("audit.interval.ms", "200"))?;
    let user = new_user(&broker)?;
    let as_user = Sql::at(broker.admin()).logged_in(&user, PASSWORD);
    let mut rules = Rules::of(&broker, &user)?;

    rules.allow(CLUSTER, DESCRIBE)?;
    assert_eq!(as_user.request("POST /backup", POINT)?.status, 403);
    rules.allow(CLUSTER, ALTER)?;
    eventually("the coordinator responds", || {
        Ok(as_user.request("POST /backup", POINT)?.body.contains("store.url is not set"))
    })?;

    // `vltava store adopt` ends after this request.
    assert_eq!(as_user.request("POST /store/missing", "{}")?.status, 403);
    await_events(&broker, &format!("--kind change --user {user}"), |events| {
        events.iter().any(|it| it.action == "store.adopt" && it.result == Outcome::Denied)
    })?;

    rules.allow(CLUSTER, ALL)?;
    for (line, body, expected) in RESTRICTED {
        let denied = as_user.request(line, body)?;
        assert!(denied.status == 403 && denied.body.contains("super.users"), "{line}: {denied:?}");
        // In these tests, a client without a login is a super user.
        let allowed = Sql::at(broker.admin()).request(line, body)?.body;
        assert!(allowed.contains(expected) && !allowed.contains("hunter2"), "{line}: {allowed}");
    }

    let events = await_events(&broker, &format!("--kind change --user {user}"), |events| {
        ["backup.create", "store.adopt", "store.accept-loss", "restore.start", "restore.finish"]
            .into_iter()
            .chain(["backup.expire"])
            .all(|action| {
                events.iter().any(|it| it.action == action && it.result == Outcome::Denied)
            })
    })?;
    assert!(!format!("{events:?}").contains("hunter2"), "{events:?}");
    Ok(())
}

/// Through the proxy that `console.url` implies, every request comes from the node's machine.
pub(super) fn early_expiry_is_denied_to_a_super_user_on_another_machine() -> Tested {
    let options = BrokerOptions::new(BINARY).secured().set("console.url", "https://ops.example");
    let broker = Broker::start(options.set("audit.interval.ms", "200"))?;
    let denied = Sql::at(broker.admin()).request("POST /backup/expire", EXPIRY)?;
    assert!(denied.status == 403 && denied.body.contains("machine of a node"), "{denied:?}");
    await_events(&broker, "--kind change", |events| {
        events.iter().any(|it| it.action == "backup.expire" && it.result == Outcome::Denied)
    })
    .map(drop)
}
