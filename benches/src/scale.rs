//! The cost of a cluster of many nodes: at rest, with a node gone, after a restart of all, with another
//! node.
//!
//! All nodes share this machine, so times are upper limits. Each figure is printed as soon as it is known. A
//! measurement that times out is skipped, and the command fails at the end.

use std::collections::BTreeMap;
use std::iter;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use vltava_kit::{Broker, BrokerOptions, Cluster};

use crate::client::Client;
use crate::error::{BenchError, foreign};
use crate::vltava::find_or_build;

const REPLICAS: i16 = 3;
/// The partitions of one topic, so that no request takes long.
const TOPIC_PARTITIONS_MAX: i32 = 1000;
const TOPICS: &str = "scale-";
/// The time until a cluster has settled, and how long it is observed after that.
const SETTLE: Duration = Duration::from_secs(15);
const OBSERVED: Duration = Duration::from_secs(20);
/// The interval at which the metrics of all nodes are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The timeout for each measurement.
const TIMEOUT: Duration = Duration::from_mins(4);
/// The timeout for a page of metrics.
const METRICS_WITHIN: Duration = Duration::from_secs(10);
/// A new node has its share when no other has much more: the broker's own condition.
const SHARE_OF_FULLEST: f64 = 0.8;

/// How to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The number of nodes at the beginning.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(3..=200))]
    nodes: u16,
    /// The number of partitions, with three replicas each.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(i32).range(1..=100_000))]
    partitions: i32,
    /// The broker to measure; by default `vltava` next to this program, which is built if it does not
    /// exist.
    #[arg(long)]
    broker: Option<PathBuf>,
}

type Measure = fn(&mut Nodes) -> Result<(), BenchError>;

/// Measures everything, and prints each figure at once.
pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    let binary = options.broker.clone().map_or_else(find_or_build, Ok)?;
    println!("{} nodes, {} partitions, {REPLICAS} replicas", options.nodes, options.partitions);
    let nodes = usize::from(options.nodes);
    let peers = Cluster::peer_addresses(nodes)?;
    let begun = Instant::now();
    let cluster = Cluster::form(binary, nodes, peers, |options, _| Ok(configure(options)))?;
    let mut nodes = Nodes { cluster, partitions: options.partitions };
    say("cluster formed", seconds(begun.elapsed()));
    let measurements: [(&str, Measure); 6] = [
        ("creating partitions", Nodes::create),
        ("an idle cluster", |nodes| nodes.rest("idle")),
        ("a node failure", Nodes::lose_node),
        ("a restart of all", Nodes::restart),
        ("one more node", Nodes::grow),
        ("the shutdown of a node", Nodes::stop_node),
    ];
    let mut aborted = Vec::new();
    for (what, measure) in measurements {
        if let Err(error) = measure(&mut nodes) {
            say(what, format!("aborted: {error}"));
            aborted.push(what);
        }
    }
    if aborted.is_empty() { Ok(()) } else { Err(foreign("measuring")(aborted.join(", "))) }
}

fn say(figure: &str, value: impl std::fmt::Display) {
    println!("{figure:<58} {value}");
}

fn seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

fn configure(options: BrokerOptions) -> BrokerOptions {
    // A node also ends with this program.
    options
        .argument("--until-stdin-ends")
        .argument("--log-level")
        .argument("warn")
        .deadline(TIMEOUT)
}

/// The metrics of a node, as text for Prometheus.
fn metrics(broker: &Broker) -> Result<String, BenchError> {
    let request = ureq::get(format!("http://{}/metrics", broker.admin()));
    let response = request.config().timeout_global(Some(METRICS_WITHIN)).build().call();
    response.and_then(|mut page| page.body_mut().read_to_string()).map_err(foreign("/metrics"))
}

/// The partition counts that a node reports.
#[derive(Clone, Copy, Default)]
struct Held {
    leaders: u64,
    replicas: u64,
}

