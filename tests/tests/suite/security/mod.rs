//! Authentication and authorization on every listener of a broker: logins, users and ACLs.

mod audit;
mod certificate_formats;
mod certificate_names;
mod certificates;
mod client_certificates;
mod commands;
mod hostile_http;
mod indirect;
mod login;
mod own_client;
mod pages;
mod pipelines;
mod programs;
mod revoked;
pub(super) mod rights;
mod rotation;
mod sql;
mod start;
mod statements;
mod tenant;
mod tokens;
mod tools;
mod unauthenticated;
mod workers;

use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{AlterUserScramCredentialsRequest, IncrementalAlterConfigsRequest};
use kafka_protocol::protocol::StrBytes;
use vltava_protocol::scram::ScramMechanism;
use vltava_tests::harness::{
    Broker, BrokerOptions, Need, RawClient, Shared, Suite, Tested, requests,
};

use crate::suite::clients::library::Library;
use crate::suite::{BINARY, BrokerTest};

const PASSWORD: &str = "pencil";

const TESTS: &[BrokerTest] = &[
    ("every_api_needs_its_rights", rights::every_api),
    ("forbidden_resource_looks_like_a_missing_one", rights::existence),
    ("login_must_come_first_in_every_order_of_requests", login::all_orders),
    ("deleted_user_is_disconnected", login::deleted_user),
    ("librdkafka_writes_only_after_login_and_grant", login::librdkafka),
    ("every_page_needs_its_rights", pages::every_page),
    ("console_action_needs_its_right", pages::action),
    ("token_replaces_the_password", pages::token),
    ("commands_manage_users_and_acls", commands::users_and_rules),
    ("schema_commands_need_rights_on_subjects", commands::schemas),
    ("secrets_are_in_no_output", commands::secrets),
];

pub(super) fn add(suite: &mut Suite) {
    let broker = Shared::new(4, secured_broker);
    for (name, test) in TESTS {
        suite.add_with(&broker, name, test).takes(2, 50);
    }
    // Another broker, because tests on both search the end of the log.
    let other = Shared::new(4, secured_broker);
    for (name, test) in indirect::TESTS.iter().chain(revoked::TESTS).chain(sql::TESTS) {
        suite.add_with(&other, name, test).takes(1, 30);
    }
    suite.add("user_sees_and_queries_only_own_pipelines", pipelines::own_pipeline).takes(1, 30);
    suite.add("statement_runs_only_while_its_owner_has_the_rights", statements::owner).takes(2, 40);
    suite
        .add("internal_topics_of_a_statement_count_for_its_owner", statements::partitions)
        .takes(2, 40);
    suite
        .add("statement_needs_rights_to_its_routes_and_secrets", statements::routes_and_secrets)
        .takes(1, 40);
    suite
        .add("worker_needs_an_allowed_url_and_is_called_only_for_its_users", workers::users)
        .takes(2, 40);
    tokens::add(suite);
    own_client::add(suite);
    audit::add(suite);
    for (name, test) in hostile_http::TESTS {
        suite.add(name, test).takes(10, 80);
    }
    for (name, test) in start::TESTS {
        suite.add(name, test);
    }
    for (name, test, project) in [
        (
            "kafka_tools_manage_users_and_acls",
            tools::users_and_rules as fn(&Broker) -> Tested,
            "java",
        ),
        ("kafka_streams_needs_its_rights", programs::streams, "java"),
        ("kafka_connect_needs_its_rights", programs::connect, "connect"),
        ("old_java_client_logs_in", programs::old_client, "java-2"),
    ] {
        suite.add_with(&broker, name, test).needs(&[Need::Maven(project)]).takes(25, 90);
    }
    suite
        .add_with(&broker, "mirror_reports_groups_that_it_may_not_list", commands::mirror)
        .system()
        .takes(6, 40);
    rotation::add(suite);
    suite.add("hostile_tenant_is_limited_and_disturbs_no_other", tenant::hostile).takes(2, 100);
    suite.add("browser_logs_in", pages::browser).needs(&[Need::Browser]).takes(5, 100);
    suite
        .add("unauthenticated_flood_blocks_no_client", unauthenticated::in_thousands)
        .needs(&[Need::OpenFiles(8_192)])
        .takes(15, 150);
    add_certificates(suite);
}

fn add_certificates(suite: &mut Suite) {
    for (name, test) in client_certificates::TESTS {
        suite.add(name, test).takes(3, 10);
    }
    suite
        .add(
            "java_librdkafka_and_franz_go_log_in_with_certificates",
            client_certificates::libraries,
        )
        .needs(&Library::needs_of(&client_certificates::LIBRARIES))
        .takes(5, 80);
    suite
        .add("names_from_certificates_equal_kafkas", certificate_names::equal_javas)
        .needs(&[Need::JAVA])
        .takes(4, 100);
    suite
        .add("suggested_commands_convert_certificate_files", certificate_formats::commands_convert)
        .needs(&[Need::JAVA, Need::Program("openssl", "openssl")])
        .takes(4, 100);
    suite.add("certificates_change_under_load", certificates::under_load).system().takes(10, 70);
}

fn secured_broker() -> Tested<Broker> {
    let options = BrokerOptions::new(BINARY).secured().argument("--http").argument("127.0.0.1:0");
    // Tests send many wrong passwords from one address.
    let options = options.set("connection.failed.authentication.window.ms", "0");
    Broker::start(options.set("group.initial.rebalance.delay.ms", "0"))
}

fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

/// Creates a user with a unique name, and [`PASSWORD`].
fn new_user(broker: &Broker) -> Tested<String> {
    let (name, mechanism) = (requests::unique("user"), ScramMechanism::Sha256);
    let (salt, iterations) = (b"salt", 4096);
    let salted = mechanism.salted_password(PASSWORD, salt, iterations);
    let upsertion = ScramCredentialUpsertion::default()
        .with_name(text(&name))
        .with_mechanism(mechanism as i8)
        .with_iterations(iterations as i32)
        .with_salt(salt.to_vec().into())
        .with_salted_password(salted.into());
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
    let response = RawClient::connect(broker.bootstrap())?.call(0, &request)?;
    assert_eq!(response.results[0].error_code, 0, "{response:?}");
    Ok(name)
}

/// Deletes a [new user](new_user). Its ACLs stay.
fn delete_user(broker: &Broker, user: &str) -> Tested {
    let deletion = ScramCredentialDeletion::default().with_name(text(user));
    let deletion = deletion.with_mechanism(ScramMechanism::Sha256 as i8);
    let request = AlterUserScramCredentialsRequest::default().with_deletions(vec![deletion]);
    let response = RawClient::connect(broker.bootstrap())?.call(0, &request)?;
    assert_eq!(response.results[0].error_code, 0, "{response:?}");
    Ok(())
}

/// Sets a key of a topic or a group, whose type is a `ConfigResource.Type`. Returns the error code.
pub(super) fn set_config(
    client: &mut RawClient,
    (kind, name): (i8, &str),
    key: &str,
    value: &str,
) -> Tested<i16> {
    let config = AlterableConfig::default().with_name(text(key)).with_value(Some(text(value)));
    let resource = AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configs(vec![config]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    Ok(client.call(1, &request)?.responses[0].error_code)
}

/// A connection of a user.
fn connect_as(broker: &Broker, user: &str) -> Tested<RawClient> {
    let mut client = RawClient::connect(broker.listener("SASL_PLAINTEXT")?)?;
    client.log_in(user, PASSWORD)?;
    Ok(client)
}
