//! The cost of a cluster of many nodes: at rest, with a node gone, after a restart of all, with another
//! node.
//!
//! All nodes share this machine, so times are upper limits. Each figure is printed as soon as it is known. A
//! measurement that times out is skipped.

use std::collections::BTreeMap;
use std::iter;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use tempfile::TempDir;

use crate::client::Client;
use crate::error::BenchError;
use crate::process::lasting_ports;
use crate::vltava::{Broker, find_or_build, scratch};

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

type Measure = fn(&mut Cluster) -> Result<(), BenchError>;

/// Measures everything, and prints each figure at once.
pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    let binary = options.broker.clone().map_or_else(find_or_build, Ok)?;
    println!("{} nodes, {} partitions, {REPLICAS} replicas", options.nodes, options.partitions);
    let mut cluster = Cluster::new(&binary, options)?;
    let begun = Instant::now();
    cluster.start_missing()?;
    say("cluster formed", seconds(begun.elapsed()));
    let measurements: [(&str, Measure); 6] = [
        ("creating partitions", Cluster::create),
        ("a cluster at rest", |cluster| cluster.rest("at rest")),
        ("a node gone", Cluster::lose_node),
        ("a restart of all", Cluster::restart),
        ("one more node", Cluster::grow),
        ("the end of a node", Cluster::stop_node),
    ];
    for (what, measure) in measurements {
        if let Err(error) = measure(&mut cluster) {
            say(what, format!("aborted: {error}"));
        }
    }
    Ok(())
}

fn say(figure: &str, value: impl std::fmt::Display) {
    println!("{figure:<58} {value}");
}

fn seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

/// A node with its data, running or not.
struct Member {
    id: usize,
    peer_port: u16,
    dir: TempDir,
    /// How it finds the others.
    others: [String; 2],
    broker: Option<Broker>,
}

impl Member {
    fn command(&self, binary: &Path) -> Command {
        let mut command = Command::new(binary);
        // It also ends with this program.
        command.args(["serve", "--until-stdin-ends", "--log-level", "warn"]);
        command.args(["--node-id", &self.id.to_string()]).args(&self.others);
        command.args(["--listen", "127.0.0.1:0", "--admin", "127.0.0.1:0"]);
        command.args(["--listen-peers", &format!("127.0.0.1:{}", self.peer_port)]);
        command.arg("--data-dir").arg(self.dir.path().join("data"));
        command
    }
}

/// The partition counts that a node reports.
#[derive(Clone, Copy, Default)]
struct Held {
    leaders: u64,
    replicas: u64,
}

/// All nodes. Dropping this kills them.
struct Cluster {
    binary: PathBuf,
    partitions: i32,
    members: Vec<Member>,
    /// For a node that joins later.
    spare_port: u16,
}

impl Cluster {
    fn new(binary: &Path, options: &Options) -> Result<Self, BenchError> {
        let mut ports = lasting_ports(usize::from(options.nodes) + 1)?;
        let spare_port = ports.pop().expect("at least one");
        let peers: Vec<_> =
            (1..).zip(&ports).map(|(id, port)| format!("{id}=127.0.0.1:{port}")).collect();
        let others = ["--peers".to_owned(), peers.join(",")];
        let member = |(id, peer_port)| {
            Ok(Member { id, peer_port, dir: scratch()?, others: others.clone(), broker: None })
        };
        let members = (1..).zip(ports).map(member).collect::<Result<_, BenchError>>()?;
        Ok(Self { binary: binary.to_owned(), partitions: options.partitions, members, spare_port })
    }

    /// Starts all nodes that do not run, and waits until they are ready.
    fn start_missing(&mut self) -> Result<(), BenchError> {
        let binary = &self.binary;
        thread::scope(|scope| {
            let missing = self.members.iter_mut().filter(|member| member.broker.is_none());
            let starts = missing.map(|member| {
                scope.spawn(|| {
                    member.broker = Some(Broker::launch(&mut member.command(binary), TIMEOUT)?);
                    Ok(())
                })
            });
            let starts: Vec<_> = starts.collect();
            // Every start is waited for, even if one fails.
            let ends: Vec<_> = starts.into_iter().map(|it| it.join().expect("no panic")).collect();
            ends.into_iter().collect()
        })
    }

    fn running(&self) -> impl Iterator<Item = (usize, &Broker)> {
        self.members.iter().filter_map(|member| Some((member.id, member.broker.as_ref()?)))
    }

    fn any_address(&self) -> Result<SocketAddr, BenchError> {
        let first =
            self.running().next().ok_or(BenchError::Malformed("a cluster without nodes"))?;
        Ok(first.1.address())
    }

    /// The partitions of each running node.
    fn held(&self) -> Result<BTreeMap<usize, Held>, BenchError> {
        let held = self.running().map(|(id, broker)| {
            let page = broker.metrics()?;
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
        let mut client = Client::connect(self.any_address()?)?;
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
                let rounds = sum(&broker.metrics()?, "vltava_flush_rounds_total ");
                Ok((broker.processor_time()?.as_secs_f64(), rounds as f64))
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
            &format!("{when}: processor time of a node"),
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
        let member = self.members.last_mut().expect("at least three");
        let (id, broker) = (member.id, member.broker.take());
        let led = before.get(&id).copied().unwrap_or_default().leaders;
        let begun = Instant::now();
        drop(broker);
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
        for member in &mut self.members {
            member.broker = None;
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
        let (id, peer_port) = (self.members.len() + 1, self.spare_port);
        let others = ["--join".to_owned(), format!("127.0.0.1:{}", self.members[0].peer_port)];
        self.members.push(Member { id, peer_port, dir: scratch()?, others, broker: None });
        let begun = Instant::now();
        self.start_missing()?;
        say("one more node: ready", seconds(begun.elapsed()));
        let held = self.wait("the share of a new node", |held| {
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
        let held = self.held()?;
        let member = &mut self.members[0];
        let mut broker =
            member.broker.take().ok_or(BenchError::Malformed("a node that is gone"))?;
        let Held { leaders, replicas } = held[&member.id];
        let took = broker.stop(TIMEOUT)?;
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
