//! A cluster with many of everything, and how long each page of the console waits for its data.

use std::net::SocketAddr;
use std::time::Instant;

use serde_json::{Value, json};
use vltava_benches::fixtures;
use vltava_protocol::messages::{
    ApiKey, FindCoordinatorRequest, FindCoordinatorResponse, InitProducerIdRequest,
    InitProducerIdResponse, StrBytes, TransactionalId,
};
use vltava_protocol::record::compression::Codec;

use crate::client::{Client, check, until_served};
use crate::error::{BenchError, foreign};
use crate::figures::{Figures, milliseconds};
use crate::sql::admin::Admin;
use crate::vltava::Broker;

/// The limit for the response time of a page.
pub(super) const PAGE_MS: f64 = 100.0;
/// How often each page is loaded.
const LOADS: usize = 21;
/// The number of users. Each has a quota, and [`ACLS_PER_USER`] ACLs.
const USERS: i32 = 100;
const ACLS_PER_USER: i32 = 10;
const FIND_COORDINATOR_VERSION: i16 = 2;
const INIT_PRODUCER_ID_VERSION: i16 = 1;
/// `CoordinatorType.TRANSACTION`.
const TRANSACTION_COORDINATOR: i8 = 1;

/// The pages, each with its requests. These are sent one after the other.
const PAGES: &[(&str, &[&str])] = &[
    ("overview", &["overview", "charts?kind=cluster"]),
    ("alerts", &["alerts"]),
    ("history", &["history", "charts?kind=cluster"]),
    ("flow", &["flow"]),
    ("topics", &["topics"]),
    ("topics, filtered and sorted", &["topics?q=topic&sort=name&desc=true&offset=50"]),
    ("a topic", &["topics/topic-000000", "charts?kind=topic&name=topic-000000"]),
    ("its records", &["topics/topic-000000", "topics/topic-000000/records"]),
    ("its settings", &["topics/topic-000000", "settings/topic/topic-000000"]),
    ("groups", &["groups"]),
    ("a group", &["groups/group-000000", "charts?kind=group&name=group-000000"]),
    ("schemas", &["schemas"]),
    ("a subject", &["schema?subject=subject-000000"]),
    ("transactions", &["transactions"]),
    ("a transaction", &["transactions/producer-000000"]),
    ("pipelines", &["pipelines"]),
    ("a pipeline", &["pipelines/copier", "charts?kind=pipeline&name=copier"]),
    ("nodes", &["cluster"]),
    ("clients", &["clients"]),
    ("users", &["users"]),
    ("ACLs", &["acls"]),
    ("quotas", &["quotas"]),
    ("the search field", &["names?q=4"]),
];

/// Creates the topics, as many groups, subjects and transactional ids as `groups`, users, and a pipeline.
pub(super) fn populate(broker: &Broker, topics: i32, groups: i32) -> Result<(), BenchError> {
    let (admin, http) =
        broker.admin().zip(broker.http()).ok_or(BenchError::Malformed("a start"))?;
    let mut client = Client::connect(broker.address())?;
    for number in 0..topics {
        client.create_topic(&format!("topic-{number:06}"), 1)?;
    }
    client.await_coordinator()?;
    let record = fixtures::batch(256, Codec::None).bytes;
    for number in 0..groups {
        let topic = format!("topic-{:06}", number % topics);
        client.produce(&topic, &record)?;
        client.commit(&format!("group-{number:06}"), &topic, 0)?;
        init_producer(&mut client, &format!("producer-{number:06}"))?;
        let schema = json!({ "type": "fixed", "name": format!("id{number}"), "size": 16 });
        let url = format!("http://{http}/subjects/subject-{number:06}/versions");
        post(&url, &json!({ "schema": schema.to_string() }))?;
    }
    for number in 0..USERS {
        add_user(admin, number)?;
    }
    client.create_ready_topic("input", 1)?;
    Admin::of(broker)?.create("copier", "copies", "SELECT * FROM \"input\"")
}

fn init_producer(client: &mut Client, id: &str) -> Result<(), BenchError> {
    let id = StrBytes::from_string(id.to_owned());
    let find = FindCoordinatorRequest::default()
        .with_key(id.clone())
        .with_key_type(TRANSACTION_COORDINATOR);
    let init = InitProducerIdRequest::default()
        .with_transactional_id(Some(TransactionalId(id)))
        .with_transaction_timeout_ms(60_000);
    until_served(|| {
        let found: FindCoordinatorResponse = client.call(
            ApiKey::FindCoordinator,
            FIND_COORDINATOR_VERSION,
            &find,
            "FindCoordinator",
        )?;
        check("FindCoordinator", Some(found.error_code))?;
        let response: InitProducerIdResponse = client.call(
            ApiKey::InitProducerId,
            INIT_PRODUCER_ID_VERSION,
            &init,
            "InitProducerId",
        )?;
        check("InitProducerId", Some(response.error_code))
    })
}

fn add_user(admin: SocketAddr, number: i32) -> Result<(), BenchError> {
    let apply = |kind: &str, change: Value| {
        let url = format!("http://{admin}/console/api/changes/{kind}");
        let preview = post(&url, &json!({ "change": change }))?;
        post(&url, &json!({ "change": change, "token": preview["token"] })).map(drop)
    };
    let user = format!("user-{number:06}");
    apply("create-user", json!({ "name": user, "password": "pencil" }))?;
    for topic in number * ACLS_PER_USER..(number + 1) * ACLS_PER_USER {
        let acl = json!({
            "principal": user, "permission": "allow", "operations": ["read"], "host": "*",
            "resource": "topic", "pattern": "literal", "name": format!("topic-{topic:06}"),
        });
        apply("create-acls", acl)?;
    }
    let entity = json!({ "user": { "exact": user } });
    apply("set-quota", json!({ "entity": entity, "key": "producer_byte_rate", "value": "10MB" }))
}

fn post(url: &str, body: &Value) -> Result<Value, BenchError> {
    let response = ureq::post(url).send_json(body);
    response.and_then(|mut it| it.body_mut().read_json()).map_err(foreign(url))
}

/// Gets the data of a page.
pub(crate) fn ask(admin: SocketAddr, path: &str) -> Result<Value, BenchError> {
    let address = format!("http://{admin}/console/api/{path}");
    let answer = ureq::get(&address).call().and_then(|mut answer| answer.body_mut().read_json());
    answer.map_err(foreign(path))
}

/// Adds the time of each page to the figures.
pub(super) fn measure(admin: SocketAddr, figures: &mut Figures) -> Result<(), BenchError> {
    for (page, requests) in PAGES {
        let mut samples = Vec::with_capacity(LOADS);
        for _ in 0..LOADS {
            let begun = Instant::now();
            requests.iter().try_for_each(|path| ask(admin, path).map(drop))?;
            samples.push(milliseconds(begun.elapsed()));
        }
        figures.add(&format!("page: {page}"), "ms", Some(PAGE_MS), samples);
    }
    Ok(())
}
