//! Users, ACLs and quotas: their lists, their changes, and whether the warnings come true.

use serde_json::{Value, json};
use vltava_metadata::audit::Outcome;
use vltava_tests::harness::{
    RawBatch, RawClient, Shared, Suite, Tested, eventually, now_ms, requests, until,
};

use super::{Console, PASSWORD, Visitor, run_command};
use crate::suite::security::permissions::{READ, Rules, TOPIC};
use crate::suite::security::set_config;

/// Needs quotes in a shell, and looks like an option.
const HOSTILE: &str = "-<b>'$(x) `y`";
/// The `ConfigResource.Type` of a group.
const GROUP_CONFIG: i8 = 32;

pub(super) fn add(suite: &mut Suite, console: &Shared<Console>) {
    suite.add_with(console, user_changes_equal_their_commands).takes(1, 40);
    suite.add_with(console, user_created_twice_at_once_keeps_the_first_password).takes(1, 40);
    suite.add_with(console, acl_changes_equal_their_commands).takes(1, 40);
    suite.add_with(console, command_removes_only_the_shown_acl).takes(1, 40);
    suite.add_with(console, quota_changes_equal_their_commands).takes(1, 40);
    suite.add_with(console, security_pages_and_changes_need_their_permissions).takes(1, 40);
    suite.add_with(console, invalid_security_change_names_its_field).takes(1, 40);
    suite.add_with(console, user_is_warned_before_a_lockout).takes(1, 40);
    suite.add_with(console, warning_names_the_pipelines_and_dead_letters_that_stop).takes(1, 40);
    suite.add(warning_names_the_topics_that_an_acl_closes_or_opens).takes(1, 40);
    suite.add(dry_run_allows_no_change_of_users_or_acls).takes(1, 40);
    suite.add(warning_names_whom_a_default_quota_limits).takes(1, 40);
}

fn allow(user: &str, operations: &[&str], resource: &str, name: &str) -> Value {
    json!({
        "principal": user, "permission": "allow", "operations": operations,
        "resource": resource, "pattern": "literal", "name": name, "host": "*",
    })
}

fn with(change: &Value, field: &str, value: impl Into<Value>) -> Value {
    let mut change = change.clone();
    change[field] = value.into();
    change
}

/// The rows of a list that mention `text`.
fn rows(visitor: &Visitor, list: &str, text: &str) -> Tested<Vec<Value>> {
    let page = visitor.get(&format!("{list}?q={text}"))?;
    Ok(page["rows"].as_array().ok_or("a list has rows")?.clone())
}

fn assert_warns(preview: &Value, expected: &[&str]) {
    let warnings = preview["warnings"].as_array().map_or(&[][..], Vec::as_slice);
    let matches = warnings.iter().zip(expected).all(|(it, part)| it.to_string().contains(part));
    assert!(matches && warnings.len() == expected.len(), "{expected:?} in {warnings:#?}");
}

fn can_log_in(console: &Console, user: &str, password: &str) -> Tested<bool> {
    let mut client = RawClient::connect(console.broker.listener("SASL_PLAINTEXT")?)?;
    Ok(client.log_in(user, password).is_ok())
}

fn user_changes_equal_their_commands(console: &Console) -> Tested {
    const SECRET: &str = "hunter2";
    let admin = console.admin()?;
    let id = requests::unique("ada");
    let name = format!("{HOSTILE}{id}");
    let secret = json!({ "name": name, "password": SECRET });
    let delete = json!({ "name": name });
    let created = admin.apply("create-user", &secret)?;
    assert!(can_log_in(console, &name, SECRET)?);
    let listed = rows(&admin, "users", &id)?;
    assert_eq!(listed[0]["mechanisms"], json!(["SCRAM-SHA-256", "SCRAM-SHA-512"]));
    let event = console.event(&admin, "user.set-password", &format!("user:{name}"))?;
    assert_eq!(event.result, Outcome::Ok);

    let changed = admin.apply("set-password", &with(&secret, "password", "eraser"))?;
    assert!(can_log_in(console, &name, "eraser")? && !can_log_in(console, &name, SECRET)?);
    run_command(&changed)?;
    assert!(can_log_in(console, &name, PASSWORD)?);

    let deleted = admin.apply("delete-user", &delete)?;
    assert_eq!((&deleted["confirm_name"], rows(&admin, "users", &id)?.len()), (&json!(name), 0));
    console.event(&admin, "user.delete-password", &format!("user:{name}"))?;
    run_command(&created)?;
    assert_eq!(rows(&admin, "users", &id)?, listed);
    run_command(&deleted)?;
    assert!(rows(&admin, "users", &id)?.is_empty());

    for text in [created.to_string(), console.broker.stderr()?, console.vltava("audit")?] {
        assert!(!text.contains(SECRET), "{text}");
    }
    assert_eq!(admin.rejection("delete-user", &json!({ "name": "admin" }))?.0, 409, "the last");
    Ok(())
}

