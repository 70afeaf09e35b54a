//! Topics and settings.

use serde_json::{Value, json};
use vltava_tests::harness::{RawBatch, RawClient, Shared, Suite, Tested, now_ms, requests, until};

use super::{Console, Visitor, run_command};
use crate::suite::admin::console::commit;

pub(super) fn add(suite: &mut Suite, console: &Shared<Console>) {
    suite.add_with(console, topic_changes_equal_their_commands).takes(3, 50);
    suite.add_with(console, topic_changes_name_the_wrong_field).takes(1, 50);
    suite.add_with(console, topic_is_deleted_only_as_it_was_confirmed).takes(1, 50);
    suite.add_with(console, topic_list_is_sorted_and_paged_by_the_server).takes(1, 50);
    suite.add_with(console, topic_with_many_groups_lists_the_late_ones).takes(3, 50);
}

/// The layout and the settings of a topic; null if it does not exist.
fn state(admin: &Visitor, topic: &str) -> Tested<Value> {
    if admin.request(&format!("topics/{topic}"))?.status == 404 {
        return Ok(Value::Null);
    }
    let row = admin.get(&format!("topics/{topic}"))?["row"].take();
    let settings = admin.get(&format!("settings/topic/{topic}"))?["settings"].take();
    Ok(json!([row["partitions"], row["replicas"], settings]))
}

fn topic_changes_equal_their_commands(console: &Console) -> Tested {
    let admin = console.admin()?;
    let guest = console.guest(&[])?;
    let (topic, twin) = (requests::unique("paged"), requests::unique("-typed"));
    let setting = |key: &str, value: Value| json!({ "kind": "topic", "name": "?", "key": key, "value": value });
    let settings = json!({ "retention.ms": "5000", "cleanup.policy": "compact, delete" });
    for (kind, action, change) in [
        ("create-topic", "topic.create", json!({ "name": "?", "settings": settings })),
        ("add-partitions", "topic.add-partitions", json!({ "topic": "?", "partitions": 3 })),
        ("change-setting", "topic.configure", setting("max.message.bytes", json!("2000"))),
        ("change-setting", "topic.configure", setting("retention.ms", Value::Null)),
        ("delete-topic", "topic.delete", json!({ "topic": "?" })),
    ] {
        let of = |name: &str| serde_json::from_str::<Value>(&change.to_string().replace('?', name));
        let before = state(&admin, &topic)?;
        assert_eq!(guest.rejection(kind, &of(&topic)?)?.0, 403, "{change}");
        admin.preview(kind, &of(&topic)?)?;
        assert_eq!(state(&admin, &topic)?, before, "a preview changes nothing: {change}");
        admin.apply(kind, &of(&topic)?)?;
        run_command(&admin.preview(kind, &of(&twin)?)?)?;
        let after = state(&admin, &topic)?;
        assert_ne!(after, before, "{change}");
        assert_eq!(after, state(&admin, &twin)?, "{change}");
        console.event(&admin, action, &format!("topic:{topic}"))?;
    }
    Ok(())
}

fn topic_changes_name_the_wrong_field(console: &Console) -> Tested {
    let admin = console.admin()?;
    let topic = requests::unique("fields");
    admin.apply("create-topic", &json!({ "name": topic, "partitions": 2 }))?;
    let setting = |kind, name: &str, key, value| json!({ "kind": kind, "name": name, "key": key, "value": value });
    for (kind, change, field) in [
        ("create-topic", json!({ "name": topic }), "name"),
        ("create-topic", json!({ "name": "a b" }), "name"),
        ("create-topic", json!({ "name": "a", "partitions": -1 }), "partitions"),
        ("create-topic", json!({ "name": "a", "partitions": i32::MAX }), "partitions"),
        ("create-topic", json!({ "name": "a", "replication_factor": 2 }), "replication_factor"),
        ("create-topic", json!({ "name": "a", "settings": { "no.such": "1" } }), "settings"),
        ("add-partitions", json!({ "topic": topic, "partitions": 1 }), "partitions"),
        ("change-setting", setting("topic", &topic, "retention.ms", "soon"), "value"),
        ("change-setting", setting("topic", &topic, "no.such", "1"), "key"),
        ("change-setting", setting("group", "g", "share.order", "random"), "value"),
        ("change-setting", setting("node", "1", "num.partitions", "2"), "value"),
        ("change-setting", setting("node", "1", "no.such", "2"), "key"),
    ] {
        assert_eq!(admin.rejection(kind, &change)?, (400, field.to_owned()), "{change}");
    }
    Ok(())
}

