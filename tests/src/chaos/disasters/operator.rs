//! An operator who has no judgment: whatever the product or `docs/operate/troubleshooting.md` advises is
//! done, and every plan is accepted. Only the ledger learns what the plans give up.

use std::collections::BTreeSet;

use serde_json::Value;

use super::ledger::Ledger;
use super::nodes::{Nodes, State};
use super::schedule::NODES;
use crate::harness::Tested;

/// After this many checks of the cluster, advice that is still given is followed again.
const REPEAT_AFTER: usize = 20;

pub(super) struct Operator {
    /// The node whose metadata and file `version` are intact.
    survivor: usize,
    checks: usize,
    /// The advice that was followed recently.
    followed: BTreeSet<String>,
}

impl Operator {
    pub(super) fn new(survivor: usize) -> Self {
        Self { survivor, checks: 0, followed: BTreeSet::new() }
    }

    /// Checks the cluster once, and follows its advice. Returns what is unfinished, if anything.
    pub(super) fn work(
        &mut self,
        nodes: &mut Nodes,
        ledger: &mut Ledger,
    ) -> Tested<Option<String>> {
        // All advice begins with starting every node that has its disk.
        let mut states = Vec::new();
        for node in 1..=NODES {
            self.keep_running(nodes, node)?;
            states.push(nodes.state(node)?);
        }
        let ready = nodes.ready()?;
        let are_started = states.iter().zip(&nodes.machines).all(|(state, machine)| {
            *state == State::Ready || (*state == State::Waiting && machine.volume.is_none())
        });
        if ready.is_empty() || !are_started {
            if states.iter().all(|it| matches!(it, State::Waiting | State::Fetching | State::Ready))
            {
                self.restore_majority(nodes, ledger)?;
            }
            return Ok(Some(format!("the nodes are {states:?}")));
        }
        self.checks += 1;
        if self.checks.is_multiple_of(REPEAT_AFTER) {
            self.followed.clear();
        }
        // Some commands work only on a certain node, so each gets its turn.
        let node = ready[self.checks % ready.len()];
        let (status, problems) = diagnose(nodes, node)?;
        for problem in &problems {
            if self.follow_finding(nodes, ledger, node, problem)? {
                return Ok(Some(format!("doctor reports {}", problem["title"])));
            }
        }
        self.recover(nodes, ledger, node)?;
        // A replica cannot be filled from a log whose damage no other replica repairs.
        let is_damaged = problems.iter().any(|it| it["rule"] == "DataDamaged");
        let is_whole = |it: &&Value| it["votes"] == true && (it["behind"] == 0 || is_damaged);
        let whole = list(&status["nodes"]).iter().filter(is_whole).count();
        let is_finished = whole == NODES && nodes.ready()?.len() == NODES;
        Ok((!is_finished).then(|| format!("the nodes are {states:?}, and the status is {status}")))
    }

    /// Starts a node that is down, after the remedy in its exit message.
    fn keep_running(&self, nodes: &mut Nodes, node: usize) -> Tested {
        match nodes.state(node)? {
            State::Starting | State::Fetching | State::Ready => return Ok(()),
            // Its log says to check that its volume is mounted.
            State::Waiting => return nodes.mount(node).map(drop),
            State::Stopped => nodes.note(&format!("the operator starts node {node}")),
            State::Exited => {
                let log = nodes.log(node)?;
                let message = log.lines().rfind(|line| line.starts_with("vltava: "));
                let message = message.or_else(|| log.lines().next_back()).unwrap_or_default();
                nodes.note(&format!("node {node} has exited: {message}"));
                if message.contains("directory aside") {
                    nodes.move_aside(node)?;
                } else if message.contains("from another node") {
                    let [from, to] = [self.survivor, node].map(|it| nodes.data_dir(it));
                    std::fs::copy(from.join("version"), to.join("version"))?;
                }
            }
        }
        nodes.restart(node)
    }

    /// Recovers the metadata if it has no leader, because no node becomes ready without one. The survivor
    /// responds to commands even if it is not ready.
    fn restore_majority(&mut self, nodes: &mut Nodes, ledger: &mut Ledger) -> Tested {
        if !nodes.run(self.survivor, "vltava cluster recover")?.stderr.contains("--metadata") {
            return Ok(());
        }
        // The advice is to start the voters with their disks first.
        for node in 1..=NODES {
            if nodes.mount(node)? {
                return Ok(());
            }
        }
        self.recover(nodes, ledger, self.survivor)
    }