fn user_created_twice_at_once_keeps_the_first_password(console: &Console) -> Tested {
    const PASSWORDS: [&str; 2] = ["first", "second"];
    let admin = console.admin()?;
    let name = requests::unique("ada");
    let change = |password: &str| json!({ "name": name, "password": password });
    let preview = admin.preview("create-user", &change("any"))?;
    let create = |password: &str| {
        let body = json!({ "change": change(password), "token": preview["token"] });
        admin.post("create-user", &body).is_ok_and(|response| response.status == 200)
    };
    let created = std::thread::scope(|scope| {
        let other = scope.spawn(|| create(PASSWORDS[1]));
        [create(PASSWORDS[0]), other.join().is_ok_and(|is_created| is_created)]
    });
    assert_ne!(created[0], created[1]);
    for (password, is_created) in PASSWORDS.into_iter().zip(created) {
        assert_eq!(can_log_in(console, &name, password)?, is_created);
    }
    Ok(())
}

fn acl_changes_equal_their_commands(console: &Console) -> Tested {
    let admin = console.admin()?;
    let guest = console.guest(&[])?;
    let topic = allow(&guest.name, &["read"], "topic", HOSTILE);
    let prefixed = with(&topic, "pattern", "prefixed");
    for change in [
        with(&with(&topic, "permission", "deny"), "host", "::ffff:10.0.0.7"),
        with(&prefixed, "resource", "group"),
        with(&prefixed, "name", "subject:"),
        allow(&guest.name, &["write", "describe"], "transactional-id", "*"),
        allow(&format!("User:{}", guest.name), &["describe"], "cluster", ""),
        allow(&guest.name, &["create-tokens"], "user", "ada"),
    ] {
        let created = admin.apply("create-acls", &change)?;
        let listed = rows(&admin, "acls", &guest.name)?;
        assert_eq!(listed.len(), change["operations"].as_array().map_or(0, Vec::len));
        let delete = |rule| admin.apply("delete-acl", &json!({ "rule": rule }));
        let deleted = listed.iter().map(delete).collect::<Tested<Vec<_>>>()?;
        assert!(rows(&admin, "acls", &guest.name)?.is_empty());
        run_command(&created)?;
        assert_eq!(rows(&admin, "acls", &guest.name)?, listed);
        deleted.iter().try_for_each(|preview| run_command(preview).map(drop))?;
        assert!(rows(&admin, "acls", &guest.name)?.is_empty());
    }
    for action in ["acl.create", "acl.delete"] {
        assert_eq!(console.event(&admin, action, "cluster")?.result, Outcome::Ok);
    }
    Ok(())
}

fn command_removes_only_the_shown_acl(console: &Console) -> Tested {
    let admin = console.admin()?;
    let guest = console.guest(&["read --topic 'a*'"])?;
    let user = &guest.name;
    Rules::of(&console.broker, user)?.allow_on(TOPIC, "a*", READ)?;
    console.vltava(&format!("acl deny User:{user} read --topic 'a*'"))?;
    for (filter, total) in [
        ("resource=topic&name=abc", 2),
        ("name=a*", 3),
        ("name=b", 0),
        ("resource=group", 0),
        ("resource=subject", 0),
    ] {
        let page = admin.get(&format!("acls?q={user}&user={user}&{filter}"))?;
        assert_eq!(page["total"], total, "{filter}");
    }
    let denied = admin.preview("create-acls", &allow(user, &["read"], "topic", "abc"))?;
    assert_warns(&denied, &["Allowing read has no effect while `Deny"]);

    let mut left = rows(&admin, "acls", user)?;
    for expected in [&["gets this permission, through `Allow"][..], &[], &[]] {
        let preview = admin.preview("delete-acl", &json!({ "rule": left.remove(0) }))?;
        assert_warns(&preview, expected);
        run_command(&preview)?;
        assert_eq!(rows(&admin, "acls", user)?, left);
    }
    Ok(())
}

