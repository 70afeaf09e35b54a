//! Logins with the tokens of an identity provider, on all ports, and sessions that expire.

mod clients;
mod orders;
mod provider;

use std::time::Duration;

use kafka_protocol::messages::{
    FetchRequest, MetadataRequest, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest,
};
use serde_json::json;
use vltava_tests::harness::http::{self, Stream};
use vltava_tests::harness::issuer::Issuer;
use vltava_tests::harness::{
    Broker, BrokerOptions, Need, RawClient, Suite, Tested, eventually, now_ms, requests,
};

use super::permissions::{CLUSTER, DESCRIBE, READ, Rules, TOPIC, WRITE};
use super::{PASSWORD, new_user, text};
use crate::suite::BINARY;

const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;
const HOUR: Duration = Duration::from_hours(1);
/// `sasl.oauthbearer.clock.skew.seconds`.
const SKEW_S: i64 = 30;

pub(super) fn add(suite: &mut Suite) {
    suite.add(token_has_the_permissions_of_its_user_and_bad_ones_get_one_response).takes(2, 20);
    suite.add(orders::token_login_and_renewal_follow_the_model_in_every_order).takes(3, 30);
    suite.add(no_request_reads_or_writes_after_its_token_has_expired).takes(3, 10);
    suite.add(provider::sessions_follow_the_keys_of_the_token_provider).takes(2, 10);
    suite.add(provider::token_provider_that_is_down_ends_no_session).takes(4, 20);
    suite.add(provider::incomplete_token_settings_prevent_the_start).takes(1, 30);
    suite
        .add(clients::clients_renew_their_tokens_and_sessions)
        .needs(&[Need::JAVA, Need::Python, Need::Go])
        .takes(12, 60);
}

fn options(issuer: &Issuer) -> BrokerOptions {
    let options = BrokerOptions::new(BINARY).secured().argument("--http").argument("127.0.0.1:0");
    issuer.trusted_by(options)
}

fn handshake(client: &mut RawClient, mechanism: &str) -> Tested<i16> {
    Ok(client.call(1, &SaslHandshakeRequest::default().with_mechanism(text(mechanism)))?.error_code)
}

fn authenticate(client: &mut RawClient, message: String) -> Tested<SaslAuthenticateResponse> {
    client.call(2, &SaslAuthenticateRequest::default().with_auth_bytes(message.into()))
}

fn bearer(token: &str) -> String {
    format!("n,,\x01auth=Bearer {token}\x01traceId=7\x01\x01")
}

/// Sends a token on a new connection.
fn present(broker: &Broker, token: &str) -> Tested<(RawClient, SaslAuthenticateResponse)> {
    let mut client = RawClient::connect(broker.listener("SASL_PLAINTEXT")?)?;
    assert_eq!(handshake(&mut client, "OAUTHBEARER")?, 0);
    let response = authenticate(&mut client, bearer(token))?;
    Ok((client, response))
}

fn log_in(broker: &Broker, token: &str) -> Tested<RawClient> {
    let (client, response) = present(broker, token)?;
    assert!(response.error_code == 0 && response.auth_bytes.is_empty(), "{response:?}");
    Ok(client)
}

fn is_served(client: &mut RawClient) -> bool {
    client.call(1, &MetadataRequest::default()).is_ok()
}

fn get(address: &str, path: &str, token: &str) -> Tested<http::Response> {
    let credentials = format!("Bearer {token}");
    http::request(address, &format!("GET {path}"), &[("authorization", &credentials)], "")
}

fn await_log(broker: &Broker, line: &str) -> Tested {
    eventually(&format!("{line:?} is logged"), || Ok(broker.stderr()?.contains(line)))
}

/// Starts a request that writes a record for each chunk, and waits until it is authenticated.
fn open_stream(broker: &Broker, topic: &str, token: &str) -> Tested<(u16, Stream)> {
    let admin = &mut RawClient::connect(broker.bootstrap())?;
    let cluster = admin.call(2, &MetadataRequest::default())?.cluster_id.ok_or("no cluster id")?;
    let line = format!("POST /v3/clusters/{}/topics/{topic}/records", cluster.as_str());
    let credentials = format!("Bearer {token}");
    let headers = [
        ("authorization", credentials.as_str()),
        ("content-type", "application/json"),
        ("transfer-encoding", "chunked"),
    ];
    let mut stream = Stream::open(broker.http()?, &line, &headers)?;
    Ok((stream.head()?.0, stream))
}

/// Checks that the broker closes the connection, and that the client's own timeout has not passed.
fn expect_stream_closed(mut stream: Stream) {
    let error = stream.piece().expect_err("the stream continues");
    assert!(!format!("{error:?}").contains("temporarily unavailable"), "{error:?}");
}

