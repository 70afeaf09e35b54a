//! `vltava user` and `vltava acl`, with the client settings that `--secure` has written.

use std::time::Duration;

use vltava_protocol::scram::ScramMechanism;
use vltava_tests::harness::{
    Broker, BrokerOptions, RawClient, Tested, eventually, paths, process, requests,
};

use super::PASSWORD;
use crate::suite::{BINARY, vltava};

const DEADLINE: Duration = Duration::from_mins(1);
/// Where a broker keeps what nobody else should see.
const SECRET_FILES: [&str; 3] = ["admin.properties", "cluster.secret", "ca.key"];

/// Runs a command over TLS, as the user of a settings file.
pub(crate) fn run_as(broker: &Broker, settings: &str, arguments: &str) -> Tested<process::Output> {
    let mut command = vltava();
    command
        .args(arguments.split(' '))
        .args(["--bootstrap", broker.listener("SASL_SSL")?, "--command-config", settings])
        .env("VLTAVA_PASSWORD", PASSWORD);
    process::run(&mut command, b"", DEADLINE)
}

/// Runs a command as the first user. It must succeed.
pub(crate) fn run_as_admin(broker: &Broker, arguments: &str) -> Tested<String> {
    let output = run_as(broker, &broker.client_settings().display().to_string(), arguments)?;
    assert!(output.status.success(), "{arguments}: {}", output.stderr);
    Ok(output.stdout)
}

/// The client settings of a user with this password.
pub(crate) fn settings_of(broker: &Broker, user: &str, password: &str) -> Tested<String> {
    let settings = std::fs::read_to_string(broker.client_settings())?;
    let login =
        settings.lines().find(|line| line.starts_with("sasl.jaas.config")).ok_or("login")?;
    let own = format!(
        "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
         username=\"{user}\" password=\"{password}\";"
    );
    Ok(settings.replace(login, &own))
}

/// The mirror's user gets the documented permissions on the source, one after the other.
pub(crate) fn mirror_reports_groups_that_it_may_not_list(source: &Broker) -> Tested {
    let target = Broker::start(BrokerOptions::new(BINARY))?;
    let [user, topic, group] = ["ada", "orders", "shop"].map(requests::unique);
    let as_admin = |arguments: &str| run_as_admin(source, arguments);
    as_admin(&format!("topic create {topic}"))?;
    as_admin(&format!("group reset-offsets {group} --topic {topic} --to-earliest --execute"))?;
    as_admin(&format!("user add {user}"))?;
    as_admin(&format!("acl allow User:{user} read,describe-configs --topic {topic}"))?;
    let scratch = paths::fresh("settings")?;
    let settings = scratch.path().join("user.properties");
    #[allow(clippy::disallowed_methods, reason = "a user's file")]
    std::fs::write(&settings, settings_of(source, &user, PASSWORD)? + "ssl.provider=other\n")?;
    let mirror = |options: &[&str]| {
        let mut command = vltava();
        command
            .args(["mirror", "--from", source.listener("SASL_SSL")?, "--topics", &topic])
            .args(["--bootstrap", target.bootstrap(), "--until-in-sync", "--other-config"])
            .arg(&settings)
            .args(options);
        process::run(&mut command, b"", DEADLINE)
    };
    let rejected = mirror(&[])?;
    assert!(
        !rejected.status.success() && !rejected.stdout.contains("in sync"),
        "{}",
        rejected.stdout
    );
    for expected in ["cannot list all groups", "these settings are ignored: ssl.provider"] {
        assert!(rejected.stderr.contains(expected), "{}", rejected.stderr);
    }
    let without = mirror(&["--groups", ""])?;
    assert!(without.status.success(), "{}", without.stderr);

    as_admin(&format!("acl allow User:{user} describe --cluster"))?;
    as_admin(&format!("acl allow User:{user} describe --group *"))?;
    let done = mirror(&[])?;
    assert!(
        done.status.success() && done.stdout.contains("groups 1"),
        "{}{}",
        done.stdout,
        done.stderr
    );
    Ok(())
}