fn topic_is_deleted_only_as_it_was_confirmed(console: &Console) -> Tested {
    let admin = console.admin()?;
    let topic = requests::unique("deleted");
    let (create, change) = (json!({ "name": topic }), json!({ "topic": topic }));
    admin.apply("create-topic", &create)?;
    let token = admin.preview("delete-topic", &change)?["token"].take();
    let confirm = |name: &str| {
        let body = json!({ "change": change, "token": token, "name": name });
        admin.post("delete-topic", &body).map(|response| response.status)
    };
    assert_eq!(confirm("another")?, 400);
    assert_eq!(confirm(&topic)?, 200);
    admin.apply("create-topic", &create)?;
    assert_eq!(confirm(&topic)?, 409, "this is another topic");
    assert_ne!(state(&admin, &topic)?, Value::Null);
    Ok(())
}

fn topic_list_is_sorted_and_paged_by_the_server(console: &Console) -> Tested {
    let admin = console.admin()?;
    let prefix = requests::unique("listed");
    for (name, partitions) in [("a", 2), ("b", 3), ("c", 1)] {
        let name = format!("{prefix}-{name}");
        admin.apply("create-topic", &json!({ "name": name, "partitions": partitions }))?;
    }
    let guest = console.guest(&[&format!("describe --topic {prefix}-b")])?;
    for (visitor, query, total, expected) in [
        (&admin, "", 3, "abc"),
        (&admin, "sort=partitions", 3, "cab"),
        (&admin, "sort=partitions&desc=true&offset=1&limit=1", 3, "a"),
        (&guest, "", 1, "b"),
    ] {
        let page = visitor.get(&format!("topics?q={prefix}-&{query}"))?;
        let rows = page["rows"].as_array().ok_or("no rows")?;
        let last: String =
            rows.iter().filter_map(|row| row["name"].as_str()?.chars().last()).collect();
        assert_eq!((&*last, &page["total"]), (expected, &json!(total)), "{query}");
    }
    Ok(())
}

fn topic_with_many_groups_lists_the_late_ones(console: &Console) -> Tested {
    let mut client = RawClient::connect(console.broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "popular", 1, &[])?;
    requests::produce(&mut client, &topic, RawBatch::of(1, now_ms()).encode())?;
    // By name, the last two exceed the limit of 50. Only the last one is behind.
    let groups: Vec<_> = (0..52).map(|at| format!("{topic}-{at:02}")).collect();
    for group in &groups {
        commit(&console.broker, group, &topic, i64::from(*group != groups[51]))?;
    }
    let permissions =
        [format!("describe --topic {topic}"), format!("describe --group {}", groups[50])];
    let guest = console.guest(&permissions.each_ref().map(String::as_str))?;
    for (visitor, listed, more) in [(console.admin()?, &groups[51], 2), (guest, &groups[50], 0)] {
        let page = until("the group is listed", || {
            let page = visitor.get(&format!("topics/{topic}"))?;
            let has_it =
                page["groups"].as_array().into_iter().flatten().any(|it| it["name"] == *listed);
            Ok(has_it.then_some(page))
        })?;
        assert_eq!(page["more_groups"], more, "{page}");
    }
    Ok(())
}