fn quota_changes_equal_their_commands(console: &Console) -> Tested {
    let admin = console.admin()?;
    let guest = console.guest(&[])?;
    let key = "producer_byte_rate";
    let user = json!({ "exact": guest.name });
    for entity in [
        json!({ "user": user, "client_id": { "exact": HOSTILE } }),
        json!({ "user": user, "client_id": "default" }),
        json!({ "user": { "exact": format!("User:{}", guest.name) } }),
    ] {
        let change = json!({ "entity": entity, "key": key, "value": "1.5MiB" });
        let set = admin.apply("set-quota", &change)?;
        assert_eq!(set["effects"][0]["after"], "1.6 MB/s (1,572,864 bytes) on each node");
        let listed = rows(&admin, "quotas", &guest.name)?;
        assert_eq!((&listed[0]["entity"], &listed[0]["waiting"]), (&entity, &json!(0.0)));
        let deleted = admin.apply("delete-quota", &change)?;
        assert!(rows(&admin, "quotas", &guest.name)?.is_empty());
        run_command(&set)?;
        assert_eq!(rows(&admin, "quotas", &guest.name)?, listed);
        run_command(&deleted)?;
        assert!(rows(&admin, "quotas", &guest.name)?.is_empty());
    }

    let low = json!({ "entity": { "user": user }, "key": key, "value": "10" });
    let high = json!({ "entity": { "user": user, "client_id": { "exact": "a" } }, "key": key });
    admin.apply("set-quota", &low)?;
    console.event(&admin, "quota.configure", &format!("quota:user={}", guest.name))?;
    admin.apply("set-quota", &with(&high, "value", "1GB"))?;
    assert_warns(&admin.apply("delete-quota", &high)?, &["will apply instead: 10 B/s"]);

    let mut client = RawClient::connect(console.broker.listener("SASL_PLAINTEXT")?)?;
    client.log_in(&guest.name, PASSWORD)?;
    // A rejected request counts, too.
    let records = RawBatch::of_value(&"x".repeat(3_000), now_ms()).encode();
    requests::produce(&mut client, "any", records)?;
    let page = until("the quota throttles the guest", || {
        let page = admin.get(&format!("quotas?q={}", guest.name))?;
        Ok(page["rows"][0]["waiting"].as_f64().is_some_and(|it| it > 0.0).then_some(page))
    })?;
    assert_eq!(page["throttled"][0]["user"], guest.name);
    let other = console.guest(&["describe-configs --cluster"])?;
    let hidden = other.get(&format!("quotas?q={}", guest.name))?;
    assert_eq!((&hidden["rows"][0]["waiting"], &hidden["throttled"]), (&Value::Null, &json!([])));
    Ok(())
}

fn security_pages_and_changes_need_their_permissions(console: &Console) -> Tested {
    let guest = console.guest(&[])?;
    let grant = |permission| {
        console.vltava(&format!("acl allow User:{} {permission} --cluster", guest.name))
    };
    let statuses = || {
        let pages = ["users", "acls", "quotas"].into_iter();
        pages.map(|page| Ok(guest.request(page)?.status)).collect::<Tested<Vec<_>>>()
    };
    assert_eq!(statuses()?, [403, 403, 403]);
    grant("describe")?;
    assert_eq!(statuses()?, [200, 200, 403]);
    assert_eq!(rows(&guest, "users", "admin")?[0]["is_super_user"], Value::Null);
    grant("describe-configs")?;
    assert_eq!(statuses()?, [200, 200, 200]);
    assert_eq!(rows(&guest, "users", "admin")?[0]["is_super_user"], true);

    let user = json!({ "name": guest.name, "password": "x" });
    let quota =
        json!({ "entity": { "user": "default" }, "key": "request_percentage", "value": "1" });
    let changes = [
        ("alter-configs", "quotas", "set-quota", quota.clone()),
        ("alter-configs", "quotas", "delete-quota", quota),
        ("alter", "users", "create-user", with(&user, "name", "new")),
        ("alter", "users", "set-password", user.clone()),
        ("alter", "users", "delete-user", user),
        ("alter", "acls", "create-acls", allow("ada", &["read"], "topic", "a")),
        ("alter", "acls", "delete-acl", json!({ "rule": rows(&guest, "acls", &guest.name)?[0] })),
    ];
    for changes in changes.chunk_by(|a, b| a.0 == b.0) {
        for has_permission in [false, true] {
            for (_, page, kind, change) in changes {
                let status = guest.post(kind, &json!({ "change": change }))?.status;
                assert_eq!(status != 403, has_permission, "{kind}: {status}");
                assert_eq!(guest.get(page)?["may_change"], has_permission, "{page}");
            }
            grant(changes[0].0)?;
        }
    }
    Ok(())
}