/// Who may read a topic can decode its records, even with a schema that refers to other subjects.
pub(crate) fn schema_commands_need_permissions_on_subjects(broker: &Broker) -> Tested {
    let [user, topic, other] = ["ada", "orders", "money"].map(requests::unique);
    let scratch = paths::fresh("schemas")?;
    let file = |name: &str, text: &str| -> Tested<String> {
        let path = scratch.path().join(name);
        #[allow(clippy::disallowed_methods, reason = "a user's file")]
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    };
    let money = file("money.avsc", r#"{"type":"enum","name":"Money","symbols":["CZK"]}"#)?;
    let order = file("order.avsc", r#"{"type":"array","items":"Money"}"#)?;
    let as_admin = |arguments: &str| run_as_admin(broker, arguments);
    as_admin(&format!("schema register {other} {money}"))?;
    as_admin(&format!("schema register {topic}-value {order} --reference Money={other}"))?;
    as_admin(&format!("produce {topic} --file {}", file("input", r#"["CZK"]"#)?))?;
    as_admin(&format!("user add {user}"))?;
    as_admin(&format!("acl allow User:{user} read --topic {topic}"))?;

    let settings = file("user.properties", &settings_of(broker, &user, PASSWORD)?)?;
    let as_user = |arguments: &str| run_as(broker, &settings, arguments);
    let consumed = as_user(&format!("consume {topic} --from-beginning --max 1"))?;
    assert_eq!(consumed.stdout, "[\"CZK\"]\n", "{}", consumed.stderr);
    let listed = as_user("schema list")?.stdout;
    assert!(listed.contains(&topic) && !listed.contains(&other), "{listed}");
    for forbidden in [
        format!("show {other}"),
        format!("register {topic}-value {money}"),
        format!("delete {topic}-value"),
        format!("compatibility {topic}-value --set none"),
        "mode --set readonly".to_owned(),
        "follow".to_owned(),
    ] {
        let rejected = as_user(&format!("schema {forbidden}"))?.stderr;
        assert!(rejected.to_lowercase().contains("authoriz"), "{forbidden}: {rejected}");
    }
    Ok(())
}

pub(crate) fn commands_manage_users_and_acls(broker: &Broker) -> Tested {
    let (user, topic) = (requests::unique("ada"), requests::unique("orders"));
    let as_admin = |arguments: &str| run_as_admin(broker, arguments);
    as_admin(&format!("topic create {topic}"))?;
    as_admin(&format!("user add {user}"))?;
    assert!(as_admin("user list")?.contains(&user));

    let scratch = paths::fresh("settings")?;
    let own_settings = scratch.path().join("user.properties");
    #[allow(clippy::disallowed_methods, reason = "a user's file")]
    std::fs::write(&own_settings, settings_of(broker, &user, PASSWORD)?)?;
    let own_settings = own_settings.display().to_string();

    // The rejection in the log has the command that grants the permission.
    let describe = format!("topic describe {topic}");
    assert!(!run_as(broker, &own_settings, &describe)?.status.success());
    let grant = format!("acl allow User:{user} describe --topic {topic}");
    eventually("the rejection is logged", || {
        Ok(broker.stderr_tail().contains(&format!("vltava {grant}")))
    })?;
    let explained = as_admin(&format!("acl explain User:{user} describe --topic {topic}"))?;
    assert!(explained.contains("denied") && explained.contains(&grant), "{explained}");
    as_admin(&grant)?;
    let output = run_as(broker, &own_settings, &describe)?;
    assert!(output.status.success(), "{}", output.stderr);

    // A share group must not become a way into a topic.
    as_admin(&format!("acl allow User:{user} all --group {user}"))?;
    let dead_letters =
        format!("config alter group {user} --set errors.deadletterqueue.topic.name={topic}");
    let output = run_as(broker, &own_settings, &dead_letters)?;
    assert!(!output.status.success(), "{}", output.stdout);
    as_admin(&format!("acl allow User:{user} write --topic {topic}"))?;
    let output = run_as(broker, &own_settings, &dead_letters)?;
    assert!(output.status.success(), "{}", output.stderr);

    as_admin(&format!("acl deny User:{user} all --topic {topic}"))?;
    let explained = as_admin(&format!("acl explain User:{user} describe --topic {topic}"))?;
    assert!(explained.contains("A deny rule overrides"), "{explained}");
    assert!(!run_as(broker, &own_settings, &describe)?.status.success());
    let listed = as_admin(&format!("acl list --principal User:{user}"))?;
    assert_eq!(listed.lines().count(), 4, "{listed}");

    let settings = broker.client_settings().display().to_string();
    let output = run_as(broker, &settings, &format!("user delete {user}"))?;
    assert!(output.status.success() && output.stderr.contains("has 4 ACLs"), "{}", output.stderr);
    let output = run_as(broker, &own_settings, &describe)?;
    assert!(output.stderr.contains("SASL_AUTHENTICATION_FAILED"), "{}", output.stderr);
    Ok(())
}

/// Secrets are in their own files alone: not in logs, settings, metrics, and what `log dump` shows.
pub(crate) fn secrets_are_in_no_output(broker: &Broker) -> Tested {
    let security = broker.data_dir().join("security");
    let mut secrets = Vec::new();
    for name in SECRET_FILES {
        let text = std::fs::read_to_string(security.join(name))?;
        let words = text.split(['"', '\n']).filter(|word| word.len() >= 40);
        // What has a space is a heading or a login, and `=/` begins a path. Base64 has neither.
        let words = words.filter(|word| !word.contains(' ') && !word.contains("=/"));
        secrets.extend(words.map(str::to_owned));
    }
    assert!(secrets.len() >= SECRET_FILES.len(), "each file has one");
    let salted = ScramMechanism::Sha256.salted_password(PASSWORD, b"salt", 4096);
    let server_key = ScramMechanism::Sha256.server_key(&salted);
    secrets
        .push(serde_json::to_string(&vltava_metadata::security::credentials::Secret(server_key))?);
    super::new_user(broker)?;

    let mut client = RawClient::connect(broker.bootstrap())?;
    let settings = super::permissions::broker_settings(&mut client)?;
    let metrics =
        vltava_tests::harness::http::request(broker.admin(), "GET /metrics", &[], "")?.body;
    let dump = |arguments: &[&str]| -> Tested<String> {
        let mut command = vltava();
        command.args(["log", "dump", "--records"]);
        for topic in std::fs::read_dir(broker.data_dir().join("logs"))? {
            for file in std::fs::read_dir(topic?.path())? {
                let path = file?.path();
                if path.extension().is_some_and(|it| it == "log") {
                    command.arg(path);
                }
            }
        }
        Ok(process::run(command.args(arguments), b"", DEADLINE)?.stdout)
    };
    assert!(dump(&["--secrets"])?.contains("stored_key"), "users are in the metadata");
    for (place, text) in [
        ("the log", broker.stderr_tail()),
        ("the settings", settings),
        ("the metrics", metrics),
        ("log dump", dump(&[])?),
    ] {
        let found = secrets.iter().find(|secret| text.contains(secret.trim_matches('"')));
        assert_eq!(found, None, "{place} shows a secret");
        assert!(!text.contains("stored_key"), "{place} shows credentials");
    }
    Ok(())
}
