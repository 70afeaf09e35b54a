//! Fails a round if a counter has not grown for [`STALL`], and `vltava doctor` does not name the stall.
//!
//! A finding names a stall if it is about a topic, group, pipeline or client of that workload, or if it is a
//! critical one about the cluster or a node. A warning that a node is down does not: the others should have
//! continued. Nor does the finding that a pipeline waits: the cause must have its own. Once the finding is
//! gone, the workload has [`STALL`] again to continue.
//!
//! While the disk of a single node is stalled, no finding names a stall: the others are a healthy majority.
//!
//! A named stall must end too: after each step, the round waits two minutes for every counter.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use serde::Deserialize;

use super::site::{COMMAND_DEADLINE, Site};
use super::stalls::STALL_RESPONSE;
use super::workloads::{Counter, Progress, Workloads};
use crate::harness::{Failed, Tested, Worker, now_ms, process};

/// The longest time without progress that needs no explanation.
pub(super) const STALL: Duration = Duration::from_secs(30);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// Parts of the names of the rules about the store. Their findings excuse no stall.
const STORE_RULES: [&str; 7] = ["Backup", "Object", "Remote", "Restore", "Store", "Tier", "Upload"];

/// The output of `vltava doctor --json`.
#[derive(Debug, Deserialize)]
struct Diagnosis {
    findings: Vec<Finding>,
}

#[derive(Debug, Deserialize)]
struct Finding {
    level: String,
    #[serde(default)]
    rule: String,
    title: String,
    about: About,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "lowercase", tag = "kind", content = "name")]
enum About {
    Group(String),
    Topic(String),
    Pipeline(String),
    Client(String),
    Subject(serde::de::IgnoredAny),
    User(serde::de::IgnoredAny),
    Node(serde::de::IgnoredAny),
    Cluster,
}

impl Finding {
    fn names(&self, counter: &Counter) -> bool {
        match &self.about {
            _ if STORE_RULES.iter().any(|it| self.rule.contains(*it)) => false,
            About::Node(_) | About::Cluster => self.level == "critical",
            About::Subject(_) | About::User(_) => false,
            // After rejected records, or with inputs on other nodes, a pipeline should continue.
            About::Pipeline(_) if self.level == "info" || self.rule == "PipelineWaits" => false,
            About::Group(name)
            | About::Topic(name)
            | About::Pipeline(name)
            | About::Client(name) => counter.prefixes.iter().any(|prefix| name.starts_with(prefix)),
        }
    }
}

pub(super) fn start(site: Arc<Site>, workloads: Arc<Workloads>) -> Worker {
    Worker::spawn(move |stop| {
        let begun = Instant::now();
        let mut watch = Watch::default();
        while !stop.load(Ordering::Relaxed) {
            watch.accepts_no_finding = site.stalls.is_minority_stalled();
            let sampled = watch.sample(workloads.progress()?, begun.elapsed(), || doctor(&site));
            sampled.inspect_err(|_| {
                // The round may notice the failure only minutes later, after its audits.
                println!("        the watchdog fails at {} ms since 1970", now_ms());
                print!("{}", workloads.recent_events());
            })?;
            std::thread::sleep(SAMPLE_INTERVAL);
        }
        let (counter, longest) = watch.longest;
        println!("        longest time without progress: {} s, {counter}", longest.as_secs());
        Ok(())
    })
}

/// The findings of the first node that sends them. If their disks block all nodes, that counts as a finding.
fn doctor(site: &Site) -> Tested<Vec<Finding>> {
    let mut errors = String::new();
    for addresses in &site.addresses {
        let mut command = site.command(&format!("doctor --all --json --admin {}", addresses.admin));
        let output = process::run(&mut command, b"", COMMAND_DEADLINE)?;
        if !output.stdout.is_empty() {
            return Ok(serde_json::from_str::<Diagnosis>(&output.stdout)?.findings);
        }
        errors += &output.stderr;
    }
    if errors.contains(STALL_RESPONSE) {
        let level = "critical".to_owned();
        let title = STALL_RESPONSE.to_owned();
        return Ok(vec![Finding { level, rule: String::new(), title, about: About::Cluster }]);
    }
    Err(Failed::from(format!("no node responds to doctor:\n{errors}")))
}

#[derive(Default)]
struct Watch {
    counters: BTreeMap<Counter, Watched>,
    longest: (String, Duration),
    accepts_no_finding: bool,
}

struct Watched {
    value: u64,
    grown_at: Duration,
    /// When a finding last named the current stall.
    named_at: Option<Duration>,
}