fn invalid_security_change_names_its_field(console: &Console) -> Tested {
    let admin = console.admin()?;
    let user = json!({ "name": "nobody", "password": "x" });
    let acl = allow("nobody", &["read"], "topic", "a");
    let quota =
        json!({ "entity": { "user": "default" }, "key": "producer_byte_rate", "value": "9" });
    let long = "x".repeat(50_000);
    for text in ["", "\u{1b}[2J\0", &long] {
        let named = |part: &str| with(&quota, "entity", json!({ part: { "exact": text } }));
        let fields = [
            ("create-user", &user, "name"),
            ("create-user", &user, "password"),
            ("create-acls", &acl, "principal"),
            ("create-acls", &acl, "name"),
            ("create-acls", &acl, "host"),
            ("set-quota", &quota, "value"),
        ];
        let fields = fields.map(|(kind, valid, field)| (kind, with(valid, field, text), field));
        let parts = ["user", "client_id", "ip"].map(|part| ("set-quota", named(part), part));
        for (kind, change, field) in fields.into_iter().chain(parts) {
            let response = admin.post(kind, &json!({ "change": change }))?;
            let body = response.json()?;
            assert_eq!((response.status, &body["field"]), (400, &json!(field)), "{kind} {text:.9}");
            let error = body["error"].as_str().ok_or("an error has a sentence")?;
            assert!(error.len() < 3_000 && !error.contains(char::is_control), "{error}");
        }
    }
    for (kind, change, field) in [
        ("create-user", with(&user, "name", "admin"), "name"),
        ("create-acls", with(&acl, "name", "a*"), "name"),
        ("create-acls", with(&acl, "operations", json!([])), "operations"),
        ("create-acls", with(&acl, "operations", json!(["cluster-action"])), "operations"),
        ("set-quota", with(&quota, "value", "1.5"), "value"),
        ("set-quota", with(&quota, "key", "connection_creation_rate"), "key"),
        ("set-quota", with(&quota, "entity", json!({})), "user"),
    ] {
        assert_eq!(admin.rejection(kind, &change)?, (400, field.to_owned()), "{change}");
    }
    assert_warns(&admin.preview("create-acls", &acl)?, &["There is no user `nobody`"]);
    Ok(())
}

fn user_is_warned_before_a_lockout(console: &Console) -> Tested {
    let guest = console.guest(&["alter,all --cluster"])?;
    let deny = with(&allow("*", &["alter"], "cluster", ""), "permission", "deny");
    assert_warns(&guest.preview("create-acls", &deny)?, &["lock yourself out"]);
    assert_warns(&guest.preview("create-acls", &with(&deny, "host", "10.0.0.7"))?, &[]);
    assert_warns(&console.admin()?.preview("create-acls", &deny)?, &[]);
    let own = rows(&guest, "acls", &guest.name)?;
    let delete = |at: usize| guest.apply("delete-acl", &json!({ "rule": own[at] }));
    assert_warns(&delete(1)?, &["keeps this permission"]);
    assert_warns(&delete(0)?, &["lock yourself out"]);
    assert_eq!(guest.request("acls")?.status, 403);

    // These end the login of their own request, and still get a response.
    let guest = console.guest(&["alter --cluster"])?;
    let own = json!({ "name": guest.name, "password": "eraser" });
    assert_warns(&guest.apply("set-password", &own)?, &["closed", "your own user"]);
    assert_eq!(guest.request("users")?.status, 401);
    let guest = console.visitor(&guest.name, "eraser");
    assert_warns(&guest.apply("delete-user", &own)?, &["lock yourself out", "closed", "1 ACL"]);
    assert_eq!(guest.request("users")?.status, 401);
    Ok(())
}

