//! The pages and the changes of the schema registry.

use serde_json::{Value, json};
use vltava_client::http::percent_encoded;
use vltava_tests::harness::{Shared, Suite, Tested, requests};

use super::{Console, Visitor, run_command};

pub(super) fn add(suite: &mut Suite, console: &Shared<Console>) {
    suite.add_with(console, schema_changes_equal_their_commands);
    suite.add_with(console, any_two_versions_are_compared);
}

/// An Avro record with these fields, each an `int` without a default.
fn registration(subject: &str, fields: &[&str]) -> Value {
    let fields: Vec<_> = fields.iter().map(|name| json!({ "name": name, "type": "int" })).collect();
    let schema =
        json!({ "type": "record", "name": "Order", "doc": "it's $(false)", "fields": fields });
    json!({ "subject": subject, "format": "AVRO", "schema": format!("{schema:#}") })
}

fn page(visitor: &Visitor, subject: &str, more: &str) -> Tested<Value> {
    visitor.get(&format!("schema?subject={}&{more}", percent_encoded(subject)))
}

fn schema_changes_equal_their_commands(console: &Console) -> Tested {
    let [own, twin] = ["own", "twin"].map(|name| requests::unique(&format!("-<{name}>/'")));
    let admin = console.admin()?;
    let guest = console.guest(&["read --subject '*'"])?;
    let state = |subject: &str| {
        let page = page(&guest, subject, "")?;
        let versions = page["versions"].as_array().into_iter().flatten();
        let versions: Vec<_> = versions.map(|it| json!([it["id"], it["is_deleted"]])).collect();
        Tested::Ok(json!([
            page["compatibility"],
            page["is_inherited"],
            page["shown"]["version"],
            versions
        ]))
    };
    for (kind, action, mut change, level, latest) in [
        ("register-schema", "schema.register", registration("", &["a"]), "BACKWARD", 1),
        ("set-compatibility", "schema.configure", json!({ "level": "NONE" }), "NONE", 1),
        ("register-schema", "schema.register", registration("", &["b"]), "NONE", 2),
        ("set-compatibility", "schema.reset-config", json!({}), "BACKWARD", 2),
        ("delete-schema", "schema.delete", json!({ "version": 2 }), "BACKWARD", 1),
        ("delete-schema", "schema.delete", json!({}), "BACKWARD", 2),
    ] {
        change["subject"] = json!(twin);
        run_command(&admin.preview(kind, &change)?)?;
        change["subject"] = json!(own);
        assert_eq!(guest.rejection(kind, &change)?.0, 403, "{change}");
        let preview = admin.apply(kind, &change)?;
        assert_eq!(preview["confirm_name"].as_str(), (kind == "delete-schema").then_some(&*own));
        let found = state(&own)?;
        assert_eq!((&found[0], &found[2]), (&json!(level), &json!(latest)), "{change}");
        assert_eq!(found, state(&twin)?, "{change}");
        console.event(&admin, action, &format!("subject:{own}"))?;
    }
    assert_eq!(guest.get(&format!("schemas?q={}", percent_encoded(&own)))?["total"], 0);
    Ok(())
}

fn any_two_versions_are_compared(console: &Console) -> Tested {
    let admin = console.admin()?;
    let subject = requests::unique("orders") + "-value";
    for fields in [&["a", "b", "c"][..], &["a", "b"], &["a"]] {
        admin.apply("register-schema", &registration(&subject, fields))?;
    }
    let mut broken = registration(&subject, &[]);
    broken["schema"] = "{".into();
    for change in [registration(&subject, &["a"]), registration(&subject, &["z"]), broken] {
        assert_eq!(
            admin.rejection("register-schema", &change)?,
            (400, "schema".to_owned()),
            "{change}"
        );
    }
    let compared = page(&admin, &subject, "version=1&against=3")?;
    let comparison = &compared["comparison"];
    assert_eq!(
        (&compared["shown"]["version"], &comparison["against"]["version"]),
        (&json!(1), &json!(3))
    );
    let problems = |way: &str| comparison[way]["problems"].as_array().map(Vec::len);
    assert_eq!((problems("reads"), problems("is_read")), (Some(2), Some(0)), "{comparison}");
    assert_eq!(admin.request(&format!("schema?subject={subject}&against=4"))?.status, 404);

    let outsider = console.guest(&[])?;
    let list = format!("schemas?q={subject}");
    assert_eq!(admin.get(&list)?["rows"][0]["version"], 3);
    assert_eq!(outsider.get(&list)?["total"], 0);
    assert_eq!(outsider.request(&format!("schema?subject={subject}"))?.status, 403);
    Ok(())
}