impl Watch {
    /// Takes the counters at a time, and asks `doctor` if one has stalled.
    fn sample(
        &mut self,
        progress: Progress,
        now: Duration,
        doctor: impl FnOnce() -> Tested<Vec<Finding>>,
    ) -> Tested {
        for (counter, value) in progress {
            if self.counters.get(&counter).is_none_or(|known| value > known.value) {
                self.counters.insert(counter, Watched { value, grown_at: now, named_at: None });
            }
        }
        let Some((counter, oldest)) = self.counters.iter().min_by_key(|(_, it)| it.grown_at) else {
            return Ok(());
        };
        let idle = now.saturating_sub(oldest.grown_at);
        if idle > self.longest.1 {
            self.longest = (counter.to_string(), idle);
        }
        if idle < STALL {
            return Ok(());
        }
        let findings = doctor()?;
        let mut unnamed = Vec::new();
        let mut named = BTreeMap::<_, usize>::new();
        for (counter, watched) in &mut self.counters {
            if now < watched.grown_at + STALL {
                continue;
            }
            let finding = findings.iter().find(|finding| finding.names(counter));
            if let Some(finding) = finding.filter(|_| !self.accepts_no_finding) {
                if watched.named_at.replace(now).is_none() {
                    *named.entry(&finding.title).or_default() += 1;
                }
            } else if watched.named_at.is_none_or(|at| now >= at + STALL) {
                unnamed.push(counter.to_string());
            }
        }
        for (title, counters) in named {
            println!("        doctor names the stall of {counters} counters: {title}");
        }
        if unnamed.is_empty() {
            return Ok(());
        }
        let unnamed = unnamed.join(", ");
        Err(format!("no progress for {STALL:?}: {unnamed}\ndoctor only says: {findings:?}").into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADERLESS: &str = r#"[{"level":"critical","title":"","about":{"kind":"cluster"}}]"#;
    const NODE_DOWN: &str = r#"[{"level":"warning","title":"","about":{"kind":"node","name":2}}]"#;
    const OWN: &str = r#"[{"level":"warning","title":"","about":{"kind":"group","name":"own-1"}}]"#;
    const WAITS: &str = r#"[{"level":"warning","rule":"PipelineWaits","title":"",
        "about":{"kind":"pipeline","name":"own"}}]"#;
    const BACKUP: &str = r#"[{"level":"critical","rule":"BackupOverdue","title":"",
        "about":{"kind":"cluster"}}]"#;
    const OTHER: &str = r#"[{"level":"critical","title":"","about":{"kind":"group","name":"x"}}]"#;

    /// Whether these samples pass: the second, the value of one counter, and the findings. Another counter
    /// always grows.
    fn passes(samples: &[(u64, u64, &str)]) -> bool {
        let counter =
            |what: &str| Counter { workload: "own", what: what.into(), prefixes: &["own"] };
        let mut watch = Watch::default();
        [(0, 0, "[]")].iter().chain(samples).all(|&(second, value, findings)| {
            let progress = [(counter("slow"), value), (counter("fast"), second)].into();
            let doctor = || Ok(serde_json::from_str(findings)?);
            watch.sample(progress, Duration::from_secs(second), doctor).is_ok()
        })
    }

    #[test]
    fn stall_of_one_counter_fails_unless_a_finding_names_it() {
        assert!(passes(&[(29, 0, "[]"), (30, 1, "[]"), (59, 1, "[]")]));
        for (findings, names) in [
            ("[]", false),
            (NODE_DOWN, false),
            (OTHER, false),
            (WAITS, false),
            (BACKUP, false),
            (OWN, true),
            (LEADERLESS, true),
        ] {
            assert_eq!(passes(&[(30, 0, findings)]), names, "{findings}");
        }
    }

    #[test]
    fn no_finding_names_a_stall_while_a_majority_is_healthy() {
        let counter = Counter { workload: "own", what: String::new(), prefixes: &["own"] };
        let mut watch = Watch { accepts_no_finding: true, ..Watch::default() };
        let mut sample = |now| {
            let doctor = || Ok(serde_json::from_str(LEADERLESS)?);
            watch.sample([(counter.clone(), 0)].into(), now, doctor).is_ok()
        };
        assert!(sample(Duration::ZERO) && !sample(STALL));
    }

    #[test]
    fn stall_that_outlasts_its_finding_fails() {
        assert!(passes(&[(30, 0, LEADERLESS), (40, 0, LEADERLESS), (69, 0, "[]")]));
        assert!(!passes(&[(30, 0, LEADERLESS), (40, 0, LEADERLESS), (70, 0, "[]")]));
    }
}
