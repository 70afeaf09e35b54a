//! psql logs in with each method, and gets the permissions of its user.

use std::time::Duration;

use serde_json::json;
use vltava_security::setup::write_file;
use vltava_tests::harness::authority::{Authority, Profile};
use vltava_tests::harness::issuer::Issuer;
use vltava_tests::harness::{Broker, BrokerOptions, Suite, Tested};

use super::{Login, PSQL};
use crate::suite::BINARY;
use crate::suite::security::permissions::{ALL, Rules, TOPIC};
use crate::suite::security::{PASSWORD, new_user};

pub(super) fn add(suite: &mut Suite) {
    suite.add(scram_needs_tls_and_the_password).needs(&[PSQL]);
    suite.add(clear_password_can_be_a_token).needs(&[PSQL]);
    suite.add(certificate_must_name_the_user).needs(&[PSQL]);
}

const WRONG_PASSWORD: &str = "authentication failed";

fn secured() -> BrokerOptions {
    let options = BrokerOptions::new(BINARY).secured().postgres();
    options.set("connection.failed.authentication.window.ms", "0")
}

fn assert_rejected(login: &Login, statement: &str, expected: &str) {
    let failed = login.execute(statement).expect_err(expected);
    assert!(failed.message().is_some_and(|message| message.contains(expected)), "{failed:?}");
}

fn assert_acts_as(broker: &Broker, login: &Login, user: &str) -> Tested {
    let create = format!("CREATE TABLE \"{user}\" (id integer PRIMARY KEY)");
    assert_rejected(login, &create, "create --topic");
    Rules::of(broker, user)?.allow_on(TOPIC, user, ALL)?;
    login.execute(&create)
}

fn scram_needs_tls_and_the_password() -> Tested {
    let broker = Broker::start(secured())?;
    let user = new_user(&broker)?;
    let login = Login::at(&broker, &user, PASSWORD)?;
    assert_acts_as(&broker, &login, &user)?;
    assert_rejected(&login.with("PGSSLMODE", "disable"), "", "TLS");
    assert_rejected(&Login::at(&broker, &user, "wrong")?, "", WRONG_PASSWORD);
    assert_rejected(&Login::at(&broker, "unknown", PASSWORD)?, "", WRONG_PASSWORD);
    Ok(())
}

fn clear_password_can_be_a_token() -> Tested {
    let issuer = Issuer::start(Duration::from_hours(1))?;
    let options = secured().set("postgres.authentication", "password");
    let broker = Broker::start(issuer.trusted_by(options))?;
    let user = new_user(&broker)?;
    let token = issuer.token("alice");
    let login = Login::at(&broker, &user, PASSWORD)?;
    assert_acts_as(&broker, &login, &user)?;
    assert_acts_as(&broker, &Login::at(&broker, "alice", &token)?, "alice")?;
    assert_rejected(&login.with("PGSSLMODE", "disable"), "", "TLS");
    let expired = issuer.token_with(&user, &json!({ "exp": 1 }));
    for password in ["wrong", token.as_str(), expired.as_str()] {
        assert_rejected(&Login::at(&broker, &user, password)?, "", WRONG_PASSWORD);
    }
    Ok(())
}

fn certificate_must_name_the_user() -> Tested {
    let (trusted, foreign) = (Authority::new("Acme")?, Authority::new("Other")?);
    let options = secured()
        .set("postgres.authentication", "cert")
        .set("ssl.truststore.location", &trusted.truststore().display().to_string())
        .set("ssl.principal.mapping.rules", "RULE:^CN=([^,]*),O=Acme$/$1/L");
    let broker = Broker::start(options)?;
    let login = |authority: &Authority, user: &str| -> Tested<Login> {
        let issued = authority.issue(&Profile::client("CN=Alice,O=Acme")?)?;
        // libpq rejects a key that others can read.
        let key = issued.keystore.with_extension("key");
        write_file(&key, 0o600, issued.key.as_bytes())?;
        Ok(Login::at(&broker, user, "")?
            .with("PGSSLCERT", &issued.keystore.display().to_string())
            .with("PGSSLKEY", &key.display().to_string()))
    };
    assert_acts_as(&broker, &login(&trusted, "alice")?, "alice")?;
    assert_rejected(&login(&trusted, "admin")?, "", "certificate");
    assert_rejected(&login(&foreign, "alice")?, "", "connection to server");
    assert_rejected(&Login::at(&broker, "alice", "")?, "", "connection to server");
    Ok(())
}
