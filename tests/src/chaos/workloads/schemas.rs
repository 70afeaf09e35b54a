//! The schema registry, and a topic that validates its values. Each request goes to another node.
//!
//! One client registers schemas, and permanently deletes most of them while they have the highest id. Another
//! one writes records with a version that it has just registered. No id is given to two schemas, no schema
//! is lost, no valid record is rejected, and no invalid one is accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use rdkafka::ClientConfig;
use rdkafka::types::RDKafkaErrorCode;
use serde_json::{Value, json};
use vltava_schemas::wire;

use super::sender::Sender;
use super::written::{Counts, Written};
use super::{Counters, PAUSE, Restore, Started, Workload, by_partition};
use crate::chaos::site::{Change, PASSWORD, Site, Topic};
use crate::harness::batch::put_varint;
use crate::harness::load::{self, producer_config};
use crate::harness::reader::{Records, read_topic};
use crate::harness::timeline::Span;
use crate::harness::{Clients, Tested, eventually, http, until};

/// After this time, a request is sent to the next node. The first one may still execute it. The time grows
/// by as much when all nodes were tried, because on a busy machine each of them needs seconds.
const REQUEST_MAX: Duration = Duration::from_secs(4);
/// The schemas that an audit reads, one request after the other. All of them are read at the end.
const AUDITED: usize = 6;

/// An acknowledged registration. Each has another schema, which its `name` identifies.
#[derive(Clone, Debug)]
struct Registration {
    id: u32,
    name: String,
    registered: Span,
    /// Its acknowledged deletion. No other one is ever deleted.
    deleted: Option<Span>,
}

impl Registration {
    /// Checks whether a restore has kept it. A lost one counts as deleted, so its id must never return.
    fn rewind(&mut self, instant_ms: i64, is_restored: bool) -> Tested {
        match self.deleted.filter(|deleted| !deleted.is_after(instant_ms)) {
            Some(deleted) => {
                deleted.check(instant_ms, !is_restored, &format!("the deletion of {self:?}"))?;
            }
            None => self.registered.check(instant_ms, is_restored, &*self)?,
        }
        self.deleted = (!is_restored).then_some(Span::PAST);
        Ok(())
    }
}

#[derive(Default)]
struct Ledger {
    /// Registrations under subjects of their own.
    single: Vec<Registration>,
    /// The versions of the topic's subject.
    versions: Vec<Registration>,
    /// The responses to requests about them.
    responses: u64,
    written: Written,
    rejected: u64,
}

struct Schemas {
    topic: Topic,
    registry: Arc<Registry>,
    ledger: Arc<Mutex<Ledger>>,
    clients: Clients,
}

pub(super) fn start(site: &Site, name: &str) -> Started {
    let user = site.add_user(name)?;
    site.run(&format!("acl allow User:{name} read,write,delete --subject {name}*"))?;
    let configs = &["confluent.value.schema.validation=full"];
    let topic = site.create_topic(name, configs, Change::AddPartitions)?;
    let registry = Arc::new(Registry {
        addresses: site.addresses.iter().map(|it| it.http.clone()).collect(),
        authorization: format!("Basic {}", STANDARD.encode(format!("{name}:{PASSWORD}"))),
        next: AtomicUsize::new(0),
    });
    let ledger = Arc::<Mutex<Ledger>>::default();
    let shared = || (topic.clone(), Arc::clone(&registry), Arc::clone(&ledger));
    let one = shared();
    let other = shared();
    let config = user.config(producer_config);
    let mut clients =
        Clients::spawn(move |stop| register_and_delete(&one.0.name, &one.1, &one.2, stop));
    clients.push(move |stop| write(&config, &other.0, &other.1, &other.2, stop));
    Ok(Box::new(Schemas { topic, registry, ledger, clients }))
}

/// The HTTP listeners of all nodes, including those that do not run.
struct Registry {
    addresses: Vec<String>,
    authorization: String,
    next: AtomicUsize,
}

impl Registry {
    /// Repeats a request until a node responds to it. Returns the body, or `None` for 404.
    fn request(&self, line: &str, body: &str) -> Tested<Option<Value>> {
        let first = self.next.fetch_add(1, Ordering::Relaxed);
        let mut attempts = 0;
        let response = until(line, || {
            let address = &self.addresses[(first + attempts) % self.addresses.len()];
            let timeout = REQUEST_MAX * (1 + attempts / self.addresses.len()).min(3) as u32;
            attempts += 1;
            // A node that has just started may not know the user yet.
            let is_final = |it: &http::Response| it.status < 500 && it.status != 401;
            Ok(self.send(address, line, body, timeout).ok().filter(is_final))
        })?;
        match response.status {
            200 => response.json().map(Some),
            404 => Ok(None),
            status => Err(format!("{line}: {status} {}", response.body).into()),
        }
    }