fn warning_names_the_pipelines_and_dead_letters_that_stop(console: &Console) -> Tested {
    let admin = console.admin()?;
    let name = requests::unique("copier").replace('-', "_");
    let owner =
        console.guest(&[&format!("all --topic '{name}*'"), &format!("all --group '{name}*'")])?;
    console.vltava(&format!("topic create {name}_in"))?;
    let select = format!("SELECT * FROM {name}_in");
    owner.sql.run(&format!("CREATE PIPELINE {name} AS INSERT INTO {name}_out {select}"))?;
    let mut client = RawClient::connect(console.broker.listener("SASL_PLAINTEXT")?)?;
    client.log_in(&owner.name, PASSWORD)?;
    let queue = format!("{name}_queue");
    let dead = format!("dlq.{name}");
    console.vltava(&format!("acl allow User:{} write --topic {dead}", owner.name))?;
    let key = "errors.deadletterqueue.topic.name";
    assert_eq!(set_config(&mut client, (GROUP_CONFIG, &queue), key, &dead)?, 0);
    assert_eq!(rows(&admin, "users", &owner.name)?[0]["pipelines"], 1);

    let stops = format!("Pipeline `{name}` will stop");
    let deleted = admin.preview("delete-user", &json!({ "name": owner.name }))?;
    assert_warns(&deleted, &["closed", &stops, &queue, "3 ACLs"]);
    let deny = |topic: &str| with(&allow("*", &["write"], "topic", topic), "permission", "deny");
    assert_warns(&admin.preview("create-acls", &deny(&format!("{name}_in")))?, &[]);
    assert_warns(&admin.preview("create-acls", &deny(&dead))?, &[&queue]);
    assert_warns(&admin.apply("create-acls", &deny(&format!("{name}_out")))?, &[&stops]);
    eventually("the pipeline has stopped", || {
        Ok(admin
            .sql
            .request(&format!("GET /pipelines/{name}"), "")?
            .body
            .contains("lacks the permission"))
    })
}

fn warning_names_the_topics_that_an_acl_closes_or_opens() -> Tested {
    let console = Console::start_with(|it| it.set("allow.everyone.if.no.acl.found", "true"))?;
    let admin = console.admin()?;
    let guest = console.guest(&["alter --cluster"])?;
    console.guest(&["read --topic orders-old"])?;
    for topic in ["orders-new", "orders-old", "other"] {
        console.vltava(&format!("topic create {topic}"))?;
    }
    let is_open = || Tested::Ok(guest.request("topics/orders-new")?.status == 200);
    let closed = allow(&guest.name, &["read"], "topic", "orders-old");
    assert_warns(&admin.preview("create-acls", &closed)?, &[]);
    let closing = with(&allow("admin", &["read"], "topic", "orders-"), "pattern", "prefixed");
    assert!(is_open()?);
    let preview = guest.apply("create-acls", &closing)?;
    let open = "Topic `orders-*` (`orders-new`) is open to everybody now";
    assert_warns(
        &preview,
        &["lose your own permissions on this resource: read, write", open, "super user"],
    );
    assert_eq!((&preview["confirm_name"], is_open()?), (&json!("User:admin"), false));
    let last = json!({ "rule": rows(&admin, "acls", "admin")?[0] });
    assert_warns(&admin.apply("delete-acl", &last)?, &["will be open to everybody", "super user"]);
    assert!(is_open()?);
    Ok(())
}

fn dry_run_allows_no_change_of_users_or_acls() -> Tested {
    let console = Console::start_with(|it| it.set("authorizer.dry.run", "true"))?;
    let guest = console.guest(&[])?;
    let change = allow(&guest.name, &["all"], "cluster", "");
    let page = guest.get("acls")?;
    assert_eq!((&page["enforcement"], &page["may_change"]), (&json!("dry-run"), &json!(false)));
    assert_eq!(guest.rejection("create-acls", &change)?.0, 403);
    let preview = console.admin()?.preview("create-acls", &change)?;
    assert_warns(&preview, &["obtain every permission", "authorizer.dry.run"]);
    Ok(())
}

fn warning_names_whom_a_default_quota_limits() -> Tested {
    let console = Console::start()?;
    let admin = console.admin()?;
    let change =
        json!({ "entity": { "user": "default" }, "key": "consumer_byte_rate", "value": "1MB" });
    assert_warns(&admin.apply("set-quota", &change)?, &["every client", "how fast you can read"]);
    let overridden = with(&change, "entity", json!({ "client_id": { "exact": "backfill" } }));
    assert_warns(&admin.apply("set-quota", &overridden)?, &["no effect while the quota of `user="]);
    assert_warns(&admin.apply("delete-quota", &overridden)?, &[]);
    Ok(())
}
