//! Only an administrator names a URL, only within the allow-list, and only a worker's users reach it.

use std::time::Duration;

use serde_json::{Value, json};
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Tested, eventually, http, now_ms, requests,
};

use super::permissions::{ALL, ALTER, CLUSTER, GROUP, Rules, TOPIC};
use super::{PASSWORD, new_user};
use crate::suite::BINARY;

/// How long a push may take.
const DEADLINE: Duration = Duration::from_mins(1);

pub(super) fn worker_needs_an_allowed_url_and_is_called_only_for_its_users() -> Tested {
    let options = BrokerOptions::new(BINARY).secured().set("workers.allow", "http://127.0.0.1:*");
    let broker = Broker::start(options)?;
    let (url, pushes) = http::server()?;
    let (operator, ada) = (new_user(&broker)?, new_user(&broker)?);
    Rules::of(&broker, &operator)?.allow(CLUSTER, ALTER)?;
    let mut rules = Rules::of(&broker, &ada)?;
    rules.allow(GROUP, ALL)?;
    rules.allow(TOPIC, ALL)?;
    let [as_operator, as_ada] =
        [&operator, &ada].map(|user| Sql::at(broker.admin()).logged_in(user, PASSWORD));
    let create = |sql: &Sql, url: &str, user: &str| {
        let worker = json!({ "url": url, "users": [format!("User:{user}")], "replace": true });
        sql.request("POST /workers/crm", &worker.to_string())
    };

    assert_eq!(create(&as_ada, &url, &ada)?.status, 403);
    for (url, expected) in [
        (&*format!("http://{}/sql", broker.admin()), "is a port of the cluster"),
        (&format!("http://{}", broker.bootstrap()), "is a port of the cluster"),
        ("http://[::ffff:169.254.169.254]", "link-local"),
        ("http://127.0.0.1@10.0.0.1", "no user or password"),
        ("https://crm.example", "workers.allow has no entry"),
    ] {
        let response = create(&as_operator, url, &ada)?;
        assert!(response.status >= 400 && response.body.contains(expected), "{url}: {response:?}");
    }

    let client = &mut RawClient::connect(broker.bootstrap())?;
    let input = requests::create_topic(client, "in", 1, &[])?;
    let mut write = |n: u32| -> Tested {
        let batch = RawBatch::of_value(&json!({ "n": n }).to_string(), now_ms()).encode();
        assert_eq!(requests::produce(client, &input, batch)?.error_code, 0);
        Ok(())
    };
    let pushed =
        || -> Tested<Value> { Ok(serde_json::from_slice(&pushes.recv_timeout(DEADLINE)?.1)?) };
    assert_eq!(create(&as_operator, &url, &ada)?.status, 200);
    as_ada.run(&format!(
        "CREATE PIPELINE pusher AS INSERT INTO WORKER crm SELECT n FROM \"{input}\""
    ))?;
    write(1)?;
    assert_eq!(pushed()?, json!({ "n": 1 }));

    assert_eq!(create(&as_operator, &url, "other")?.status, 200);
    write(2)?;
    eventually("the pipeline says why it waits", || {
        Ok(as_ada.report("pusher")?.to_string().contains("is not among its users"))
    })?;
    assert!(pushes.try_recv().is_err());
    assert!(!as_ada.request("GET /workers", "")?.body.contains(&url));

    assert_eq!(create(&as_operator, &url, "*")?.status, 200);
    assert_eq!(pushed()?, json!({ "n": 2 }));
    Ok(())
}
