//! The pages and the changes of groups.

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer as _};
use serde_json::{Value, json};
use vltava_tests::harness::members::{Protocol, member_config};
use vltava_tests::harness::{
    RawBatch, RawClient, Shared, Suite, Tested, eventually, now_ms, requests, until,
};

use super::{Console, Visitor, run_command};
use crate::suite::share_groups::consumer::{Consumer, REJECT};

pub(super) fn add(suite: &mut Suite, console: &Shared<Console>) {
    suite.add_with(console, reset_equals_its_command_for_each_target).takes(2, 50);
    suite.add_with(console, reset_applies_its_plan_while_clients_work).takes(3, 30);
    suite.add_with(console, reset_is_rejected_if_invalid_or_outdated).takes(1, 50);
    suite.add_with(console, group_is_listed_until_it_is_deleted).takes(1, 50);
    suite.add_with(console, queue_is_redriven_and_reset).takes(2, 50);
}

/// A topic with two partitions, each with five old records and five new ones.
fn topic(console: &Console) -> Tested<String> {
    let client = &mut RawClient::connect(console.broker.bootstrap())?;
    let topic = requests::create_topic(client, "orders", 2, &[("retention.ms", "-1")])?;
    for (partition, time) in [(0, 1_000), (0, now_ms()), (1, 1_000), (1, now_ms())] {
        let batch = RawBatch::of(5, time).encode();
        client.call(9, &requests::produce_request(&topic, partition, -1, batch))?;
    }
    Ok(topic)
}

/// A group at offset 4 in all partitions.
fn group(console: &Console, topic: &str) -> Tested<String> {
    let group = requests::unique("billing");
    console
        .vltava(&format!("group reset-offsets {group} --topic {topic} --to-offset 4 --execute"))?;
    Ok(group)
}

fn committed(console: &Console, group: &str) -> Tested<Vec<i64>> {
    let described = console.vltava(&format!("group describe {group} --json"))?;
    let described: Value = serde_json::from_str(&described)?;
    let offsets = described[0]["offsets"].as_array().ok_or("no offsets")?;
    Ok(offsets.iter().filter_map(|it| it["committed"].as_i64()).collect())
}

fn plan(visitor: &Visitor, group: &str, form: &str) -> Tested<Value> {
    visitor.get(&format!("groups/{group}/reset?{form}"))
}

fn reset_equals_its_command_for_each_target(console: &Console) -> Tested {
    let admin = console.admin()?;
    let topic = topic(console)?;
    for (form, expected, effect) in [
        ("to=earliest", [0, 0], "0 (4 records read again)"),
        ("to=latest&topic=TOPIC&partitions=1", [4, 10], "10 (6 records skipped)"),
        ("to=time&time=2020-01-01T00:00:00Z&topic=TOPIC", [5, 5], "5 (1 record skipped)"),
        ("to=offset&offset=99", [10, 10], "10 (6 records skipped; 99 is after the end)"),
        ("to=shift&shift=-3", [1, 1], "1 (3 records read again)"),
    ] {
        let (own, twin) = (group(console, &topic)?, group(console, &topic)?);
        let form = form.replace("TOPIC", &topic);
        let preview = admin.apply("reset-offsets", &plan(&admin, &own, &form)?)?;
        let first = &preview["effects"][0];
        assert_eq!((&first["before"], &first["after"]), (&json!("4"), &json!(effect)), "{form}");
        run_command(&admin.preview("reset-offsets", &plan(&admin, &twin, &form)?)?)?;
        assert_eq!(
            [committed(console, &own)?, committed(console, &twin)?],
            [expected; 2],
            "{form}"
        );
    }
    Ok(())
}

/// After the preview, a producer writes and a member commits.
fn reset_applies_its_plan_while_clients_work(console: &Console) -> Tested {
    let bootstrap = console.broker.bootstrap();
    let topic = topic(console)?;
    let group = group(console, &topic)?;
    let user =
        console.guest(&[&format!("read --group {group}"), &format!("read --topic {topic}")])?;
    let member: BaseConsumer = member_config(bootstrap, &group, Protocol::Classic).create()?;
    member.subscribe(&[&topic])?;
    until("the member has read a record", || {
        Ok(member.poll(std::time::Duration::from_millis(100)).transpose()?.map(drop))
    })?;
    let change = plan(&user, &group, "to=latest")?;
    let token = &user.preview("reset-offsets", &change)?["token"];
    requests::produce(
        &mut RawClient::connect(bootstrap)?,
        &topic,
        RawBatch::of(3, now_ms()).encode(),
    )?;
    member.commit_consumer_state(CommitMode::Sync)?;
    assert_ne!(committed(console, &group)?, [4, 4]);
    assert_eq!(console.admin()?.rejection("delete-group", &json!({ "group": group }))?.0, 409);
    let body = json!({ "change": change, "token": token, "name": group });
    assert_eq!(user.post("reset-offsets", &body)?.status, 200);
    assert_eq!(committed(console, &group)?, [10, 10]);
    let event = console.event(&user, "offsets.set", &format!("group:{group}"))?;
    assert_eq!(event.details["offsets"], json!([format!("{topic}-0=10"), format!("{topic}-1=10")]));
    Ok(())
}

