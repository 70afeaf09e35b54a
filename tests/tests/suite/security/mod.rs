//! Authentication and authorization on every listener of a broker: logins, users and ACLs.

mod address_ranges;
pub(super) mod audit;
mod backups;
mod certificate_formats;
mod certificate_names;
mod certificates;
mod client_certificates;
mod commands;
mod floods;
mod hostile_http;
mod indirect;
mod login;
mod login_secret;
mod own_client;
mod pages;
pub(super) mod permissions;
mod pipelines;
mod programs;
mod revoked;
mod rotation;
mod sql;
mod start;
mod statements;
mod streams_groups;
mod teams;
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

use crate::suite::BINARY;
use crate::suite::clients::library::Library;

pub(super) const PASSWORD: &str = "pencil";

fn add_access_control(suite: &mut Suite, broker: &Shared<Broker>) {
    suite.add_with(broker, permissions::every_api_needs_its_permissions).takes(2, 50);
    suite.add_with(broker, permissions::forbidden_resource_looks_like_a_missing_one).takes(2, 50);
    suite.add_with(broker, permissions::delegation_tokens_are_disabled);
    suite.add_with(broker, login::login_must_come_first_in_every_order_of_requests).takes(2, 50);
    suite.add_with(broker, login::change_of_own_password_gets_a_response).takes(2, 50);
    suite.add_with(broker, login::deleted_user_is_disconnected).takes(2, 50);
    suite.add_with(broker, login::librdkafka_writes_only_after_login_and_grant).takes(2, 50);
    suite.add_with(broker, pages::every_page_needs_its_permissions).takes(2, 50);
    suite.add_with(broker, pages::console_action_needs_its_permission).takes(2, 50);
    suite.add_with(broker, pages::token_replaces_the_password).takes(2, 50);
    suite.add_with(broker, commands::commands_manage_users_and_acls).takes(2, 50);
    suite.add_with(broker, commands::schema_commands_need_permissions_on_subjects).takes(2, 50);
    suite.add_with(broker, commands::secrets_are_in_no_output).takes(2, 50);
}

pub(super) fn add(suite: &mut Suite) {
    add_access_control(suite, &Shared::new(4, secured_broker));
    // Another broker, because tests on both search the end of the log.
    let other = Shared::new(4, secured_broker);
    indirect::add(suite, &other);
    revoked::add(suite, &other);
    sql::add(suite, &other);
    suite.add(pipelines::user_sees_and_queries_only_own_pipelines).takes(1, 30);
    suite.add(statements::statement_runs_only_while_its_owner_has_the_permissions).takes(2, 40);
    suite.add(statements::internal_topics_of_a_statement_count_for_its_owner).takes(2, 40);
    suite.add(statements::statement_needs_permissions_on_its_routes_and_secrets).takes(1, 40);
    suite.add(backups::backup_needs_alter_and_restore_needs_a_super_user).takes(2, 40);
    suite.add(login_secret::backup_gives_no_token_for_its_cluster_or_a_restored_one).takes(4, 40);
    suite.add(login_secret::secret_is_replaced_by_each_upgrade_and_by_finalizing).takes(4, 40);
    suite.add(backups::early_expiry_is_denied_to_a_super_user_on_another_machine).takes(2, 40);
    suite.add(workers::worker_needs_an_allowed_url_and_is_called_only_for_its_users).takes(2, 40);
    suite.add(address_ranges::ranges_apply_after_finalizing).takes(3, 40);
    streams_groups::add(suite);
    teams::add(suite);
    tokens::add(suite);
    own_client::add(suite);
    audit::add(suite);
    hostile_http::add(suite);
    start::add(suite);
    add_programs(suite, &Shared::new(4, secured_broker));
    rotation::add(suite);
    suite.add(tenant::hostile_tenant_is_limited_while_another_is_served).takes(2, 100);
    suite.add(tenant::pipelines::pipeline_advances_beside_those_of_another_tenant).takes(10, 100);
    suite.add(tenant::shortage::tenants_together_stay_within_the_memory).takes(10, 100);
    suite.add(pages::browser_logs_in).needs(&[Need::Browser]).takes(5, 100);
    suite
        .add(unauthenticated::unauthenticated_flood_blocks_no_client)
        .needs(&[Need::OpenFiles(8_192)])
        .takes(15, 150);
    add_certificates(suite);
}

/// Tests that run other programs for many seconds.
fn add_programs(suite: &mut Suite, broker: &Shared<Broker>) {
    suite
        .add_with(broker, tools::kafka_tools_manage_users_and_acls)
        .needs(&[Need::Maven("java")])
        .extended()
        .takes(25, 90);
    for protocol in ["classic", "streams"] {
        let test = programs::kafka_streams_needs_its_permissions;
        suite
            .add_case_with(broker, test, protocol, move |test, broker| test(broker, protocol))
            .needs(&[Need::Maven("java")])
            .extended()
            .takes(25, 90);
    }
    suite
        .add_with(broker, programs::kafka_connect_needs_its_permissions)
        .needs(&[Need::Maven("connect")])
        .extended()
        .takes(25, 90);
    suite
        .add_with(broker, programs::old_java_client_logs_in)
        .needs(&[Need::Maven("java-2")])
        .extended()
        .takes(25, 90);
    suite.add_with(broker, commands::mirror_reports_groups_that_it_may_not_list).takes(6, 40);
}

fn add_certificates(suite: &mut Suite) {
    client_certificates::add(suite);
    suite
        .add(client_certificates::java_librdkafka_and_franz_go_log_in_with_certificates)
        .needs(&Library::needs_of(&client_certificates::LIBRARIES))
        .takes(5, 80);
    suite
        .add(certificate_names::names_from_certificates_equal_kafkas)
        .needs(&[Need::JAVA])
        .extended()
        .takes(4, 100);
    suite
        .add(certificate_formats::suggested_commands_convert_certificate_files)
        .needs(&[Need::JAVA, Need::Program("openssl", "openssl")])
        .extended()
        .takes(4, 100);
    suite.add(certificates::certificates_change_under_load).extended().takes(10, 70);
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
pub(super) fn new_user(broker: &Broker) -> Tested<String> {
    let name = requests::unique("user");
    set_password(&mut RawClient::connect(broker.bootstrap())?, &name, PASSWORD)?;
    Ok(name)
}

fn set_password(client: &mut RawClient, user: &str, password: &str) -> Tested {
    let mechanism = ScramMechanism::Sha256;
    let salt = b"salt";
    let iterations = 4096;
    let salted = mechanism.salted_password(password, salt, iterations);
    let upsertion = ScramCredentialUpsertion::default()
        .with_name(text(user))
        .with_mechanism(mechanism as i8)
        .with_iterations(iterations as i32)
        .with_salt(salt.to_vec().into())
        .with_salted_password(salted.into());
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(vec![upsertion]);
    let response = client.call(0, &request)?;
    assert_eq!(response.results[0].error_code, 0, "{response:?}");
    Ok(())
}

/// Deletes a [new user](new_user). Its ACLs stay.
pub(super) fn delete_user(broker: &Broker, user: &str) -> Tested {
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
