//! `vltava mirror` into the cluster and out of it, each with a single broker at the other end. It never
//! exits, and the copy has the records of the original at the same offsets.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::slice;
use std::sync::Arc;

use parking_lot::Mutex;
use rdkafka::ClientConfig;

use super::producers::Producers;
use super::written::Counts;
use super::{Counters, Restore, Started, Workload, by_partition};
use crate::chaos::operator::all_topics;
use crate::chaos::site::{COMMAND_DEADLINE, Change, Site, Topic};
use crate::harness::broker::Addresses;
use crate::harness::load::{self, Found, producer_config};
use crate::harness::reader::{Reader, Records, read_topic, reader_config};
use crate::harness::{Broker, Clients, Failed, Tested, eventually, now_ms, process, requests};

/// One end of a mirror.
struct End {
    plain: String,
    tls: String,
}

struct Mirror {
    input: Producers,
    copy: Reader,
    /// Times, and how many records the copy had by then.
    copied: Mutex<Vec<(i64, Counts)>>,
    is_inbound: bool,
    source: End,
    target: End,
    process: Mutex<Process>,
    _other: Broker,
}

/// Killed when it is dropped.
struct Process {
    child: Child,
    output: PathBuf,
}

pub(super) fn start_inbound(site: &Site, name: &str) -> Started {
    let (other, source) = start_other(site)?;
    let topic = Topic::new(name, &[], Change::AddPartitions);
    site.run(&format!("{} --bootstrap {}", topic.create_command(), source.tls))?;
    let config = producer_config(&source.plain);
    start(site, other, &config, topic, [source, End { plain: site.plain(), tls: site.tls() }])
}

pub(super) fn start_outbound(site: &Site, name: &str) -> Started {
    let (other, target) = start_other(site)?;
    let config = site.add_user(name)?.config(producer_config);
    let topic = site.create_topic(name, &[], Change::AddPartitions)?;
    start(site, other, &config, topic, [End { plain: site.plain(), tls: site.tls() }, target])
}

fn start_other(site: &Site) -> Tested<(Broker, End)> {
    let addresses = Addresses::choose()?;
    let options = site.other_broker(&addresses).set("offsets.topic.num.partitions", "1");
    let broker = Broker::start(options.set("transaction.state.log.num.partitions", "1"))?;
    Ok((broker, End { plain: addresses.plain, tls: addresses.tls }))
}

fn start(
    site: &Site,
    other: Broker,
    producer: &ClientConfig,
    topic: Topic,
    [source, target]: [End; 2],
) -> Started {
    let output = other.stderr_path().with_file_name("mirror");
    let child = spawn(command(site, &topic, &source, &target), &output)?;
    let process = Mutex::new(Process { child, output });
    let mut config = reader_config(&target.plain, "reader");
    config.set("topic.metadata.refresh.interval.ms", "1000").set("metadata.max.age.ms", "900000");
    let copy = Reader::start(&config, &topic.name, Arc::clone(&topic.partitions));
    let input = Producers::start(producer, topic, source.plain.clone())?;
    let copied = Mutex::default();
    let is_inbound = target.plain == site.plain();
    Ok(Box::new(Mirror { input, copy, copied, is_inbound, source, target, process, _other: other }))
}

fn command(site: &Site, topic: &Topic, source: &End, target: &End) -> Command {
    let topic = &topic.name;
    let from = &source.tls;
    let to = &target.tls;
    let mut command = site.command(&format!(
        "mirror --topics {topic} --except _schemas --from {from} --bootstrap {to}"
    ));
    command.arg("--other-config").arg(&site.admin_settings);
    command
}

fn spawn(mut command: Command, output: &Path) -> Tested<Child> {
    let file = File::create(output)?;
    Ok(command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).spawn()?)
}

impl Mirror {
    /// Checks that the copy has what was read from it before an instant, and nothing that was sent later.
    fn check_restored_copy(&self, instant_ms: i64) -> Tested {
        let name = &self.input.topic.name;
        let partitions = self.input.topic.partitions();
        let copy = read_topic(&self.target.plain, name, partitions)?;
        let mut original = load::read_all(&self.source.plain, slice::from_ref(name), partitions)?;
        for record in self.input.acknowledged().iter().filter(|it| it.span().is_after(instant_ms)) {
            original.remove(&(0, record.partition, record.offset));
        }
        let copied = self.copied.lock();
        let earlier = copied.iter().rfind(|(at_ms, _)| *at_ms < instant_ms);
        for (partition, count) in earlier.into_iter().flat_map(|(_, counts)| counts) {
            if (copy[*partition as usize].len() as u64) < *count {
                return Err(format!("[{partition}] has lost some of its {count} records").into());
            }
        }
        check(&original, &copy)
    }
}