fn token_has_the_permissions_of_its_user_and_bad_ones_get_one_response() -> Tested {
    let (issuer, foreign) = (Issuer::start(HOUR * 24)?, Issuer::start(HOUR)?);
    let mechanisms = "listener.name.sasl_plaintext.sasl.enabled.mechanisms";
    let settings = options(&issuer).set("sasl.oauthbearer.expected.client.ids", "app");
    let broker = Broker::start(settings.set(mechanisms, "OAUTHBEARER"))?;
    log_in(&broker, &issuer.token_with("app", &json!({ "aud": null, "client_id": "app" })))?;
    let topic = requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "t", 1, &[])?;
    let token = issuer.token("ada");
    let (mut client, response) = present(&broker, &token)?;
    assert_eq!(response.session_lifetime_ms, 3_600_000);
    let records = format!("/topics/{topic}/partitions/0/records?offset=0");
    let mut outcomes = || -> Tested<_> {
        let fetched = requests::fetch(&mut client, &topic, 0)?.error_code;
        let read = get(broker.http()?, &records, &token)?.status;
        Ok((fetched, read, get(broker.admin(), "/metrics", &token)?.status))
    };
    assert_eq!(outcomes()?, (29, 404, 403));
    let mut rules = Rules::of(&broker, "ada")?;
    rules.allow(TOPIC, READ)?;
    rules.allow(CLUSTER, DESCRIBE)?;
    assert_eq!(outcomes()?, (0, 200, 200));
    assert_eq!(get(broker.http()?, "/subjects", &token)?.status, 200);

    let (head, _) = token.rsplit_once('.').ok_or("no signature")?;
    let other = issuer.token("eve");
    let forged = format!("{head}.{}", other.rsplit_once('.').ok_or("no signature")?.1);
    let mut responses = Vec::new();
    for (token, reason) in [
        (forged, "signature is invalid"),
        (foreign.token("ada"), "is not sasl.oauthbearer.expected.issuer"),
        (issuer.token_with("ada", &json!({ "exp": 1 })), "the token of ada expired"),
        (issuer.token_with("ada", &json!({ "aud": null })), "the token has no audience"),
        (issuer.token(" admin"), "user is invalid"),
    ] {
        let (mut client, response) = present(&broker, &token)?;
        assert_eq!((response.error_code, &*response.auth_bytes), (0, INVALID_TOKEN.as_bytes()));
        let last = authenticate(&mut client, "\x01".to_owned())?;
        assert_eq!((last.error_code, last.error_message.as_deref()), (58, Some(INVALID_TOKEN)));
        client.expect_closed()?;
        await_log(&broker, reason)?;
        let response = get(broker.admin(), "/metrics", &token)?;
        responses.push((response.status, response.body));
    }
    responses.dedup();
    assert!(matches!(responses[..], [(401, _)]), "{responses:?}");
    for mechanism in ["PLAIN", "GSSAPI"] {
        let client = &mut RawClient::connect(broker.listener("SASL_PLAINTEXT")?)?;
        assert_eq!(handshake(client, mechanism)?, 33);
    }
    await_log(&broker, "Kerberos is not supported")?;

    let successes = || {
        let page = get(broker.admin(), "/metrics", &token)?.body;
        let count = page.lines().find_map(|it| it.strip_prefix("vltava_logins_succeeded_total "));
        Tested::Ok(count.and_then(|it| it.parse::<u64>().ok()).ok_or("no metric")?)
    };
    let before = successes()?;
    assert_eq!(handshake(&mut client, "OAUTHBEARER")?, 0);
    assert_eq!(authenticate(&mut client, bearer(&other))?.error_code, 58);
    assert_eq!(successes()?, before + 1, "only the request for the page has logged in");
    assert!(!broker.stderr()?.contains(head), "a token is in the log");
    Ok(())
}

/// On a machine that stalls, a session may end before its first request. That is a valid outcome, too.
fn no_request_reads_or_writes_after_its_token_has_expired() -> Tested {
    let issuer = Issuer::start(HOUR)?;
    let broker = Broker::start(
        options(&issuer).set("listener.name.sasl_plaintext.connections.max.reauth.ms", "1500"),
    )?;
    let topic = requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "t", 1, &[])?;
    let mut rules = Rules::of(&broker, "ada")?;
    rules.allow(TOPIC, READ)?;
    rules.allow(TOPIC, WRITE)?;
    let password = format!("\0{}\0{PASSWORD}", new_user(&broker)?);
    let mut idle = RawClient::connect(broker.listener("SASL_PLAINTEXT")?)?;
    let mut renew = || {
        assert_eq!(handshake(&mut idle, "PLAIN")?, 0);
        Tested::Ok(authenticate(&mut idle, password.clone())?.session_lifetime_ms)
    };
    assert_eq!(renew()?, 1500);
    assert_eq!(present(&broker, &issuer.token("ada"))?.1.session_lifetime_ms, 1500);

    let expiring = |seconds| issuer.token_with("ada", &json!({ "exp": now_ms() / 1000 + seconds }));
    let (status, stream) = open_stream(&broker, &topic, &expiring(3 - SKEW_S))?;
    let (mut client, response) = present(&broker, &expiring(0))?;
    assert_eq!(response.session_lifetime_ms, 1000, "sasl.oauthbearer.session.min.ms");
    let fetch = requests::fetch_request(&topic, 0).with_min_bytes(1).with_max_wait_ms(i32::MAX);
    let waiting = client.send(requests::FETCH_VERSION, &fetch)?;
    if let Some(frame) = client.read_frame()? {
        vltava_tests::harness::raw::decode::<FetchRequest>(
            requests::FETCH_VERSION,
            waiting,
            frame,
        )?;
    }
    assert!(!is_served(&mut client), "the session continues");
    await_log(&broker, "the session of user ada has expired")?;
    if status != 401 {
        assert_eq!(status, 200);
        expect_stream_closed(stream);
    }
    assert_eq!(renew()?, 1500, "an idle connection may re-authenticate late");
    Ok(())
}