    /// Follows the steps of a finding of `vltava doctor`. Returns whether that has restarted a node.
    fn follow_finding(
        &mut self,
        nodes: &mut Nodes,
        ledger: &mut Ledger,
        asked: usize,
        finding: &Value,
    ) -> Tested<bool> {
        let title = text(&finding["title"]);
        if !self.followed.insert(title.to_owned()) {
            return Ok(false);
        }
        nodes.note(&format!("doctor: {title}. {}", text(&finding["cause"])));
        let subject = node_in(title);
        for step in list(&finding["steps"]) {
            let (advice, command) = (text(&step["text"]), text(&step["command"]));
            match subject {
                Some(node) if advice.starts_with("Stop the node") => {
                    nodes.stop(node)?;
                    repair_logs(nodes, ledger, node, command)?;
                    return nodes.restart(node).map(|()| true);
                }
                Some(node) if advice.contains("restart the node") => {
                    return nodes.restart(node).map(|()| true);
                }
                // Other commands concern the machine or the clients.
                _ if command.starts_with("vltava cluster ")
                    || command.starts_with("vltava log ") =>
                {
                    nodes.note(command);
                    nodes.run(asked, command)?;
                }
                _ => {}
            }
        }
        Ok(false)
    }

    /// Runs `vltava cluster recover`, and then the command that it prints.
    fn recover(&mut self, nodes: &mut Nodes, ledger: &mut Ledger, node: usize) -> Tested {
        let mut output = nodes.run(node, "vltava cluster recover")?;
        // The advice is only for voters that cannot come back.
        if output.stderr.contains("--metadata") && nodes.ready()?.len() < NODES {
            output = nodes.run(node, "vltava cluster recover --metadata")?;
        }
        let plan = output.stdout;
        for line in plan.lines().filter(|line| line.ends_with("try a restart.")) {
            if self.followed.insert(line.to_owned()) {
                nodes.note(line);
                return nodes.restart(node_in(line).ok_or("the advice names no node")?);
            }
        }
        if !accept(nodes, node, &plan)? {
            return Ok(());
        }
        let mut partition = "";
        for line in plan.lines() {
            if let Some(name) = line.strip_suffix(" has no leader:") {
                partition = name;
            } else if line.ends_with(" are lost.") {
                ledger.accept_loss(partition, number_after(line, "from offset ").unwrap_or(0));
            } else if line.contains(" are not known to be committed.") {
                let from = number_after(line, "from offset ").unwrap_or(0);
                ledger.accept_replacement(partition, from);
            }
        }
        Ok(())
    }
}

/// Returns the JSON of `vltava cluster status`, and the problems that `vltava doctor` reports.
///
/// Errors: the status says "No problems", although a problem is reported both before and after it.
fn diagnose(nodes: &Nodes, node: usize) -> Tested<(Value, Vec<Value>)> {
    let json = |line: &str| -> Tested<Value> {
        Ok(serde_json::from_str(&nodes.run(node, line)?.stdout).unwrap_or_default())
    };
    let doctor =
        format!("vltava doctor --json --admin {}", nodes.cluster.brokers()[node - 1].admin());
    let problems = list(&json(&doctor)?["findings"]).to_vec();
    let status = json("vltava cluster status --json")?;
    let is_clear = list(&status["findings"]).iter().any(|it| text(it).starts_with("No problems"));
    if is_clear && !problems.is_empty() {
        for later in list(&json(&doctor)?["findings"]) {
            if problems.iter().any(|it| it["title"] == later["title"]) {
                return Err(format!("the status says \"No problems\", but doctor {later}").into());
            }
        }
    }
    Ok((status, problems))
}

/// Runs a `vltava log repair`, and then the command that it prints.
fn repair_logs(nodes: &mut Nodes, ledger: &mut Ledger, node: usize, command: &str) -> Tested {
    nodes.note(command);
    let plan = nodes.run(node, command)?.stdout;
    let mut losses = Vec::new();
    for row in plan.lines() {
        let replica = row.split_whitespace().next().filter(|it| it.starts_with("logs/"));
        if let (Some(replica), Some(from)) = (replica, number_after(row, " from ")) {
            losses.push((ledger.partition_in(&nodes.data_dir(node).join(replica)), from));
        }
    }
    if accept(nodes, node, &plan)? {
        for (partition, from) in losses {
            ledger.accept_loss(&partition, from);
        }
    }
    Ok(())
}

/// Runs the command that a plan ends with, if any. Returns whether the plan may have been executed.
fn accept(nodes: &mut Nodes, node: usize, plan: &str) -> Tested<bool> {
    let line = plan.lines().rfind(|line| line.contains(" --accept-loss "));
    let Some(command) = line.and_then(|line| line.get(line.find("vltava ")?..)) else {
        return Ok(false);
    };
    let output = nodes.run(node, command)?;
    nodes.note(&format!("on node {node}:\n{plan}{}: {}", output.status, output.stderr.trim_end()));
    Ok(!output.stderr.contains("have changed since the plan"))
}

/// The first node that a sentence names.
fn node_in(sentence: &str) -> Option<usize> {
    let node = number_after(&sentence.to_lowercase(), "node ")? as usize;
    (1..=NODES).contains(&node).then_some(node)
}

fn number_after(line: &str, words: &str) -> Option<i64> {
    line.split_once(words)?.1.split(|it: char| !it.is_ascii_digit()).next()?.parse().ok()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or_default(Vec::as_slice)
}
