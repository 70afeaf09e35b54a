//! Tiered topics with small objects. Each test has its own topic, so none of its objects is cached yet.

#![allow(clippy::disallowed_methods, reason = "it damages the files of a store")]

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;

use serde_json::Value;
use tempfile::TempDir;
use vltava_protocol::ids::TopicId;
use vltava_tests::harness::{Broker, BrokerOptions, Cluster, Fixture, Shared, Suite, Tested, http};

use self::topic::Topic;
use crate::suite::backup::{Cli, directory, file_name, objects, start_with};

mod encryption;
mod faults;
mod lifecycle;
mod readers;
mod restores;
mod retention;
mod since;
pub(super) mod topic;

pub(super) fn add(suite: &mut Suite) {
    let site = Shared::new(4, || Site::start(1, &[]));
    encryption::add(suite);
    faults::add(suite);
    retention::add(suite);
    lifecycle::add(suite, &site);
    readers::add(suite, &site);
    restores::add(suite);
    since::add(suite, &site);
}

/// A cluster whose store is a directory.
struct Site {
    cluster: Cluster,
    cli: Cli,
    store: TempDir,
}

impl Site {
    fn start(nodes: usize, settings: &[(&str, &str)]) -> Tested<Self> {
        let (store, url) = directory()?;
        let (cluster, cli) = start_with(nodes, &url, |options| configure(options, settings))?;
        Ok(Self { cluster, cli, store })
    }

    fn broker(&self) -> &Broker {
        &self.cluster.brokers()[0]
    }

    /// The objects of a topic with one partition, by their end offsets.
    fn objects(&self, topic: TopicId) -> Tested<BTreeMap<i64, PathBuf>> {
        // The listing fails if an object is deleted meanwhile.
        self.cluster.await_that(|_| {
            let mut found = BTreeMap::new();
            for path in objects(self.store.path(), &topic.to_string())?.into_keys() {
                let end = file_name(&path)?.split('-').next().unwrap_or_default().parse::<i64>()?;
                found.insert(end, path);
            }
            Ok(Some(found))
        })
    }

    /// The offsets and the file of a topic's second object.
    fn second_object(&self, topic: Topic<'_>) -> Tested<(Range<i64>, PathBuf)> {
        let mut objects = self.objects(topic.id()?)?.into_iter();
        let ((start, _), (end, path)) =
            objects.next().zip(objects.next()).ok_or("too few objects")?;
        Ok((start..end, path))
    }
}

impl Fixture for Site {
    fn log(&self) -> String {
        self.cluster.stderr_tails()
    }
}

fn configure(options: BrokerOptions, settings: &[(&str, &str)]) -> BrokerOptions {
    let options = options
        .argument("--http=127.0.0.1:0")
        .set("log.retention.ms", "-1")
        .set("transaction.state.log.num.partitions", "3");
    settings.iter().fold(options, |options, (key, value)| options.set(key, value))
}

/// Sends a GET request that must succeed.
fn get(address: &str, path: &str) -> Tested<Value> {
    let response = http::request(address, &format!("GET {path}"), &[], "")?;
    assert_eq!(response.status, 200, "{path}: {response:?}");
    response.json()
}