impl Workload for Mirror {
    fn progress(&self) -> Tested<Counters> {
        self.process.lock().check()?;
        let counts = self.copy.counts()?;
        let copied = by_partition("copies", self.input.topic.partitions(), &counts);
        self.copied.lock().push((now_ms(), counts));
        Ok([self.input.progress()?, copied].concat())
    }

    fn audit(&self, site: &Site) -> Tested {
        self.input.audit(site)?;
        let (copy, topic) = (self.copy.records()?.clone(), &self.input.topic);
        let names = slice::from_ref(&topic.name);
        check(&load::read_all(&self.source.plain, names, topic.partitions())?, &copy)
    }

    fn clients(&mut self) -> Vec<&mut Clients> {
        let input = (!self.is_inbound).then_some(&mut self.input.load.clients);
        input.into_iter().chain([&mut self.copy.client]).collect()
    }

    fn stop(&mut self, _: &Site) -> Tested {
        let process = self.process.get_mut();
        process.check()?;
        process.child.kill()?;
        process.child.wait()?;
        Clients::stop_all(self.clients())
    }

    fn rewind(&mut self, site: &Site, restore: &Restore) -> Tested {
        if self.is_inbound {
            self.check_restored_copy(restore.instant_ms)?;
        } else {
            self.input.rewind(site, restore)?;
        }
        // A mirror cannot resume across the skipped offsets, so it makes a new copy.
        let topic = &self.input.topic;
        site.run(&format!("topic delete {} --bootstrap {}", topic.name, self.target.tls))?;
        let name = Some(requests::topic_name(&topic.name));
        eventually("all nodes have deleted the copy", || {
            let mut topics = self.target.plain.split(',').flat_map(all_topics).flatten();
            Ok(topics.all(|topic| topic.name != name))
        })?;
        self.copied.get_mut().clear();
        let process = self.process.get_mut();
        process.child = spawn(command(site, topic, &self.source, &self.target), &process.output)?;
        Ok(())
    }

    fn finish(self: Box<Self>, site: &Site) -> Tested<String> {
        self.audit(site)?;
        let topic = self.input.topic.clone();
        let records = self.input.stop()?;
        // A new mirror resumes after one that was killed.
        drop(self.process);
        let mut command = command(site, &topic, &self.source, &self.target);
        process::succeed(command.arg("--until-in-sync"), b"", COMMAND_DEADLINE)?;
        load::audit(
            &self.target.plain,
            slice::from_ref(&topic.name),
            topic.partitions(),
            &records,
        )?;
        Ok(format!("{} records copied in {} partitions", records.len(), topic.partitions()))
    }
}

impl Process {
    fn check(&mut self) -> Tested {
        let Some(status) = self.child.try_wait()? else { return Ok(()) };
        let output = std::fs::read_to_string(&self.output)?;
        Err(Failed::from(format!("the mirror has ended with {status}\n{output}")))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let output = std::fs::read_to_string(&self.output).unwrap_or_default();
        let lines: Vec<_> = output.lines().collect();
        crate::harness::report::attach(
            "mirror",
            &lines[lines.len().saturating_sub(20)..].join("\n"),
        );
    }
}

/// Checks that each partition of the copy is a beginning of the original.
fn check(original: &Found, copy: &Records) -> Tested {
    for (partition, records) in (0..).zip(copy) {
        let mut originals = original.range((0, partition, 0)..=(0, partition, i64::MAX));
        for record in records {
            let found = Some((record.offset, record.value.as_deref().and_then(load::parse)));
            let expected = originals.next().map(|(at, made)| (at.2, Some(*made)));
            if found != expected {
                return Err(format!("[{partition}] has {found:?} instead of {expected:?}").into());
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::reader::Record;

    #[test]
    fn check_rejects_a_copy_that_skips_repeats_shifts_or_invents() {
        let original: Found = (0..3).map(|offset| ((0, 0, offset), (1, offset as u64))).collect();
        let passes = |copy: &[(i64, u64)]| {
            let record = |&(offset, number): &(i64, u64)| Record {
                offset,
                key: None,
                value: Some(format!("1 {number}").into()),
            };
            check(&original, &vec![copy.iter().map(record).collect()]).is_ok()
        };
        assert!(passes(&[(0, 0), (1, 1)]));
        assert!(!passes(&[(0, 0), (2, 2)]));
        assert!(!passes(&[(0, 0), (1, 0)]));
        assert!(!passes(&[(1, 0), (2, 1)]));
        assert!(!passes(&[(0, 0), (1, 1), (2, 2), (3, 3)]));
    }
}