fn reset_is_rejected_if_invalid_or_outdated(console: &Console) -> Tested {
    let admin = console.admin()?;
    let topic = topic(console)?;
    let group = group(console, &topic)?;
    for (form, field) in [
        ("to=never", "to"),
        ("to=time&time=noon", "time"),
        ("to=offset&offset=-1", "offset"),
        ("to=shift&shift=1.5", "shift"),
        ("to=latest&topic=missing", "topic"),
        ("to=latest&partitions=0", "partitions"),
        ("to=latest&topic=TOPIC&partitions=2", "partitions"),
    ] {
        let path = format!("groups/{group}/reset?{}", form.replace("TOPIC", &topic));
        assert_eq!(admin.request(&path)?.json()?["field"], field, "{form}");
    }
    let change = plan(&admin, &group, "to=earliest")?;
    for permission in [format!("read --group {group}"), format!("read --topic {topic}")] {
        assert_eq!(
            console.guest(&[&permission])?.rejection("reset-offsets", &change)?.0,
            403,
            "{permission}"
        );
    }
    let mut forged = change.clone();
    forged["offsets"][0]["after"] = json!(11);
    assert_eq!(admin.rejection("reset-offsets", &forged)?.0, 409, "after the end");
    let client = &mut RawClient::connect(console.broker.bootstrap())?;
    client.call(2, &requests::delete_records_request(&topic, 2))?;
    assert_eq!(admin.rejection("reset-offsets", &change)?.0, 409, "its records are deleted");
    let change = plan(&admin, &group, "to=earliest")?;
    console.vltava(&format!("group reset-offsets {group} --all-topics --shift-by 1 --execute"))?;
    assert_eq!(admin.rejection("reset-offsets", &change)?.0, 409, "another reset came first");
    assert_eq!(committed(console, &group)?, [5, 5]);
    Ok(())
}

fn group_is_listed_until_it_is_deleted(console: &Console) -> Tested {
    let admin = console.admin()?;
    let topic = topic(console)?;
    let (own, twin) = (group(console, &topic)?, group(console, &topic)?);
    let row = &admin.get(&format!("groups?q={own}"))?["rows"][0];
    let facts = ["name", "type", "state", "members", "lag_records"].map(|key| row[key].clone());
    assert_eq!(json!(facts), json!([own, "classic", "Empty", 0, 12]));
    let offsets =
        admin.get(&format!("groups/{own}?list=offsets&sort=partition&desc=true&limit=1"))?;
    assert_eq!(
        (&offsets["list"]["total"], &offsets["list"]["rows"][0]["partition"]),
        (&json!(2), &json!(1))
    );

    let user = console.guest(&[&format!("delete --group {own}")])?;
    let list = user.get("groups")?;
    // The lag in a topic that the user may not describe is not part of it.
    assert_eq!((&list["total"], &list["rows"][0]["lag_records"]), (&json!(1), &Value::Null));
    assert_eq!(user.rejection("delete-group", &json!({ "group": twin }))?.0, 403);
    assert_eq!(user.apply("delete-group", &json!({ "group": own }))?["confirm_name"], own);
    console.event(&user, "group.delete", &format!("group:{own}"))?;
    run_command(&admin.preview("delete-group", &json!({ "group": twin }))?)?;
    for group in [own, twin] {
        assert_eq!(admin.request(&format!("groups/{group}"))?.status, 404);
    }
    Ok(())
}

fn queue_is_redriven_and_reset(console: &Console) -> Tested {
    let bootstrap = console.broker.bootstrap();
    let client = &mut RawClient::connect(bootstrap)?;
    let name = requests::create_topic(client, "jobs", 1, &[])?;
    console.vltava(&format!("config alter group {name} --set share.auto.offset.reset=earliest"))?;
    // More than the report on a group lists.
    requests::produce(client, &name, RawBatch::of(30, now_ms()).encode())?;
    let mut worker = Consumer::join(bootstrap, &name)?;
    for (offset, _) in worker.take()? {
        worker.acknowledge(offset, REJECT)?;
    }
    let user =
        console.guest(&[&format!("read --group {name}"), &format!("read --topic {name}")])?;
    let page = || user.get(&format!("groups/{name}?list=set-aside&sort=offset"));
    eventually("all are set aside", || Ok(page()?["list"]["total"] == 30))?;

    let record =
        |offset| json!({ "group": name, "topic": name, "partitions": "0", "offset": offset });
    let without_topic = console.guest(&[&format!("read --group {name}")])?;
    assert_eq!(without_topic.rejection("redrive", &record(0))?.0, 403);
    user.apply("redrive", &record(0))?;
    console.event(&user, "records.redrive", &format!("group:{name}"))?;
    run_command(&user.preview("redrive", &record(1))?)?;
    assert_eq!(user.rejection("redrive", &record(1))?.0, 409, "it is no longer set aside");
    assert_eq!(page()?["list"]["rows"][0]["offset"], 2);
    user.apply("redrive", &json!({ "group": name }))?;
    assert_eq!(worker.take()?.len(), 30);

    user.apply("reset-offsets", &plan(&user, &name, "to=offset&offset=28")?)?;
    let partition = &user.get(&format!("groups/{name}?list=queue"))?["list"]["rows"][0];
    assert_eq!((&partition["start"], &partition["lag_records"]), (&json!(28), &json!(2)));
    Ok(())
}
