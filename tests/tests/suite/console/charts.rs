//! The charts, and the pages of nodes and clients.

use serde_json::{Value, json};
use vltava_tests::harness::sql::Sql;
use vltava_tests::harness::{
    Cluster, Failed, RawBatch, RawClient, Shared, Suite, Tested, eventually, now_ms, requests,
    until,
};

use super::{Console, Visitor, successful};
use crate::suite::BINARY;
use crate::suite::admin::console::commit;

/// The records of one batch in the test of a failover.
const BURST: i32 = 1_000;

pub(super) fn add(suite: &mut Suite, console: &Shared<Console>) {
    suite.add_with(console, charts_show_what_the_user_may_describe).takes(12, 10);
    suite.add_with(console, nodes_and_clients_need_the_permission_on_the_cluster).takes(2, 30);
    suite.add(charts_survive_a_failover_and_a_restart).takes(70, 15);
}

/// The values of a metric, the oldest first.
fn values(charts: &Value, metric: &str) -> Vec<Option<f64>> {
    charts["series"][metric].as_array().into_iter().flatten().map(Value::as_f64).collect()
}

fn greatest(visitor: &Visitor, subject: &str, metric: &str) -> Tested<Option<f64>> {
    let charts = visitor.get(&format!("charts?{subject}"))?;
    Ok(values(&charts, metric).into_iter().flatten().reduce(f64::max))
}

