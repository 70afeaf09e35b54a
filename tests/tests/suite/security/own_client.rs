//! `vltava` and its client with tokens and certificates, with sessions that end, and with quotas.

use std::path::Path;
use std::time::Duration;

use serde_json::json;
use vltava_client::security::ClientSecurity;
use vltava_client::{Client, ClientError};
use vltava_protocol::ids::{Offset, PartitionIndex};
use vltava_tests::harness::authority::{Authority, Profile};
use vltava_tests::harness::issuer::{CLIENT_SECRET, Health, Issuer};
use vltava_tests::harness::{Broker, BrokerOptions, Suite, Tested, eventually, paths, process};

use crate::suite::{BINARY, vltava};

const DEADLINE: Duration = Duration::from_mins(1);

pub(super) fn add(suite: &mut Suite) {
    suite.add(commands_and_mirror_log_in_with_tokens).takes(3, 30);
    suite.add(commands_log_in_with_a_certificate_and_read_its_renewal).takes(1, 40);
    suite.add(commands_wait_for_quotas_and_report_it).takes(10, 10);
    suite.add(own_client_outlives_its_sessions_and_tokens).takes(5, 10);
}

/// Runs a command with these client settings. The words of `line` are its arguments.
fn run(settings: &str, line: &str, input: &str) -> Tested<process::Output> {
    let scratch = paths::fresh("settings")?;
    let path = scratch.path().join("client.properties");
    write(&path, settings)?;
    let line = line.replace("SETTINGS", &path.display().to_string());
    let mut command = vltava();
    command.args(line.split(' '));
    if !line.contains("--other-config") {
        command.arg("--command-config").arg(&path);
    }
    process::run(&mut command, input.as_bytes(), DEADLINE)
}

#[track_caller]
fn succeed(settings: &str, line: &str, input: &str) -> Tested<process::Output> {
    let output = run(settings, line, input)?;
    assert!(output.status.success(), "{line}: {}{}", output.stdout, output.stderr);
    Ok(output)
}

#[track_caller]
fn fail(settings: &str, line: &str, expected: &str) -> Tested {
    let output = run(settings, line, "")?;
    assert!(!output.status.success() && output.stderr.contains(expected), "{}", output.stderr);
    Ok(())
}

#[allow(clippy::disallowed_methods, reason = "a user's file")]
fn write(path: &Path, text: &str) -> Tested {
    Ok(std::fs::write(path, text)?)
}

/// The settings for tokens of `user` from `url`.
fn with_tokens(url: &str, user: &str) -> String {
    format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n\
         sasl.oauthbearer.token.endpoint.url={url}\n\
         sasl.jaas.config=a.OAuthBearerLoginModule required clientId=\"{user}\" \
         clientSecret=\"{CLIENT_SECRET}\" scope=\"kafka\" extension_pool=\"p\";\n"
    )
}

fn commands_and_mirror_log_in_with_tokens() -> Tested {
    let issuer = Issuer::start(Duration::from_hours(1))?;
    let broker = Broker::start(issuer.trusted_by(BrokerOptions::new(BINARY).secured()))?;
    let plain = broker.bootstrap();
    let login = broker.listener("SASL_PLAINTEXT")?;
    succeed("", &format!("acl allow User:ada all --topic t --bootstrap {plain}"), "")?;
    let ada = with_tokens(&issuer.token_url(), "ada");
    succeed(&ada, &format!("topic create t --bootstrap {login}"), "")?;
    succeed(&ada, &format!("produce t --bootstrap {login}"), "needle\n")?;
    // The connections of a command share one token.
    assert_eq!(issuer.grants("ada"), ["grant_type=client_credentials&scope=kafka"; 2]);
    let find = format!("find needle --topic t --admin {}", broker.admin());
    assert!(succeed(&ada, &find, "")?.stdout.contains("needle"));

    let target = Broker::start(BrokerOptions::new(BINARY))?;
    let mirror = format!(
        "mirror --from {login} --other-config SETTINGS --topics t --groups= --acls --until-in-sync --bootstrap {}",
        target.bootstrap()
    );
    fail(&ada, &mirror, "the mirror needs describe on that cluster")?;
    let consume = "consume t --from-beginning --max-messages 1 --bootstrap";
    assert_eq!(succeed("", &format!("{consume} {}", target.bootstrap()), "")?.stdout, "needle\n");

    let list = format!("topic list --bootstrap {login}");
    fail(&ada.replace(CLIENT_SECRET, "wrong"), &list, "status 401: invalid_client")?;
    let scratch = paths::fresh("token")?;
    let file = scratch.path().join("token");
    let from_file = with_tokens(&format!("file:{}", file.display()), "");
    fail(&from_file, &list, "cannot get a token from")?;
    write(&file, &issuer.token_with("ada", &json!({ "aud": "another" })))?;
    fail(&from_file, &list, "has rejected it")?;
    write(&file, &(issuer.token("ada") + "\n"))?;
    assert!(succeed(&from_file, &list, "")?.stdout.contains("\nt "));
    Ok(())
}

