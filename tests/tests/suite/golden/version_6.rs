//! The state that needs cluster version 6, which the archives of release 1.0 lack: declared tables with an
//! index, the operators that SQL has since dialect 2, a tiered topic, a streams group and an ACL for a range.

use vltava_tests::harness::Tested;
use vltava_tests::harness::requests::{self, EARLIEST_LOCAL, LATEST};
use vltava_tests::harness::streams_group::{self, StreamsMember};

use super::site::Site;
use super::{check, pipelines, retry};

/// The name of a pipeline and of its output, and its query. Their results are tables.
pub(super) const TABLES: [(&str, &str); 4] = [
    ("payroll", "SELECT sum(pay), max(pay) FROM staff LEFT JOIN teams USING (team) GROUP BY city"),
    (
        "above",
        "SELECT pay FROM staff s WHERE pay > (SELECT avg(pay) FROM staff WHERE team = s.team)",
    ),
    ("best", "SELECT name FROM staff ORDER BY pay DESC LIMIT 2"),
    ("recent", "SELECT sum(pay) FROM staff WHERE _time > now() - INTERVAL '1 day'"),
];
/// The same for a stream, which has the input of the other [`pipelines`].
pub(super) const STREAM: (&str, &str) =
    ("running", "SELECT n, sum(n) OVER (PARTITION BY who ORDER BY at) FROM TIMED(events, at)");
pub(super) const INDEXED: &str = "staff";
/// A tiered topic, in the placement group of [`INDEXED`].
pub(super) const OFFLOADED: &str = "offloaded";
/// The name of a streams group and of its source topic.
const APPLICATION: &str = "application";

/// Returns the epoch of the member of the streams group.
pub(super) fn begin(site: &Site) -> Tested<i32> {
    site.run("acl deny User:bo read --topic staff --host 10.0.0.0/8")?;
    for statement in [
        "CREATE TABLE staff (name text PRIMARY KEY, team text, pay int)",
        "CREATE TABLE teams (team text PRIMARY KEY, city text)",
        "CREATE INDEX ON staff",
        "INSERT INTO teams VALUES ('red', 'Brno'), ('blue', 'Linz')",
        "INSERT INTO staff VALUES ('ada', 'red', 50), ('bo', 'red', 30), \
         ('cy', 'blue', 40), ('di', 'green', 20)",
    ] {
        execute(site, statement)?;
    }
    for (name, query) in TABLES.into_iter().chain([STREAM]) {
        site.sql().run(&format!("CREATE PIPELINE {name} AS INSERT INTO {name} {query}"))?;
    }

    site.run(&format!(
        "topic create {OFFLOADED} --config remote.storage.enable=true --config local.retention.ms=1 \
         --config segment.ms=500 --config placement.follows={INDEXED}"
    ))?;
    offload(site, "first")?;

    site.run(&format!("topic create {APPLICATION}"))?;
    let mut member = StreamsMember::new(APPLICATION, 0, 0);
    let all = streams_group::tasks(APPLICATION, 1);
    retry("the member has all tasks", || {
        heartbeat(site, &mut member)?;
        (member.reported.active == all).then_some(member.epoch).ok_or(format!("{member:?}").into())
    })
}

/// Each change of a table has a result that needs the stored rows of the first half.
pub(super) fn complete(site: &Site, member_epoch: i32) -> Tested {
    expect_lookup(site, 30)?;
    execute(site, "INSERT INTO staff VALUES ('bo', 'blue', 35), ('eve', 'red', 10)")?;
    execute(site, "INSERT INTO teams VALUES ('green', 'Brno')")?;
    execute(site, "DELETE FROM staff WHERE name = 'ada'")?;
    expect_lookup(site, 35)?;
    offload(site, "second")?;
    retry("the member continues", || {
        let mut member = StreamsMember::new(APPLICATION, 0, 0);
        (member.epoch, member.assigned.active) =
            (member_epoch, streams_group::tasks(APPLICATION, 1));
        heartbeat(site, &mut member)
    })
}

/// The topology and the tasks of the streams group. Its epochs depend on timing.
pub(super) fn list_group(site: &Site) -> Tested<Vec<String>> {
    let group = streams_group::describe(&site.bootstrap, APPLICATION)?;
    check(group.error_code)?;
    let mut lines = Vec::new();
    for part in group.topology.and_then(|it| it.subtopologies).unwrap_or_default() {
        let internal = part.repartition_source_topics.iter().chain(&part.state_changelog_topics);
        let internal: Vec<_> = internal.map(|it| (&it.name, it.partitions)).collect();
        let id = &part.subtopology_id;
        let sources = &part.source_topics;
        lines.push(format!("subtopology {id}: {sources:?} {internal:?}"));
    }
    for member in &group.members {
        for tasks in &member.assignment.active_tasks {
            let id = &tasks.subtopology_id;
            let partitions = &tasks.partitions;
            lines.push(format!("tasks of {}: {id} {partitions:?}", member.member_id));
        }
    }
    lines.sort_unstable();
    Ok(lines)
}

/// Waits for the leaders of new topics. A repeated write to a table has the same result.
pub(super) fn execute(site: &Site, statement: &str) -> Tested {
    retry(statement, || site.sql().run(statement)).map(drop)
}

/// Waits until a query finds a row in the index. A scan would read the other records, too.
fn expect_lookup(site: &Site, pay: i32) -> Tested {
    let query = r#"{"sql":"SELECT pay FROM staff WHERE name = 'bo'"}"#;
    retry("a lookup uses the index", || {
        let body = site.sql().request("POST /sql", query)?.body;
        let is_found = body.contains(&format!(r#""value":{{"pay":{pay}}}"#));
        (is_found && body.contains(r#""records_read":1,"#)).then_some(()).ok_or(body.into())
    })
}

/// Appends a record, and waits until the leader has it only in the store.
fn offload(site: &Site, key: &str) -> Tested {
    pipelines::row(site, OFFLOADED, key, "remote")?;
    let offset = |timestamp| requests::offset(&site.bootstrap, OFFLOADED, 0, timestamp);
    retry("all records are only remote", || {
        let (start, end) = (offset(EARLIEST_LOCAL)?, offset(LATEST)?);
        (start == end).then_some(()).ok_or(format!("{start}..{end} is local").into())
    })
}

fn heartbeat(site: &Site, member: &mut StreamsMember) -> Tested {
    let mut coordinator = requests::coordinator(&site.bootstrap, APPLICATION)?;
    check(member.heartbeat(&mut coordinator)?.code())
}