fn charts_show_what_the_user_may_describe(console: &Console) -> Tested {
    let admin = console.admin()?;
    let mut client = RawClient::connect(console.broker.bootstrap())?;
    let mut create = |prefix| requests::create_topic(&mut client, prefix, 1, &[]);
    let (busy, still, output) = (create("busy")?, create("still")?, create("output")?);
    let (group, pipeline) = (requests::unique("late"), requests::unique("copy"));
    requests::produce(&mut client, &still, RawBatch::of(10, now_ms()).encode())?;
    commit(&console.broker, &group, &still, 4)?;
    let select = format!(r#"INSERT INTO "{output}" SELECT a FROM "{busy}""#);
    admin.sql.run(&format!(r#"CREATE PIPELINE "{pipeline}" AS {select}"#))?;
    let [of_busy, of_still] = [&busy, &still].map(|topic| format!("kind=topic&name={topic}"));
    let of_group = format!("kind=group&name={group}");
    let of_pipeline = format!("kind=pipeline&name={pipeline}");
    let mut pending = vec![
        (&*of_busy, "records_in_per_s"),
        (&of_busy, "p99_us"),
        (&of_still, "lag_records"),
        (&of_group, "lag_ms"),
        (&of_pipeline, "records_in_per_s"),
        (&of_pipeline, "p50_us"),
        ("kind=cluster", "bytes_in_per_s"),
        ("kind=node&name=1", "p50_us"),
    ];
    eventually("all series have a value", || {
        requests::produce(&mut client, &busy, RawBatch::of_value(r#"{"a":1}"#, now_ms()).encode())?;
        while let Some((subject, metric)) = pending.last()
            && greatest(&admin, subject, metric)? > Some(0.0)
        {
            pending.pop();
        }
        Ok(pending.is_empty())
    })
    .map_err(|failed| format!("{failed:?}: {pending:?}"))?;
    assert_eq!(greatest(&admin, &of_still, "lag_records")?, Some(6.0));
    assert_eq!(greatest(&admin, &of_group, "lag_records")?, Some(6.0));

    let guest = console.guest(&[&format!("describe --topic {still}")])?;
    let own = guest.get(&format!("charts?{of_still}"))?;
    assert!(values(&own, "records_in_per_s").iter().any(Option::is_some), "{own}");
    assert_eq!(own["series"].get("lag_records"), None, "it is that of a hidden group");
    for (subject, status) in [
        (&*of_busy, 404),
        (&of_group, 404),
        (&of_pipeline, 404),
        ("kind=cluster", 403),
        ("kind=node&name=1", 403),
    ] {
        assert_eq!(guest.request(&format!("charts?{subject}"))?.status, status, "{subject}");
    }

    requests::delete_topic(&mut client, &still)?;
    console.vltava(&format!("topic create {still}"))?;
    for metric in ["records_in_per_s", "lag_records"] {
        assert_eq!(
            greatest(&admin, &of_still, metric)?,
            Some(0.0),
            "{metric} of the deleted topic"
        );
    }
    Ok(())
}

fn nodes_and_clients_need_the_permission_on_the_cluster(console: &Console) -> Tested {
    let admin = console.admin()?;
    let mut client = RawClient::connect(console.broker.bootstrap())?;
    let topic = requests::create_topic(&mut client, "written", 1, &[])?;
    let cluster = admin.get("cluster")?;
    assert_eq!(cluster["nodes"][0]["process"]["version"], env!("CARGO_PKG_VERSION"), "{cluster}");
    assert_eq!(cluster["nodes"][0]["action"], Value::Null, "the only node cannot be drained");
    let path = format!("clients?q={topic}");
    let writer = until("the writer is known", || {
        requests::produce(&mut client, &topic, RawBatch::of(1, now_ms()).encode())?;
        Ok(admin.get(&path)?["rows"].get(0).cloned())
    })?;
    assert_eq!(writer["nodes"], json!([1]), "{writer}");
    let guest = console.guest(&[&format!("describe --topic {topic}")])?;
    assert_eq!(guest.get("cluster")?["nodes"], json!([]));
    assert_eq!(guest.get(&path)?["rows"], json!([]));
    Ok(())
}

fn charts_survive_a_failover_and_a_restart() -> Tested {
    let mut cluster = Cluster::start(BINARY, 3)?;
    let topic =
        requests::create_topic(&mut RawClient::connect(&cluster.bootstrap())?, "moved", 1, &[])?;
    cluster.await_in_sync(&topic, 3)?;
    let rates = |admin: &str| {
        let line = format!("GET /console/api/charts?kind=topic&name={topic}");
        Ok::<_, Failed>(values(
            &successful(&line, &Sql::at(admin).request(&line, "")?)?,
            "records_in_per_s",
        ))
    };
    // A point is ten seconds long, give or take the delays of a busy machine.
    let bursts = |rates: &[Option<f64>]| {
        (rates.iter().flatten().sum::<f64>() * 10.0 / f64::from(BURST)).round() as u32
    };
    let write = |bootstrap: &str| {
        let batch = RawBatch::of(BURST, now_ms()).encode();
        let response =
            requests::produce(&mut requests::leader(bootstrap, &topic, 0)?, &topic, batch)?;
        assert_eq!(response.error_code, 0);
        Ok::<_, Failed>(())
    };
    let leader = cluster.leader(&topic, 0)?;
    let survivor = cluster.node(leader % 3 + 1);
    let admin = survivor.admin().to_owned();
    let bootstrap = survivor.bootstrap().to_owned();
    eventually("the first, short interval is over", || {
        Ok(rates(&admin)?.iter().flatten().count() > 1)
    })?;
    write(&bootstrap)?;
    eventually("the first burst is recorded", || Ok(bursts(&rates(&admin)?) > 0))?;

    cluster.node(leader).kill9()?;
    eventually("there is a gap, and the series continues without the node", || {
        let rates = rates(&admin)?;
        let mut later =
            rates.iter().skip_while(|it| **it <= Some(0.0)).skip_while(|it| it.is_some());
        Ok(later.any(Option::is_some))
    })?;
    assert_eq!(bursts(&rates(&admin)?), 1, "the past is kept, and the new leader adds nothing");
    write(&bootstrap)?;
    eventually("the second burst is recorded", || Ok(bursts(&rates(&admin)?) > 1))?;

    for node in (1..=3).filter(|node| *node != leader) {
        cluster.node(node).terminate()?;
    }
    cluster.restart(&[1, 2, 3])?;
    // It has missed the second burst, which is only in the files of the others.
    let admin = cluster.node(leader).admin().to_owned();
    cluster.await_that(|_| Ok((bursts(&rates(&admin)?) == 2).then_some(())))
}