/// All nodes. Dropping this kills them.
struct Nodes {
    cluster: Cluster,
    partitions: i32,
}

impl Nodes {
    /// Starts all nodes that do not run, and waits until they are ready.
    fn start_missing(&mut self) -> Result<(), BenchError> {
        let start =
            |broker: &mut Broker, _| if broker.is_running()? { Ok(()) } else { broker.restart() };
        Ok(self.cluster.in_parallel(start)?)
    }

    fn running(&self) -> impl Iterator<Item = (usize, &Broker)> {
        (1..).zip(self.cluster.brokers()).filter(|(_, broker)| broker.pid().is_some())
    }

    /// The partitions of each running node.
    fn held(&self) -> Result<BTreeMap<usize, Held>, BenchError> {
        let held = self.running().map(|(id, broker)| {
            let page = metrics(broker)?;
            let of = |name| sum(&page, &format!("vltava_topic_{name}{{topic=\"{TOPICS}"));
            Ok((id, Held { leaders: of("leaders"), replicas: of("partitions") }))
        });
        held.collect()
    }

    /// Polls all nodes until `is_done`. Returns the last sample.
    fn wait(
        &self,
        what: &'static str,
        mut is_done: impl FnMut(&BTreeMap<usize, Held>) -> bool,
    ) -> Result<BTreeMap<usize, Held>, BenchError> {
        let end = Instant::now() + TIMEOUT;
        loop {
            let held = self.held()?;
            if is_done(&held) {
                return Ok(held);
            }
            if Instant::now() > end {
                let held =
                    held.iter().map(|(id, it)| format!("{id}: {}/{}", it.leaders, it.replicas));
                let held = held.collect::<Vec<_>>().join(", ");
                println!("leaders and replicas of each node: {held}");
                return Err(BenchError::TooLong(what));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn wait_until_led(&self) -> Result<BTreeMap<usize, Held>, BenchError> {
        let partitions = u64::from(self.partitions.unsigned_abs());
        self.wait("a leader for each partition", |held| {
            held.values().map(|it| it.leaders).sum::<u64>() == partitions
        })
    }

    fn create(&mut self) -> Result<(), BenchError> {
        let begun = Instant::now();
        let mut client = Client::connect(self.cluster.node(1).address())?;
        let mut left = self.partitions;
        for topic in iter::successors(Some(0), |topic| Some(topic + 1)) {
            let partitions = left.min(TOPIC_PARTITIONS_MAX);
            client.create_replicated_topic(&format!("{TOPICS}{topic}"), partitions, REPLICAS)?;
            left -= partitions;
            if left == 0 {
                break;
            }
        }
        say("all partitions created", seconds(begun.elapsed()));
        self.wait_until_led()?;
        say("all partitions created and led", seconds(begun.elapsed()));
        Ok(())
    }

    /// Measures what the running nodes cost while nothing happens.
    fn rest(&self, when: &str) -> Result<(), BenchError> {
        thread::sleep(SETTLE);
        let sample = || {
            let nodes = self.running().map(|(_, broker)| {
                let rounds = sum(&metrics(broker)?, "vltava_flush_rounds_total ");
                Ok((broker.cpu_time()?.as_secs_f64(), rounds as f64))
            });
            nodes.collect::<Result<Vec<_>, BenchError>>()
        };
        let before = sample()?;
        thread::sleep(OBSERVED);
        let after = sample()?;
        let each = |of: fn(&(f64, f64)) -> f64| {
            let nodes = before.iter().zip(&after);
            let mut rates: Vec<_> =
                nodes.map(|(was, is)| (of(is) - of(was)) / OBSERVED.as_secs_f64()).collect();
            rates.sort_by(f64::total_cmp);
            (rates[rates.len() / 2], rates[rates.len() - 1])
        };
        let (median, most) = each(|node| 100.0 * node.0);
        say(
            &format!("{when}: CPU time of a node"),
            format!("{median:.2} % of a core, the busiest {most:.2} %"),
        );
        let (median, most) = each(|node| node.1);
        say(
            &format!("{when}: flush rounds of a node"),
            format!("{median:.1}/s, the most {most:.1}/s"),
        );
        Ok(())
    }

    /// Kills a node, and starts it again.
    fn lose_node(&mut self) -> Result<(), BenchError> {
        let before = self.held()?;
        let id = self.cluster.len();
        let led = before.get(&id).copied().unwrap_or_default().leaders;
        let begun = Instant::now();
        self.cluster.node(id).kill9()?;
        let after = self.wait_until_led()?;
        say(
            &format!("kill -9 of a node: its {led} partitions led again"),
            seconds(begun.elapsed()),
        );
        let more = |(id, now): (&usize, &Held)| now.leaders.saturating_sub(before[id].leaders);
        let mut successors: Vec<_> = after.iter().map(more).filter(|more| *more > 0).collect();
        successors.sort_unstable();
        if let [least, .., most] = successors[..] {
            let nodes = successors.len();
            say("they went to", format!("{nodes} nodes, {least} to {most} each"));
        }
        self.rest("the others meanwhile")?;
        let begun = Instant::now();
        self.start_missing()?;
        say("the node is started again: ready", seconds(begun.elapsed()));
        self.wait("the return of its leaders", |held| held[&id].leaders >= led)?;
        say("it leads as many partitions as before", seconds(begun.elapsed()));
        Ok(())
    }

    fn restart(&mut self) -> Result<(), BenchError> {
        for id in 1..=self.cluster.len() {
            self.cluster.node(id).kill9()?;
        }
        let begun = Instant::now();
        self.start_missing()?;
        say("kill -9 of all, started again: all ready", seconds(begun.elapsed()));
        self.wait_until_led()?;
        say("all partitions led", seconds(begun.elapsed()));
        Ok(())
    }

    /// Adds an empty node. The others keep a little more than it gets, because moves cost more than that is
    /// worth.
    fn grow(&mut self) -> Result<(), BenchError> {
        let begun = Instant::now();
        let id = self.cluster.add(|options, _| Ok(configure(options)))?;
        say("one more node: ready", seconds(begun.elapsed()));
        let held = self.wait("the rebalancing to a new node", |held| {
            let fullest = held.values().map(|it| it.replicas).max().unwrap_or_default();
            held[&id].replicas as f64 >= SHARE_OF_FULLEST * fullest as f64
        })?;
        let share = 100.0 * SHARE_OF_FULLEST;
        say(
            &format!(
                "it has {share:.0} % of what the fullest has, {} replicas",
                held[&id].replicas
            ),
            seconds(begun.elapsed()),
        );
        Ok(())
    }

    fn stop_node(&mut self) -> Result<(), BenchError> {
        thread::sleep(SETTLE);
        let held = self.held()?.get(&1).copied();
        let Held { leaders, replicas } =
            held.ok_or_else(|| BenchError::Kit("node 1 is not running".to_owned()))?;
        let begun = Instant::now();
        self.cluster.node(1).terminate()?;
        let took = begun.elapsed();
        say(&format!("SIGTERM of a node with {replicas} replicas, {leaders} led"), seconds(took));
        Ok(())
    }
}

/// The sum of all metrics whose line starts with `name`.
fn sum(page: &str, name: &str) -> u64 {
    let lines = page.lines().filter(|line| line.starts_with(name));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_of_all_topics_are_added() {
        let page = "# TYPE vltava_topic_leaders gauge\nvltava_topic_leaders{topic=\"scale-0\"} 3\n\
            vltava_topic_leaders{topic=\"scale-1\"} 4\nvltava_topic_leaders{topic=\"other\"} 5\n";
        assert_eq!(sum(page, "vltava_topic_leaders{topic=\"scale-"), 7);
        assert_eq!(sum(page, "vltava_missing"), 0);
    }
}