    fn send(
        &self,
        address: &str,
        line: &str,
        body: &str,
        timeout: Duration,
    ) -> Tested<http::Response> {
        let length = body.len().to_string();
        let headers = [("authorization", &*self.authorization), ("content-length", &length)];
        let mut stream = http::Stream::open(address, line, &headers)?;
        stream.writer.set_read_timeout(Some(timeout))?;
        stream.writer.write_all(body.as_bytes())?;
        stream.response()
    }

    fn register(&self, subject: &str, name: String) -> Tested<Registration> {
        let fields = [json!({ "name": "number", "type": "long" })];
        let schema = json!({ "type": "record", "name": "Number", "doc": name, "fields": fields });
        let body = json!({ "schema": schema.to_string() }).to_string();
        let span = Span::begin();
        let response = self.request(&format!("POST /subjects/{subject}/versions"), &body)?;
        let id = response.and_then(|it| it["id"].as_u64()).ok_or("a registration has no id")?;
        Ok(Registration { id: id.try_into()?, name, registered: span.end(), deleted: None })
    }

    /// Whether an id has its schema. Errors: it has another one.
    fn has(&self, expected: &Registration) -> Tested<bool> {
        let found = self.request(&format!("GET /schemas/ids/{}", expected.id), "")?;
        let Some(found) = found else { return Ok(false) };
        let schema: Value = serde_json::from_str(found["schema"].as_str().ok_or("no schema")?)?;
        if schema["doc"] != expected.name {
            return Err(format!("the id of {expected:?} has the schema {schema}").into());
        }
        Ok(true)
    }

    fn verify(&self, expected: &Registration) -> Tested {
        if expected.deleted.is_some() {
            // A node may serve it from its cache for a moment.
            eventually(&format!("{expected:?} is gone"), || Ok(!self.has(expected)?))
        } else if self.has(expected)? {
            Ok(())
        } else {
            Err(format!("{expected:?} is lost").into())
        }
    }
}

fn register_and_delete(
    prefix: &str,
    registry: &Registry,
    ledger: &Mutex<Ledger>,
    stop: &AtomicBool,
) -> Tested {
    let first = ledger.lock().single.len();
    for number in (first..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        // A subject for each, so that a request that is executed late cannot affect a later schema.
        let subject = format!("{prefix}-{number}");
        let mut registration = registry.register(&subject, subject.clone())?;
        ledger.lock().responses += 1;
        registry.verify(&registration)?;
        ledger.lock().responses += 1;
        if !number.is_multiple_of(4) {
            let span = Span::begin();
            for query in ["", "?permanent=true"] {
                registry.request(&format!("DELETE /subjects/{subject}{query}"), "")?;
                ledger.lock().responses += 1;
            }
            registration.deleted = Some(span.end());
        }
        ledger.lock().single.push(registration);
        sleep(4 * PAUSE);
    }
    Ok(())
}

fn value(id: u32, number: u64) -> Vec<u8> {
    let mut value = wire::prefix(id).to_vec();
    put_varint(&mut value, number.cast_signed());
    value
}

/// In each round, registers a version, writes the next number with it to each partition, and writes one
/// invalid record.
fn write(
    config: &ClientConfig,
    topic: &Topic,
    registry: &Registry,
    ledger: &Mutex<Ledger>,
    stop: &AtomicBool,
) -> Tested {
    let producer = Sender::new(config)?;
    // With the id of the workload, the finding about its records would excuse every stall.
    let mut config = config.clone();
    let careless =
        Sender::new(config.set("client.id", "careless").set("enable.idempotence", "false"))?;
    let subject = format!("{}-value", topic.name);
    let first = ledger.lock().versions.len();
    for round in (first..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let version = registry.register(&subject, format!("version-{round}"))?;
        let id = version.id;
        ledger.lock().versions.push(version);
        for partition in 0..topic.partitions() {
            let (number, span) = (ledger.lock().written.count(partition), Span::begin());
            match producer
                .send_unless(&topic.name, partition, "", Some(&value(id, number)), || false)
            {
                Ok(()) => ledger.lock().written.add(partition, span.end()),
                Err(error) if load::is_transient(&error) => {}
                Err(error) => return Err(format!("a record with the schema {id}: {error}").into()),
            }
        }
        let foreign_id = ledger.lock().single.last().map_or(0, |it| it.id);
        let invalid = [
            b"{}".to_vec(),
            value(id + 1_000_000, 0),
            value(foreign_id, 0),
            [value(id, 0), vec![0]].concat(),
        ];
        let invalid = &invalid[round % invalid.len()];
        match careless.send_unless(&topic.name, 0, "", Some(invalid), || false) {
            Err(error) if error.rdkafka_error_code() == Some(RDKafkaErrorCode::InvalidRecord) => {
                ledger.lock().rejected += 1;
            }
            Err(error) if load::is_transient(&error) => {}
            result => return Err(format!("the invalid value {invalid:?} gives {result:?}").into()),
        }
        sleep(4 * PAUSE);
    }
    Ok(())
}

impl Ledger {
    fn registrations(&self) -> Vec<Registration> {
        [&self.single[..], &self.versions].concat()
    }
}