fn commands_log_in_with_a_certificate_and_read_its_renewal() -> Tested {
    let authority = Authority::new("clients")?;
    let options = BrokerOptions::new(BINARY)
        .secured()
        .set("listeners", "PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0")
        .set("ssl.client.auth", "required")
        .set("http.ssl.enable", "true")
        .set("http.ssl.client.auth", "requested")
        .set("ssl.truststore.location", &authority.truststore().display().to_string());
    let broker = Broker::start(options)?;
    let plain = broker.bootstrap();
    let tls = broker.listener("SSL")?;
    succeed("", &format!("acl allow User:CN=ada all --topic t --bootstrap {plain}"), "")?;
    let trusted = broker.client_settings().with_file_name("ca.pem");
    let settings = |profile: Profile| -> Tested<_> {
        let issued = authority.issue(&profile)?;
        Ok((std::fs::read_to_string(issued.client_settings(&trusted)?)?, issued.keystore))
    };
    let (ada, keystore) = settings(Profile::client("CN=ada")?)?;
    succeed(&ada, &format!("produce t --bootstrap {tls}"), "needle\n")?;
    let admin = broker.admin().trim_start_matches("https://");
    let find = format!("find needle --topic t --admin https://{admin}");
    assert!(succeed(&ada, &find, "")?.stdout.contains("needle"));
    let (expired, _) = settings(Profile::client("CN=ada")?.valid(-7_200, -3_600))?;
    fail(&expired, &find, "requires a client certificate that it trusts")?;

    // The same settings get the certificate that the file has at the time, or else the last one.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let security = ClientSecurity::from_properties(&ada)?;
    let topics = || {
        runtime.block_on(async {
            let mut client = Client::connect_with(tls, DEADLINE, security.clone()).await?;
            Ok::<_, ClientError>(client.cluster(None, false).await?.topics.len())
        })
    };
    write(&keystore, "")?;
    assert_eq!(topics()?, 1);
    std::fs::copy(settings(Profile::client("CN=bob")?)?.1, &keystore)?;
    assert_eq!(topics()?, 0);
    Ok(())
}

/// The broker closes a connection that sends a request after the end of its session.
fn own_client_outlives_its_sessions_and_tokens() -> Tested {
    let issuer = Issuer::start(Duration::from_secs(2))?;
    let options = BrokerOptions::new(BINARY).secured().set("connections.max.reauth.ms", "1500");
    let broker = Broker::start(issuer.trusted_by(options))?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let connect = |listener, settings: &str| -> Tested<Client> {
        let security = ClientSecurity::from_properties(settings)?;
        Ok(runtime.block_on(Client::connect_with(
            broker.listener(listener)?,
            DEADLINE,
            security,
        ))?)
    };
    let mut with_password =
        connect("SASL_SSL", &std::fs::read_to_string(broker.client_settings())?)?;
    let mut with_token = connect("SASL_PLAINTEXT", &with_tokens(&issuer.token_url(), "ada"))?;
    let ask = |client: &mut Client| runtime.block_on(client.cluster(Some(&[]), false));
    eventually("the second token is in use", || {
        ask(&mut with_password)?;
        ask(&mut with_token)?;
        Ok(issuer.grants("ada").len() >= 2)
    })?;
    issuer.set_health(Health::Failing);
    eventually("the last token has expired", || {
        ask(&mut with_password)?;
        match ask(&mut with_token) {
            Err(ClientError::Token { is_transient: true, .. }) => Ok(true),
            response => Ok(response.map(|_| false)?),
        }
    })?;
    issuer.set_health(Health::Up);
    ask(&mut with_token)?;
    Ok(())
}

fn commands_wait_for_quotas_and_report_it() -> Tested {
    let options = BrokerOptions::new(BINARY)
        .set("quota.window.num", "1")
        .set("controller.quota.window.num", "1");
    let broker = Broker::start(options)?;
    let on = |line: &str, input: &str| {
        succeed("", &format!("{line} --bootstrap {}", broker.bootstrap()), input)
    };
    on("quota set --client-id vltava controller_mutation_rate=1", "")?;
    // The first topic uses more than the quota, so the broker rejects the second one at first. The debt must
    // outlast the creation, or the response has no throttle time.
    let created = on("topic create a b --partitions 8", "")?;
    assert!(created.stderr.contains("throttles this client"), "{}", created.stderr);
    on("topic describe b", "")?;

    let record = "x".repeat(50_000) + "\n";
    for _ in 0..3 {
        on("produce a --partition 0", &record)?;
    }
    // Each record alone exceeds the quota, however much time passes between two fetches.
    on("quota set --client-id vltava consumer_byte_rate=25000", "")?;
    let read = on("consume a --from-beginning --max-messages 3", "")?;
    assert_eq!(read.stdout, record.repeat(3));
    assert!(read.stderr.contains("after Fetch: it exceeds a quota"), "{}", read.stderr);

    // A fetch that the broker withholds must not look like the end of the log.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut client = runtime.block_on(Client::connect(broker.bootstrap(), DEADLINE))?;
    let topic = runtime.block_on(client.topic("a", false))?;
    for offset in (0..3).map(Offset) {
        let found = runtime.block_on(client.timestamp_at(&topic, PartitionIndex(0), offset))?;
        assert!(found.is_some(), "{offset}");
    }
    Ok(())
}
