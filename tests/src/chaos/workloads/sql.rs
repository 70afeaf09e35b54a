//! Two SQL pipelines, with the permissions of an ordinary user: one copies a topic, and one sums it into a
//! table, which every audit rebuilds. Each record is copied once, and every row that the table ever has is
//! the sum of a beginning of its partition. Every third audit also lets the pipelines exhaust their quotas.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::sleep;

use parking_lot::Mutex;
use rdkafka::ClientConfig;
use serde_json::{Value, json};

use super::sender::Sender;
use super::written::{Counts, Written};
use super::{Counters, PAUSE, Restore, Started, Workload, by_partition};
use crate::chaos::site::{Change, PARTITIONS, PASSWORD, Site, Topic};
use crate::harness::load::{self, producer_config};
use crate::harness::reader::{Reader, Records, read_topic, reader_config};
use crate::harness::sql::Sql;
use crate::harness::timeline::{Span, Timeline};
use crate::harness::{Clients, Tested, eventually, until};

const COPY: &str = "CREATE PIPELINE sql_copy AS INSERT INTO sql_copies SELECT * FROM sql";
/// The usual quotas of the pipelines. Only a rebuild of a long history reaches them.
const QUOTAS: &str = "consumer_byte_rate=50000 producer_byte_rate=100000";
/// A single record exhausts these. They never apply during a fault, where they would hide a stall.
const TINY_QUOTAS: &str = "consumer_byte_rate=1 producer_byte_rate=1";

/// Each number gives another text with the same result. Every second one omits interim rows, which release
/// 1.0 cannot do.
fn sums(site: &Site, number: u32) -> String {
    let emit = ["WITH (emit = 'latest')", "WITH (emit = 'final')"][number as usize % 2];
    let options = if site.has_version_6() { emit } else { "" };
    format!(
        "CREATE OR REPLACE PIPELINE sql_sum REBUILD {options} AS INSERT INTO sql_sums \
         SELECT part, count(*) AS count, sum(number) AS sum FROM sql WHERE number > -1 - {number} \
         GROUP BY part"
    )
}

struct Statements {
    topic: Topic,
    written: Arc<Mutex<Written>>,
    writer: Clients,
    copies: Reader,
    sums: Reader,
    rebuilds: AtomicU32,
    /// Quotas do not apply to a pipeline that release 1.0 has created.
    has_quotas: bool,
    /// The statements of the pipeline that sums.
    texts: Mutex<Timeline<String>>,
}

pub(super) fn start(site: &Site, name: &str) -> Started {
    let user = site.add_user(name)?;
    site.run(&format!("acl allow User:{name} create --topic {name}*"))?;
    site.run(&format!("acl allow User:{name} alter-configs,delete --group {name}*"))?;
    if site.old_binary.is_some() {
        // The first rebuild in dialect 3 declares the table.
        site.run(&format!("acl allow User:{name} alter-configs --topic sql_sums"))?;
    }
    set_quotas(site, QUOTAS)?;
    let topic = site.create_topic(name, &[], Change::AddPartitions)?;
    for text in [COPY, &sums(site, 0)] {
        any_node(site, name)?.run(text)?;
    }
    let texts = Mutex::new(Timeline::new(sums(site, 0)));
    let config = user.config(|bootstrap| reader_config(bootstrap, "sql-reader"));
    let read = |name| Reader::start(&config, name, Arc::new(PARTITIONS.into()));
    let (copies, sums) = (read("sql_copies"), read("sql_sums"));
    let written = Arc::<Mutex<Written>>::default();
    let config = user.config(producer_config);
    let input = topic.clone();
    let counts = written.clone();
    let writer = Clients::spawn(move |stop| write(&config, &input, &counts, stop));
    Ok(Box::new(Statements {
        topic,
        written,
        writer,
        copies,
        sums,
        rebuilds: AtomicU32::new(0),
        has_quotas: site.has_version_6(),
        texts,
    }))
}

fn set_quotas(site: &Site, quotas: &str) -> Tested {
    site.run(&format!("quota set --user sql --client-id pipelines {quotas}")).map(drop)
}

/// Lowers the quotas until a task reports that it waits for them.
fn exhaust_quotas(site: &Site, sql: &Sql) -> Tested {
    set_quotas(site, TINY_QUOTAS)?;
    eventually("a task waits for its quota", || {
        let report = sql.report("sql_copy")?;
        let mut tasks = report["tasks"].as_array().into_iter().flatten();
        Ok(tasks.any(|task| task["waits"]["reason"] == "quota"))
    })?;
    set_quotas(site, QUOTAS)
}

/// The first node that knows the user. Others may not have joined yet, or were removed.
pub(super) fn any_node(site: &Site, user: &str) -> Tested<Sql> {
    let mut nodes = site.addresses.iter().map(|it| Sql::at(&it.admin).logged_in(user, PASSWORD));
    let responds = |sql: &Sql| sql.request("GET /pipelines", "").is_ok_and(|it| it.status == 200);
    nodes.find(responds).ok_or_else(|| "no node responds".into())
}

