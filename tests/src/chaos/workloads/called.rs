//! Two SQL pipelines with workers that sometimes fail, with the permissions of an ordinary user.
//!
//! The first worker keeps a token for each key, and draws a new one for every event that it sees. Each result
//! has the token before it and its own. A result that counts twice, or without its state, breaks the chain.
//! The results are pushed to the second worker, which may get one again, but none too early.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};

use super::sql::{any_node, check_copies, rewind_input, values, write};
use super::written::{Counts, Written};
use super::{Counters, Restore, Started, Workload, by_partition};
use crate::chaos::site::{Change, PARTITIONS, Site, Topic};
use crate::harness::load::producer_config;
use crate::harness::reader::{Reader, Records, reader_config};
use crate::harness::{Clients, Tested, eventually, http, now_ms};

const STATEMENTS: [&str; 2] = [
    "CREATE PIPELINE called_chain AS INSERT INTO called_links \
     SELECT * FROM WORKER(called_chain, called, part)",
    "CREATE PIPELINE called_push AS INSERT INTO WORKER called_push SELECT * FROM called_links",
];

struct Called {
    topic: Topic,
    written: Arc<Mutex<Written>>,
    writer: Clients,
    links: Reader,
    seen: Arc<Mutex<Seen>>,
}

/// What the workers have seen.
#[derive(Default)]
struct Seen {
    /// The events that the first one has responded to, including repeated ones. This is also the newest
    /// token.
    events: u64,
    pushed: Counts,
    /// The times of all requests.
    calls_ms: Vec<i64>,
    /// The first request that was wrong.
    violation: Option<String>,
}

type Handler = fn(&mut Seen, &Value) -> Tested<Value>;

pub(super) fn start(site: &Site, name: &str) -> Started {
    let user = site.add_user(name)?;
    site.run(&format!("acl allow User:{name} create --topic {name}*"))?;
    site.run(&format!("acl allow User:{name} alter-configs --group {name}*"))?;
    let topic = site.create_topic(name, &[], Change::AddPartitions)?;
    let seen = Arc::<Mutex<Seen>>::default();
    for (worker, handler) in [("called_chain", Seen::chain as Handler), ("called_push", Seen::push)]
    {
        let url = serve(Arc::downgrade(&seen), handler)?;
        let admin = site.admin()?;
        site.run(&format!(
            "worker create {worker} --url {url} --users User:{name} --admin {admin}"
        ))?;
    }
    for text in STATEMENTS {
        any_node(site, name)?.run(text)?;
    }
    let config = user.config(|bootstrap| reader_config(bootstrap, "called-reader"));
    let links = Reader::start(&config, "called_links", Arc::new(PARTITIONS.into()));
    let written = Arc::<Mutex<Written>>::default();
    let config = user.config(producer_config);
    let input = topic.clone();
    let counts = written.clone();
    let writer = Clients::spawn(move |stop| write(&config, &input, &counts, stop));
    Ok(Box::new(Called { topic, written, writer, links, seen }))
}

/// Starts a worker that loses some of its responses, and returns its URL. It ends with the workload.
fn serve(seen: Weak<Mutex<Seen>>, handler: Handler) -> Tested<String> {
    let mut random = ChaCha8Rng::seed_from_u64(0);
    http::serve(move |(_, body)| {
        let seen = seen.upgrade()?;
        let mut seen = seen.lock();
        let request = serde_json::from_slice(&body).unwrap_or_default();
        seen.calls_ms.push(now_ms());
        let response = handler(&mut seen, &request).unwrap_or_else(|failed| {
            seen.violation.get_or_insert(format!("{}: {request}", crate::chaos::message(&failed)));
            Value::Null
        });
        Some(match random.random_range(0..40) {
            0 => (500, String::new()),
            1 => (503, String::new()),
            _ => (200, response.to_string()),
        })
    })
}

impl Seen {
    fn chain(&mut self, call: &Value) -> Tested<Value> {
        let mut items = Vec::new();
        for item in call["items"].as_array().ok_or("a call has no items")? {
            let mut token = item["state"].clone();
            let mut results = Vec::new();
            for event in item["events"].as_array().ok_or("an item has no events")? {
                self.events += 1;
                let (part, number) = (&event["value"]["part"], &event["value"]["number"]);
                let link = json!({ "part": part, "number": number, "before": token, "token": self.events });
                results.push(json!([{ "value": link }]));
                token = self.events.into();
            }
            items.push(json!({ "state": token, "results": results }));
        }
        Ok(json!({ "items": items }))
    }

