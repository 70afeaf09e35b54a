//! An identity provider that changes its keys, is down, or is configured incompletely.

use std::time::Duration;

use vltava_tests::harness::issuer::{Health, Issuer};
use vltava_tests::harness::{Broker, RawClient, Tested, eventually, paths, process, requests};

use super::super::permissions::{READ, Rules, TOPIC, WRITE};
use super::{
    HOUR, INVALID_TOKEN, authenticate, await_log, bearer, expect_stream_closed, get, handshake,
    is_served, log_in, open_stream, options, present,
};
use crate::suite::vltava;

/// Whether the broker closes the connection instead of responding to the token.
fn is_undecided(broker: &Broker, token: &str) -> Tested<bool> {
    let mut client = RawClient::connect(broker.listener("SASL_PLAINTEXT")?)?;
    assert_eq!(handshake(&mut client, "OAUTHBEARER")?, 0);
    Ok(authenticate(&mut client, bearer(token)).is_err())
}

pub(super) fn sessions_follow_the_keys_of_the_token_provider() -> Tested {
    let issuer = Issuer::start(HOUR)?;
    let broker = Broker::start(options(&issuer))?;
    let topic = requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "t", 1, &[])?;
    let mut rules = Rules::of(&broker, "ada")?;
    rules.allow(TOPIC, READ)?;
    rules.allow(TOPIC, WRITE)?;
    await_log(&broker, "fetched the identity provider's keys")?;
    let old = issuer.token("ada");
    let mut waiting = log_in(&broker, &old)?;
    let fetch = requests::fetch_request(&topic, 0).with_min_bytes(1).with_max_wait_ms(i32::MAX);
    waiting.send(requests::FETCH_VERSION, &fetch)?;
    let (status, stream) = open_stream(&broker, &topic, &old)?;
    assert_eq!((status, issuer.key_fetches()), (200, 1));

    // The first token with a new key causes a fetch, which shows that the old key is gone.
    issuer.rotate();
    issuer.withdraw_old_keys();
    let mut current = log_in(&broker, &issuer.token("ada"))?;
    waiting.expect_closed()?;
    expect_stream_closed(stream);
    assert!(is_served(&mut current));
    for _ in 0..2 {
        assert_eq!(present(&broker, &old)?.1.auth_bytes, INVALID_TOKEN);
    }
    assert_eq!(issuer.key_fetches(), 2, "unknown keys cause one fetch in 30 seconds");
    Ok(())
}

pub(super) fn token_provider_that_is_down_ends_no_session() -> Tested {
    let issuer = Issuer::start(HOUR)?;
    issuer.set_health(Health::Failing);
    let options = options(&issuer)
        .set("sasl.oauthbearer.jwks.endpoint.refresh.ms", "100")
        .set("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms", "100");
    let mut broker = Broker::start(options)?;
    let metric = |broker: &Broker, line: &str| {
        eventually(line, || Ok(get_page(broker, "/metrics")?.contains(line)))
    };
    assert!(is_undecided(&broker, &issuer.token("ada"))?);
    for (address, path) in [(broker.http()?, "/topics"), (broker.admin(), "/metrics")] {
        assert_eq!(get(address, path, &issuer.token("ada"))?.status, 503, "{path}");
    }
    let finding = "Node 1 cannot fetch the identity provider's keys";
    let has_finding = |broker: &Broker| Tested::Ok(doctor(broker)?.contains(finding));
    eventually("the finding appears", || has_finding(&broker))?;

    issuer.set_health(Health::Up);
    metric(&broker, "oauth_keys 1")?;
    let mut session = log_in(&broker, &issuer.token("ada"))?;
    issuer.set_health(Health::Failing);
    eventually("a fetch fails", || {
        Ok(!get_page(&broker, "/metrics")?.contains("oauth_provider_outage_seconds 0.0\n"))
    })?;
    assert!(is_served(&mut session) && is_served(&mut log_in(&broker, &issuer.token("bob"))?));

    eventually("a short outage is no finding", || Ok(!has_finding(&broker)?))?;

    issuer.set_health(Health::Hanging);
    broker.terminate()?;
    broker.restart()?;
    let token = issuer.token("ada");
    let mut session = log_in(&broker, &token)?;
    // A fetch waits for ten seconds, and a login for that long would time out.
    issuer.rotate();
    assert!(is_undecided(&broker, &issuer.token("ada"))?);
    assert!(!broker.stderr()?.contains("authentication timed out"));
    assert!(is_served(&mut session) && get(broker.http()?, "/topics", &token)?.status == 200);
    Ok(())
}

/// Anonymous clients are super users here.
fn get_page(broker: &Broker, path: &str) -> Tested<String> {
    Ok(vltava_tests::harness::http::request(broker.admin(), &format!("GET {path}"), &[], "")?.body)
}

fn doctor(broker: &Broker) -> Tested<String> {
    let mut command = vltava();
    command.args(["doctor", "--admin", broker.admin()]);
    Ok(process::run(&mut command, b"", Duration::from_mins(1))?.stdout)
}

pub(super) fn incomplete_token_settings_prevent_the_start() -> Tested {
    let scratch = paths::fresh("token-settings")?;
    let issuer = "sasl.oauthbearer.expected.issuer=https://id.example";
    let audience = "sasl.oauthbearer.expected.audience=vltava";
    let client = "sasl.oauthbearer.expected.client.ids=app";
    let token = "sasl.oauthbearer.server.bearer.token.location=/dev/null";
    let cases: [(&[&str], &str); 5] = [
        (&[issuer, client, token], "expected one token"),
        (&["sasl.enabled.mechanisms=OAUTHBEARER"], "expected.issuer is not set"),
        (&[issuer], "expected.audience is not set"),
        (&["sasl.oauthbearer.expected.issuer=http://id.example", audience], "expected https://"),
        (&[issuer, audience, "sasl.oauthbearer.truststore.location=/dev/null"], "no PEM"),
    ];
    for (sets, expected) in cases {
        let mut command = vltava();
        command.args(["serve", "--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0", "--data-dir"]);
        command.arg(scratch.path()).args(sets.iter().flat_map(|set| ["--set", set]));
        let output = process::run(&mut command, b"", Duration::from_mins(1))?;
        assert!(!output.status.success() && output.stderr.contains(expected), "{}", output.stderr);
    }
    Ok(())
}