impl Workload for Schemas {
    fn progress(&self) -> Tested<Counters> {
        self.clients.check()?;
        let ledger = self.ledger.lock();
        let mut counters =
            by_partition("writes", self.topic.partitions(), &ledger.written.counts());
        counters.push(("answers".to_owned(), ledger.responses));
        counters.push(("rejections".to_owned(), ledger.rejected));
        Ok(counters)
    }

    fn audit(&self, site: &Site) -> Tested {
        let (registrations, written) = {
            let ledger = self.ledger.lock();
            (ledger.registrations(), ledger.written.counts())
        };
        check_ids(&registrations)?;
        let mut sample = registrations.iter().step_by(registrations.len() / AUDITED + 1);
        sample.try_for_each(|it| self.registry.verify(it))?;
        let records = read_topic(&site.plain(), &self.topic.name, self.topic.partitions())?;
        let ledger = self.ledger.lock();
        let ids =
            ledger.versions.iter().filter(|it| it.deleted.is_none()).map(|it| it.id).collect();
        check_records(&records, &ids, &written)
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        vec![&mut self.clients]
    }

    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested {
        {
            let Ledger { single, versions, written, .. } = &mut *self.ledger.lock();
            written.rewind(site, &self.topic, restore.instant_ms)?;
            for registration in single.iter_mut().chain(versions) {
                let is_restored = self.registry.has(registration)?;
                registration.rewind(restore.instant_ms, is_restored)?;
            }
        }
        self.audit(site)
    }

    fn finish(mut self: Box<Self>, site: &Site) -> Tested<String> {
        std::mem::take(&mut self.clients).finish()?;
        self.audit(site)?;
        let registrations = self.ledger.lock().registrations();
        registrations.iter().try_for_each(|it| self.registry.verify(it))?;
        let ledger = self.ledger.lock();
        let ids = registrations.len();
        let rejected = ledger.rejected;
        let deleted = ledger.single.iter().filter(|it| it.deleted.is_some()).count();
        let records: u64 = ledger.written.counts().values().sum();
        Ok(format!("{ids} ids, {deleted} deleted; {records} records accepted, {rejected} rejected"))
    }
}

/// Checks that no id was given twice.
fn check_ids(registrations: &[Registration]) -> Tested {
    let mut by_id = BTreeMap::new();
    for registration in registrations {
        if let Some(other) = by_id.insert(registration.id, registration) {
            return Err(format!("an id was given twice: {other:?} and {registration:?}").into());
        }
    }
    Ok(())
}

/// Checks that each partition has the numbers from 0 with one of `ids`, at least those that were `written`,
/// and nothing else.
fn check_records(records: &Records, ids: &BTreeSet<u32>, written: &Counts) -> Tested {
    for (partition, records) in (0..).zip(records) {
        for (number, record) in (0..).zip(records) {
            let found = record.value.as_deref().unwrap_or_default();
            let is_valid = wire::split_prefix(found)
                .is_ok_and(|(id, _)| ids.contains(&id) && found == value(id, number));
            if !is_valid {
                return Err(format!("partition {partition} has {record:?} for {number}").into());
            }
        }
        if written.get(&partition).is_some_and(|written| *written > records.len() as u64) {
            return Err(format!("partition {partition} has lost acknowledged records").into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::reader::Record;
    use crate::harness::timeline::sent_at;

    #[test]
    fn checks_reject_a_reused_id_and_an_invalid_or_lost_record() {
        let given = |ids: [u32; 2]| {
            ids.map(|id| Registration {
                id,
                name: String::new(),
                registered: Span::PAST,
                deleted: None,
            })
        };
        assert!(check_ids(&given([1, 2])).is_ok() && check_ids(&given([2, 2])).is_err());
        let passes = |values: &[Vec<u8>]| {
            let record = |it: &Vec<u8>| Record { offset: 0, key: None, value: Some(it.clone()) };
            let records = vec![values.iter().map(record).collect()];
            check_records(&records, &[5, 7].into(), &[(0, 2)].into()).is_ok()
        };
        assert!(passes(&[value(5, 0), value(7, 1)]));
        assert!(!passes(&[value(5, 0)]));
        for second in [value(6, 1), value(7, 0), [value(7, 1), vec![0]].concat(), b"{}".to_vec()] {
            assert!(!passes(&[value(5, 0), second]));
        }
    }

    #[test]
    fn schema_must_be_restored_only_between_its_registration_and_its_deletion() {
        let passes = |instant_ms, is_restored| {
            let registered = sent_at(10);
            let deleted = Some(sent_at(30));
            let mut schema = Registration { id: 1, name: String::new(), registered, deleted };
            schema.rewind(instant_ms, is_restored).is_ok()
        };
        let instants_ms = [5, 12, 20, 32, 40];
        assert_eq!(instants_ms.map(|it| passes(it, true)), [false, true, true, true, false]);
        assert_eq!(instants_ms.map(|it| passes(it, false)), [true, true, false, true, true]);
    }
}