    fn push(&mut self, link: &Value) -> Tested<Value> {
        let next = self.pushed.entry(link["part"].as_i64().ok_or("no part")? as i32).or_default();
        let number = link["number"].as_u64().ok_or("no number")?;
        if number > *next {
            return Err(format!("a push has overtaken number {next}").into());
        }
        *next = (number + 1).max(*next);
        Ok(Value::Null)
    }

    /// The workers keep what they have seen. But new records reuse the numbers of the lost ones, and must be
    /// pushed too.
    fn rewind(&mut self, restored: &Counts, restore: &Restore) -> Tested {
        if self.calls_ms.iter().any(|at_ms| restore.unfinished_ms.contains(at_ms)) {
            return Err("a worker was called before the restore was finished".into());
        }
        for (part, pushed) in &mut self.pushed {
            *pushed = restored.get(part).copied().unwrap_or_default().min(*pushed);
        }
        self.pushed.retain(|_, pushed| *pushed > 0);
        Ok(())
    }

    fn pushed(&self) -> Tested<Counts> {
        self.violation.as_ref().map_or_else(|| Ok(self.pushed.clone()), |it| Err(it.into()))
    }
}

impl Workload for Called {
    fn progress(&self) -> Tested<Counters> {
        self.writer.check()?;
        let partitions = self.topic.partitions();
        let linked = by_partition("results", partitions, &check_links(&*self.links.records()?)?);
        let pushed = by_partition("pushes", partitions, &self.seen.lock().pushed()?);
        let written = by_partition("writes", partitions, &self.written.lock().counts());
        Ok([written, linked, pushed].concat())
    }

    fn audit(&self, _: &Site) -> Tested {
        self.progress().map(drop)
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        vec![&mut self.writer, &mut self.links.client]
    }

    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested {
        let mut written = self.written.lock();
        rewind_input(site, &self.topic, &mut written, restore.instant_ms)?;
        self.seen.lock().rewind(&written.counts(), restore)
    }

    fn finish(self: Box<Self>, _: &Site) -> Tested<String> {
        self.writer.finish()?;
        let written = self.written.lock().counts();
        eventually("all records have results", || {
            Ok(check_links(&*self.links.records()?)? == written)
        })?;
        eventually("all results are pushed", || Ok(self.seen.lock().pushed()? == written))?;
        let records = written.values().sum::<u64>();
        let repeated = self.seen.lock().events - records;
        Ok(format!("{records} records answered and pushed, {repeated} answers discarded"))
    }
}

/// Checks that each record has one result, in order, made from the state that the one before it has left.
fn check_links(records: &Records) -> Tested<Counts> {
    let mut tokens = BTreeMap::new();
    for value in values(records) {
        let (part, link) = value?;
        let before = tokens.insert(part, link["token"].clone()).unwrap_or_default();
        if link["before"] != before {
            return Err(format!("{link} follows the token {before}").into());
        }
    }
    check_copies(records)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::reader::Record;

    #[test]
    fn check_rejects_a_result_from_discarded_state() {
        let passes = |before: u64| {
            let first = json!({ "part": 0, "number": 0, "before": null, "token": 1 });
            let second = json!({ "part": 0, "number": 1, "before": before, "token": 3 });
            let record =
                |it: Value| Record { offset: 0, key: None, value: Some(it.to_string().into()) };
            check_links(&vec![vec![record(first), record(second)]]).is_ok()
        };
        assert_eq!([1, 2].map(passes), [true, false]);
    }

    #[test]
    fn push_may_repeat_but_not_overtake() {
        let mut seen = Seen::default();
        let passed = [0, 1, 0, 3].map(|it| seen.push(&json!({ "part": 0, "number": it })).is_ok());
        assert_eq!(passed, [true, true, true, false]);
    }

    #[test]
    fn call_before_the_end_of_a_restore_is_rejected() {
        let restore = Restore { instant_ms: 10, unfinished_ms: 20..30 };
        let passes = |at_ms| {
            let mut seen = Seen { calls_ms: vec![at_ms], ..Seen::default() };
            seen.rewind(&Counts::new(), &restore).is_ok()
        };
        assert_eq!([15, 25, 35].map(passes), [true, false, true]);
    }
}
