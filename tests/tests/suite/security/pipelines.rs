//! A user with permissions on one pipeline and its topics sees and queries it, and nothing else.

use serde_json::Value;
use vltava_tests::harness::broker::Addresses;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, Tested, eventually, now_ms, requests,
};
use vltava_tests::numbers::{COUNTED, COUNTS, NUMBERS};

use super::pages::{Listener, basic, request_as};
use super::permissions::{DESCRIBE, GROUP, READ, Rules, TOPIC};
use super::{PASSWORD, new_user};
use crate::suite::PIPELINES_BINARY;

pub(super) fn user_sees_and_queries_only_own_pipelines() -> Tested {
    let addresses = Addresses::choose()?;
    let keys = tempfile::tempdir()?;
    let options = BrokerOptions::new(PIPELINES_BINARY).secured_at(&addresses, keys.path());
    let broker = Broker::start(options.argument("--counts"))?;
    let batch = RawBatch::of_value("5 0", now_ms()).encode();
    requests::produce(&mut requests::leader(broker.bootstrap(), NUMBERS, 0)?, NUMBERS, batch)?;
    let user = new_user(&broker)?;
    let mut rules = Rules::of(&broker, &user)?;
    let credentials = basic(&user, PASSWORD);
    let get =
        |path: &str| request_as(&broker, Listener::Admin, &format!("GET {path}"), &credentials);
    let names = |list: Value| -> Vec<Value> {
        list["pipelines"].as_array().into_iter().flatten().map(|it| it["name"].clone()).collect()
    };
    assert_eq!(names(get("/pipelines")?.json()?), [""; 0]);
    let in_console = || -> Tested<(bool, u16)> {
        let is_listed = get("/console/api/pipelines")?.body.contains(COUNTS);
        Ok((is_listed, get(&format!("/console/api/pipelines/{COUNTS}"))?.status))
    };

    let store = format!("/pipelines/{COUNTS}/stores/counts");
    for (missing, resource, name, operation) in [
        ("`read --group counts`", GROUP, COUNTS, READ),
        ("an input topic of the pipeline that you may not describe", TOPIC, NUMBERS, DESCRIBE),
        ("`read --topic numbers`", TOPIC, NUMBERS, READ),
    ] {
        let rejected = get(&store)?;
        assert!(rejected.status == 403 && rejected.body.contains(missing), "{}", rejected.body);
        rules.allow_on(resource, name, operation)?;
    }
    eventually("the record is counted", || Ok(get(&store)?.json()?["kept"][0]["value"] == 1))?;
    assert_eq!(names(get("/pipelines")?.json()?), [COUNTS]);
    assert_eq!(get(&format!("/pipelines/{COUNTS}"))?.status, 200);
    eventually("the console shows the pipeline", || Ok(in_console()? == (true, 200)))?;

    // The trace of the record has only that pipeline, and its output only with the permission to read it.
    let trace = || -> Tested<String> {
        let trace =
            get(&format!("/console/api/record?topic={NUMBERS}&partition=0&offset=0"))?.json()?;
        assert_eq!(trace["pipelines"].as_array().map(Vec::len), Some(1), "{trace}");
        Ok(trace["pipelines"][0].to_string())
    };
    eventually("the output is hidden", || Ok(trace()?.contains("a topic that you may not see")))?;
    assert!(!trace()?.contains(COUNTED));
    rules.allow_on(TOPIC, COUNTED, READ)?;
    eventually(
        "the output is shown",
        || Ok(trace()?.contains(&format!(r#""topic":"{COUNTED}""#))),
    )?;

    // The statistics certainly have the pipeline now.
    rules.clear()?;
    assert_eq!(in_console()?, (false, 404));
    for page in ["flow", "overview?all=true", "history"] {
        let body = get(&format!("/console/api/{page}"))?.body;
        assert!(!body.contains(COUNTS) && !body.contains(NUMBERS), "{page}: {body}");
    }
    Ok(())
}
