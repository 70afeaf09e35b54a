//! What the environment and the configuration do to the start of a broker, and its first login.

use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use vltava::start::{self, SealedTopics};
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::broker::{ClusterFlags, Flags};
use vltava_metadata::config::settings::Settings;
use vltava_protocol::ids::NodeId;
use vltava_security::setup::write_file;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawBatch, RawClient, Suite, Tested, eventually, now_ms, paths, requests,
};

use super::{PASSWORD, text};
use crate::suite::{BINARY, PIPELINES_BINARY};

pub(super) fn add(suite: &mut Suite) {
    suite.add(file_and_environment_override_the_defaults_of_secure);
    suite.add(login_waits_for_the_first_user);
    suite.add(only_the_binary_of_the_tests_reads_their_variables);
}

fn file_and_environment_override_the_defaults_of_secure() -> Tested {
    let scratch = paths::fresh("settings")?;
    let file = scratch.path().join("server.properties");
    let settings = "listeners=PLAINTEXT://127.0.0.1:0,SASL_PLAINTEXT://127.0.0.1:0\n\
                    connection.authentication.timeout.ms=1\n";
    write_file(&file, 0o600, settings.as_bytes())?;
    let options = BrokerOptions::new(BINARY)
        .environment("VLTAVA_SECURE", "true")
        .environment("VLTAVA_CONFIG", &file.display().to_string())
        .environment("VLTAVA_SUPER_USERS", "User:ANONYMOUS");
    let broker = Broker::start(options)?;
    requests::create_topic(&mut RawClient::connect(broker.bootstrap())?, "allowed", 1, &[])?;
    RawClient::connect(broker.listener("SASL_PLAINTEXT")?)?.expect_closed()?;
    for line in
        ["replaces the default of --secure", "the first user has no permissions", "timed out"]
    {
        eventually(&format!("{line:?} is logged"), || Ok(broker.stderr_tail().contains(line)))?;
    }
    Ok(())
}

/// A node accepts connections before it is registered, and creates the first user after that.
fn login_waits_for_the_first_user() -> Tested {
    let scratch = paths::fresh("first-user")?;
    let file = scratch.path().join("admin.properties");
    let login = format!(
        "security.protocol=SASL_SSL\nssl.truststore.location=/elsewhere/ca.pem\nsasl.mechanism=PLAIN\n\
         sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
         username=\"admin\" password=\"{PASSWORD}\";\n"
    );
    write_file(&file, 0o600, login.as_bytes())?;
    let sets = [
        "listeners=SASL_PLAINTEXT://127.0.0.1:0".to_owned(),
        "connection.authentication.timeout.ms=60000".to_owned(),
        format!("cluster.first.user.file={}", file.display()),
    ];
    let flags = Flags {
        node_id: NodeId(1),
        data_dir: scratch.path().join("data"),
        listen: "127.0.0.1:0".parse()?,
        advertise: None,
        advertise_external: None,
        admin: None,
        http: None,
        registry: None,
        postgres: None,
        cluster: ClusterFlags::default(),
    };
    let config = BrokerConfig::new(flags, Settings::collect(None, [], &sets)?.settings)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let running = runtime.block_on(start::start(config, SealedTopics::new()))?;

    let mut client = RawClient::connect(&running.kafka_addr().to_string())?;
    client.call(1, &SaslHandshakeRequest::default().with_mechanism(text("PLAIN")))?;
    let token = format!("\0admin\0{PASSWORD}").into_bytes();
    let login =
        client.send(2, &SaslAuthenticateRequest::default().with_auth_bytes(token.into()))?;
    runtime.block_on(running.registered())?;
    let response = client.receive::<SaslAuthenticateRequest>(2, login)?;
    runtime.block_on(running.shutdown());
    assert_eq!(response.error_code, 0, "{response:?}");
    Ok(())
}

/// A clock that is ahead makes retention delete records. The program with pipelines embeds a broker, as
/// users do.
fn only_the_binary_of_the_tests_reads_their_variables() -> Tested {
    const AHEAD_MS: i64 = 30 * 86_400_000;
    for (binary, is_read) in [(PIPELINES_BINARY, false), (BINARY, true)] {
        let options = BrokerOptions::new(binary);
        let broker =
            Broker::start(options.environment("VLTAVA_CLOCK_AHEAD_MS", &AHEAD_MS.to_string()))?;
        let client = &mut RawClient::connect(broker.bootstrap())?;
        let configs = [("message.timestamp.type", "LogAppendTime")];
        let topic = requests::create_topic(client, "timed", 1, &configs)?;
        let written = requests::produce(client, &topic, RawBatch::of(1, now_ms()).encode())?;
        assert_eq!(written.error_code, 0);
        assert_eq!(written.log_append_time_ms > now_ms() + AHEAD_MS / 2, is_read, "{binary}");
    }
    Ok(())
}
