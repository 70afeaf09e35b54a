//! Who gets in, and who may do what: logins, rights, users and rules, over every door of one broker.

mod certificates;
mod commands;
mod login;
mod pages;
mod programs;
mod rights;
mod strangers;
mod tools;

use std::process::ExitCode;

use kafka_protocol::messages::AlterUserScramCredentialsRequest;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::protocol::StrBytes;
use libtest_mimic::Completion;
use vltava_protocol::scram::ScramMechanism;
use vltava_tests::harness::{Broker, BrokerOptions, RawClient, Rows, Tested, requests};

/// The binary under test.
const BINARY: &str = env!("CARGO_BIN_EXE_vltava-under-test");
const THREADS: usize = 4;
const PASSWORD: &str = "pencil";

type Row = (&'static str, fn(&Broker) -> Tested);

fn main() -> ExitCode {
    let own: [Row; 9] = [
        ("every_api_needs_its_rights", rights::every_api),
        ("what_is_forbidden_looks_like_what_is_missing", rights::existence),
        ("a_login_comes_first_in_every_order_of_requests", login::all_orders),
        ("a_user_who_is_deleted_loses_the_connection", login::deleted_user),
        ("every_page_needs_its_rights", pages::every_page),
        ("a_button_needs_its_right", pages::action),
        ("a_token_is_as_good_as_the_password", pages::token),
        ("users_and_rules_have_commands", commands::users_and_rules),
        ("secrets_are_shown_to_nobody", commands::secrets),
    ];
    let mut rows = Rows::default();
    for (name, row) in own {
        rows.add(name, move |broker| row(broker).map(|()| Completion::Completed));
    }
    rows.add("a_browser_logs_in", pages::browser);
    rows.add("kafkas_tools_manage_users_and_rules", tools::users_and_rules);
    rows.add("kafka_streams_needs_its_rights", programs::streams);
    rows.add("kafka_connect_needs_its_rights", programs::connect);
    rows.add("an_old_java_client_logs_in", programs::old_client);
    // They have brokers of their own.
    for (name, test) in [
        ("strangers_in_thousands_keep_nobody_out", strangers::in_thousands as fn() -> Tested),
        ("certificates_change_under_load", certificates::under_load),
    ] {
        rows.add(name, move |_| test().map(|()| Completion::Completed));
    }
    let options = BrokerOptions::new(BINARY).secured().argument("--http").argument("127.0.0.1:0");
    rows.run(options, THREADS)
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

/// A connection of a user.
fn connect_as(broker: &Broker, user: &str) -> Tested<RawClient> {
    let mut client = RawClient::connect(broker.listener("SASL_PLAINTEXT")?)?;
    client.log_in(user, PASSWORD)?;
    Ok(client)
}
