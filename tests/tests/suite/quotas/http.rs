//! One user's quotas on the REST API, the registry, searches, SQL and the Kafka port.

use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Tested, eventually, http, now_ms, process, requests,
};

use super::{quota, run};
use crate::suite::{BINARY, vltava};

const JSON: (&str, &str) = ("content-type", "application/json");
const CHUNKED: (&str, &str) = ("transfer-encoding", "chunked");

fn assert_rejected(response: &http::Response, key: &str) -> Tested {
    assert!(response.status == 429 && response.body.contains(key), "{}", response.body);
    assert!(response.header("retry-after").ok_or("no Retry-After")?.parse::<u64>()? > 2);
    Ok(())
}

pub(super) fn user_is_throttled_on_every_port_and_named_by_doctor() -> Tested {
    let options = BrokerOptions::new(BINARY).secured().argument("--http").argument("127.0.0.1:0");
    let broker = Broker::start(options)?;
    let mut admin = RawClient::connect(broker.bootstrap())?;
    let mut add = vltava();
    add.args(["user", "add", "ada", "--bootstrap", broker.bootstrap()]);
    process::succeed(&mut add, b"pencil\n", Duration::from_mins(1))?;
    for arguments in ["topic create orders", "acl allow User:ada read,write --topic orders"] {
        assert_eq!(run(&broker, arguments)?.stderr, "");
    }
    requests::await_elected(&mut admin, "orders")?;
    let basic = format!("Basic {}", STANDARD.encode("ada:pencil"));
    let login = ("authorization", basic.as_str());
    let rest = |line: &str| http::request(broker.http()?, line, &[login], "");
    let console = |line: &str| http::request(broker.admin(), line, &[login], "");
    let read = "GET /topics/orders/partitions/0/records";
    let search = "GET /console/api/search?text=xxx";

    quota(&broker, "set --user ada producer_byte_rate=10 consumer_byte_rate=10")?;
    let body = json!({ "records": [{ "value": { "text": "x".repeat(3_000) } }] }).to_string();
    let headers = [login, ("content-type", "application/vnd.kafka.json.v2+json")];
    let write = || http::request(broker.http()?, "POST /topics/orders", &headers, &body);
    assert_eq!(write()?.status, 200);
    assert_rejected(&write()?, "producer_byte_rate")?;
    let records = RawBatch::of_value("{}", now_ms()).encode();
    assert_eq!(requests::produce(&mut admin, "orders", records)?.error_code, 0, "another user");

    // Each reader uses up the quota for the others.
    let sql = |statement: &str| -> Tested<http::Stream> {
        let text = json!({ "sql": statement }).to_string();
        let mut stream = http::Stream::open(broker.admin(), "POST /sql", &[login, JSON, CHUNKED])?;
        stream.send(&text)?;
        stream.send("")?;
        Ok(stream)
    };
    assert_eq!(rest(read)?.status, 200);
    assert_rejected(&console(search)?, "consumer_byte_rate")?;
    quota(&broker, "delete --user ada consumer_byte_rate")?;
    quota(&broker, "set --user ada consumer_byte_rate=10")?;
    assert_eq!(console(search)?.status, 200);
    assert_rejected(&rest(read)?, "consumer_byte_rate")?;
    let mut query = sql("SELECT count(*) FROM orders")?;
    assert_eq!(query.head()?.0, 200);
    while !query.piece()?.contains("the quota consumer_byte_rate slows this down") {}
    quota(&broker, "delete --user ada consumer_byte_rate")?;
    while !query.piece()?.contains("\"end\"") {}
    quota(&broker, "set --user ada consumer_byte_rate=10")?;
    assert!(sql("DESCRIBE orders")?.response()?.body.contains("\"end\""));
    let mut consumer = RawClient::connect(broker.listener("SASL_PLAINTEXT")?)?;
    consumer.log_in("ada", "pencil")?;
    let fetched = requests::fetch(&mut consumer, "orders", 0)?;
    assert_eq!((fetched.error_code, fetched.records.unwrap_or_default().len()), (0, 0));

    quota(&broker, "set --user ada request_percentage=0.000001")?;
    assert_eq!(rest("GET /schemas/types")?.status, 200);
    eventually("the request is charged", || Ok(rest("GET /schemas/types")?.status == 429))?;
    assert_rejected(&console(search)?, "request_percentage")?;

    let title = "Client `http` of user `ada` is throttled by `producer_byte_rate`";
    let doctor = format!("doctor --all --admin {}", broker.admin());
    eventually("doctor names the client", || Ok(run(&broker, &doctor)?.stdout.contains(title)))?;
    assert!(
        console("GET /console/api/overview?all=true")?.body.contains(title),
        "its user sees it, too"
    );
    let metrics = http::request(broker.admin(), "GET /metrics", &[], "")?.body;
    assert!(
        metrics.contains("quota_throttles_total{quota=\"producer_byte_rate\"} 1\n"),
        "{metrics}"
    );
    Ok(())
}

pub(super) fn stream_of_records_is_slowed_down() -> Tested {
    let broker =
        Broker::start(BrokerOptions::new(BINARY).argument("--http").argument("127.0.0.1:0"))?;
    let topic =
        requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "stream", 1, &[])?;
    let clusters = http::request(broker.http()?, "GET /v3/clusters", &[], "")?.json()?;
    let cluster = clusters["data"][0]["cluster_id"].as_str().ok_or("no cluster")?;
    quota(&broker, "set --client-id http producer_byte_rate=10000")?;
    let line = format!("POST /v3/clusters/{cluster}/topics/{topic}/records");
    let started = Instant::now();
    let mut stream = http::Stream::open(broker.http()?, &line, &[JSON, CHUNKED])?;
    assert_eq!(stream.head()?.0, 200);
    // One window is free, and the second record waits for the rest of the first.
    for bytes in [13_000, 1] {
        stream.send(
            &json!({ "value": { "type": "STRING", "data": "x".repeat(bytes) } }).to_string(),
        )?;
        assert!(stream.piece()?.contains("\"error_code\":200"));
    }
    assert!(started.elapsed() >= Duration::from_millis(300));
    Ok(())
}