/// Writes ascending numbers to each partition, and counts them.
pub(super) fn write(
    config: &ClientConfig,
    topic: &Topic,
    written: &Mutex<Written>,
    stop: &AtomicBool,
) -> Tested {
    let producer = Sender::new(config)?;
    while !stop.load(Ordering::Relaxed) {
        for part in 0..topic.partitions() {
            let (number, span) = (written.lock().count(part), Span::begin());
            let value = json!({ "part": part, "number": number }).to_string();
            match producer.send(&topic.name, part, &part.to_string(), Some(&value)) {
                Ok(()) => written.lock().add(part, span.end()),
                Err(error) if load::is_transient(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
        sleep(2 * PAUSE);
    }
    Ok(())
}

/// Checks the restored numbers of an input. Its writer continues after them, so an output of a lost record
/// would be repeated.
pub(super) fn rewind_input(
    site: &Site,
    topic: &Topic,
    written: &mut Written,
    instant_ms: i64,
) -> Tested {
    written.rewind(site, topic, instant_ms)?;
    let found = check_copies(&read_topic(&site.plain(), &topic.name, topic.partitions())?)?;
    if found != written.counts() {
        return Err(format!("the input has {found:?} instead of {:?}", written.counts()).into());
    }
    Ok(())
}

impl Workload for Statements {
    fn progress(&self) -> Tested<Counters> {
        self.writer.check()?;
        let partitions = self.topic.partitions();
        let copied = by_partition("copies", partitions, &check_copies(&*self.copies.records()?)?);
        let summed = by_partition("sums", partitions, &check_sums(&*self.sums.records()?)?);
        let written = by_partition("writes", partitions, &self.written.lock().counts());
        Ok([written, copied, summed].concat())
    }

    fn audit(&self, site: &Site) -> Tested {
        let number = self.rebuilds.fetch_add(1, Ordering::Relaxed) + 1;
        let sql = any_node(site, "sql")?;
        let text = sums(site, number);
        let span = Span::begin();
        sql.run(&text)?;
        self.texts.lock().push(span.end(), text.clone());
        if self.has_quotas && number.is_multiple_of(3) {
            exhaust_quotas(site, &sql)?;
        }
        eventually("the rebuild is complete", || sql.runs("sql_sum", &text))?;
        self.progress().map(drop)
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        vec![&mut self.writer, &mut self.copies.client, &mut self.sums.client]
    }

    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested {
        rewind_input(site, &self.topic, &mut self.written.lock(), restore.instant_ms)?;
        // The point may be from the middle of an audit, with tiny quotas and a rebuild.
        set_quotas(site, QUOTAS)?;
        let sql = any_node(site, "sql")?;
        let text = until("the restored pipeline runs, and its rebuild is complete", || {
            let text = sql.report("sql_sum")?["statement"]["text"].clone();
            Ok(sql.runs("sql_sum", text.as_str().unwrap_or_default())?.then_some(text))
        })?;
        self.texts.get_mut().rewind(restore.instant_ms, &text, |it| text == it.as_str()).map(drop)
    }

    fn finish(self: Box<Self>, _: &Site) -> Tested<String> {
        self.writer.finish()?;
        let written = self.written.lock().counts();
        eventually("all records are copied", || {
            Ok(check_copies(&*self.copies.records()?)? == written)
        })?;
        eventually(
            "all records are summed",
            || Ok(check_sums(&*self.sums.records()?)? == written),
        )?;
        let records = written.values().sum::<u64>();
        let rebuilds = self.rebuilds.into_inner();
        Ok(format!("{records} records copied and summed, {rebuilds} rebuilds"))
    }
}

/// The values of a topic, each with the partition of the input that it is about. A key is in one partition.
pub(super) fn values(records: &Records) -> impl Iterator<Item = Tested<(i32, Value)>> {
    records.iter().flatten().map(|record| {
        let value = record.value.as_deref().ok_or("a row was deleted")?;
        let value: Value = serde_json::from_slice(value)?;
        Ok((value["part"].as_i64().ok_or("no part")? as i32, value))
    })
}

/// Checks that the numbers of each partition are there once, and in order. Returns how many there are.
pub(super) fn check_copies(records: &Records) -> Tested<Counts> {
    let mut counts = Counts::new();
    for value in values(records) {
        let (part, value) = value?;
        let next = counts.entry(part).or_default();
        if value["number"] != *next {
            return Err(format!("{value} comes instead of number {next}").into());
        }
        *next += 1;
    }
    Ok(counts)
}

/// Checks that each row has the sum of the first numbers. Returns the newest counts.
fn check_sums(records: &Records) -> Tested<Counts> {
    let row = |value: Tested<(i32, Value)>| {
        let (part, row) = value?;
        let count = row["count"].as_u64().ok_or("no count")?;
        let is_right = row["sum"] == (0..count).sum::<u64>();
        is_right.then_some((part, count)).ok_or_else(|| format!("{row} has a wrong sum").into())
    };
    values(records).map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::reader::Record;

    fn topic(values: impl IntoIterator<Item = Value>) -> Records {
        let record =
            |it: Value| Record { offset: 0, key: None, value: Some(it.to_string().into()) };
        vec![values.into_iter().map(record).collect()]
    }

    #[test]
    fn checks_reject_a_repeated_and_a_lost_record() {
        let copies =
            |numbers: [u64; 3]| topic(numbers.map(|it| json!({ "part": 0, "number": it })));
        let passed = [[0, 1, 2], [0, 1, 1], [0, 2, 3]].map(|it| check_copies(&copies(it)).is_ok());
        assert_eq!(passed, [true, false, false]);
        let sums = |sum: u64| topic([json!({ "part": 0, "count": 3, "sum": sum })]);
        assert_eq!([3, 2, 5].map(|sum| check_sums(&sums(sum)).is_ok()), [true, false, false]);
    }
}
