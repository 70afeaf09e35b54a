//! Kafka's own tools with a login: users, rules, and topics.

use vltava_tests::harness::tools::Tools;
use vltava_tests::harness::{Broker, Tested, requests};

use super::commands::settings_of;

pub(crate) fn kafka_tools_manage_users_and_acls(broker: &Broker) -> Tested {
    let mut tools = Tools::open(broker, "guarded")?;
    tools.connect_to(broker.listener("SASL_SSL")?);
    let admin = broker.client_settings().display().to_string();
    let (user, password) = (requests::unique("bob"), "a-long-password");
    let own = tools.file("bob.properties", &settings_of(broker, &user, password)?)?;

    let mut says = |command: &str, expected: &str| -> Tested {
        let printed = tools.run(&command.replace("BOB", &user))?;
        let all = format!("{}{}", printed.out, printed.err);
        let expected = expected.replace("BOB", &user);
        let is_right = if expected.is_empty() {
            printed.out.trim().is_empty()
        } else {
            all.contains(&expected)
        };
        assert!(is_right, "{command}: {printed:#?}");
        Ok(())
    };
    let config = format!("--command-config {admin}");
    let own_config = format!("--command-config {own}");
    let add = format!("--add-config SCRAM-SHA-512=[iterations=8192,password={password}]");
    says(&format!("topics --create --topic {{topic}} {config}"), "Created topic {topic}")?;
    says(
        &format!("configs --alter {add} --entity-type users --entity-name BOB {config}"),
        "Completed updating config for user BOB.",
    )?;
    says(
        &format!("configs --describe --entity-type users --entity-name BOB {config}"),
        "SCRAM credential configs for user-principal 'BOB' are SCRAM-SHA-512=iterations=8192",
    )?;
    let list = format!("topics --list {own_config}");
    says(&list, "")?;
    says(
        &format!(
            "acls --add --allow-principal User:BOB --consumer --topic {{topic}} --group g {config}"
        ),
        "(principal=User:BOB, host=*, operation=READ, permissionType=ALLOW)",
    )?;
    says(&list, "{topic}")?;
    says(
        &format!("acls --list --principal User:BOB --topic {{topic}} {config}"),
        "ResourcePattern(resourceType=TOPIC, name={topic}, patternType=LITERAL)",
    )?;
    says(
        &format!(
            "acls --remove --force --allow-principal User:BOB --consumer --topic {{topic}} --group g {config}"
        ),
        "",
    )?;
    says(&list, "")?;
    Ok(())
}
