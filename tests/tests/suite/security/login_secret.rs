//! The secret that signs the console's tokens is in no backup, and is replaced after release 1.1.

use std::collections::BTreeSet;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use ring::hmac;
use serde_json::{Value, json};
use vltava_metadata::security::AUTHORIZER;
use vltava_tests::harness::http::Stream;
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{Broker, BrokerOptions, Release, Tested, now_ms};

use super::permissions::{ALL, Rules, TOPIC};
use super::{PASSWORD, new_user};
use crate::suite::BINARY;
use crate::suite::backup::{Cli, directory, objects, with_store};

const JAAS: &str = "listener.name.a.plain.sasl.jaas.config=hunter2";

pub(super) fn backup_gives_no_token_for_its_cluster_or_a_restored_one() -> Tested {
    let (store, url) = directory()?;
    let options = with_store(without_users(), &url);
    let mut broker = Broker::start(Release::Second.options(options))?;
    Release::Current.restart(&mut broker)?;
    let cli = Cli { bootstrap: broker.bootstrap().to_owned(), url: url.clone() };
    let user = new_user(&broker)?;
    cli.run(&format!("config alter cluster --set {JAAS}"))?;
    cli.back_up()?;
    let saved = saved_metadata(store.path())?;
    let forged = forge(&saved, &user)?;
    assert!(!accepts(&broker, &forged)?, "the backup gives a login");
    assert!(accepts(&broker, &log_in(&broker, &user)?)?);
    assert!(!json!(saved).to_string().contains("hunter2"));
    assert_eq!(secrets_in(&saved).len(), 1, "release 1.1 needs one for a restore");

    // It has no user, and so no secret of its own.
    let options = without_users().set("store.restore.urls", &url);
    let restored = Broker::start(options)?;
    Cli { bootstrap: restored.bootstrap().to_owned(), url }.run("restore start --from URL")?;
    assert!(!accepts(&restored, &forged)? && accepts(&restored, &log_in(&restored, &user)?)?);

    cli.run("cluster finalize")?;
    cli.back_up()?;
    let finalized = saved_metadata(store.path())?;
    assert!(secrets_in(&finalized).is_subset(&secrets_in(&saved)), "version 7 saves a secret");
    Ok(())
}

pub(super) fn secret_is_replaced_by_each_upgrade_and_by_finalizing() -> Tested {
    let options = BrokerOptions::new(BINARY).secured().argument("--http").argument("127.0.0.1:0");
    let mut broker = Broker::start(Release::Second.options(options))?;
    let user = new_user(&broker)?;
    for (step, release, keeps_tokens) in [
        ("upgrade", Release::Current, false),
        ("restart", Release::Current, true),
        ("rollback", Release::Second, true),
        ("second upgrade", Release::Current, false),
    ] {
        let token = log_in(&broker, &user)?;
        release.restart(&mut broker)?;
        assert_eq!(accepts(&broker, &token)?, keeps_tokens, "{step}");
    }

    let cli = Cli { bootstrap: broker.bootstrap().to_owned(), url: String::new() };
    cli.run("topic create t")?;
    Rules::of(&broker, &user)?.allow(TOPIC, ALL)?;
    let token = log_in(&broker, &user)?;
    let mut stream = produce_stream(&broker, &token)?;
    cli.run("cluster finalize")?;
    assert!(!accepts(&broker, &token)? && accepts(&broker, &log_in(&broker, &user)?)?);
    let response = stream.send("{}").and_then(|()| stream.piece());
    assert!(response.is_err(), "the stream continues: {response:?}");
    Ok(())
}

/// A broker that checks logins, but has no first user.
fn without_users() -> BrokerOptions {
    let options = BrokerOptions::new(BINARY).set("authorizer.class.name", AUTHORIZER);
    options.set("super.users", "User:ANONYMOUS")
}

fn log_in(broker: &Broker, user: &str) -> Tested<String> {
    let body = json!({ "user": user, "password": PASSWORD }).to_string();
    let response = Sql::at(broker.admin()).request("POST /console/api/login", &body)?.json()?;
    Ok(response["token"].as_str().ok_or_else(|| format!("no token in {response}"))?.to_owned())
}

fn accepts(broker: &Broker, token: &str) -> Tested<bool> {
    Ok(Sql::at(broker.admin()).with_token(token).request("GET /pipelines", "")?.status != 401)
}

/// An open request that has written one record to the topic `t`.
fn produce_stream(broker: &Broker, token: &str) -> Tested<Stream> {
    let clusters = Sql::at(broker.http()?).request("GET /v3/clusters", "")?.json()?;
    let cluster = clusters["data"][0]["cluster_id"].as_str().ok_or("no cluster id")?;
    let credentials = format!("Bearer {token}");
    let headers = [
        ("authorization", credentials.as_str()),
        ("content-type", "application/json"),
        ("transfer-encoding", "chunked"),
    ];
    let line = format!("POST /v3/clusters/{cluster}/topics/t/records");
    let mut stream = Stream::open(broker.http()?, &line, &headers)?;
    assert_eq!(stream.head()?.0, 200);
    stream.send("{}")?;
    assert!(stream.piece()?.contains(r#""error_code":200"#));
    Ok(stream)
}

/// The metadata records in all manifests of a store, as an outsider would decode them.
fn saved_metadata(store: &Path) -> Tested<Vec<Value>> {
    let mut records = Vec::new();
    for manifest in objects(store, "points")?.into_values() {
        let mut rest = &manifest[..];
        let mut section = &manifest[..0];
        for _ in 0..4 {
            let length = u32::from_be_bytes(*rest.first_chunk().ok_or("a section is missing")?);
            (section, rest) = rest[8..].split_at(length as usize);
        }
        let json: Option<Vec<Value>> = serde_json::from_slice(&zstd::decode_all(&section[2..])?)?;
        records.extend(json.into_iter().flatten());
    }
    Ok(records)
}

/// The different login secrets, in base64.
fn secrets_in(records: &[Value]) -> BTreeSet<&str> {
    records.iter().filter_map(|record| record["LoginSecret"].as_str()).collect()
}

/// A token for the next hour, made from a backup alone.
fn forge(records: &[Value], user: &str) -> Tested<String> {
    let secret = STANDARD.decode(secrets_in(records).first().copied().unwrap_or_default())?;
    let saved = records.iter().find(|record| record["User"]["name"] == user).ok_or("no user")?;
    let mut keys = Vec::new();
    for credential in saved["User"]["credentials"].as_object().ok_or("no credentials")?.values() {
        keys.extend(STANDARD.decode(credential["stored_key"].as_str().ok_or("no key")?)?);
    }
    let payload = format!("{} {user}", now_ms() + 3_600_000);
    let key = hmac::Key::new(hmac::HMAC_SHA256, &secret);
    let signature = hmac::sign(&key, &[b"token", payload.as_bytes(), &keys].join(&0));
    Ok([payload.as_bytes(), signature.as_ref()].map(|it| URL_SAFE_NO_PAD.encode(it)).join("."))
}
