//! Causes the faults of a schedule.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::ledger::{Ledger, VALUE_PREFIX, wait_briefly};
use super::nodes::{Nodes, State, files};
use super::schedule::{Fault, NODES, Target};
use crate::harness::{BrokerOptions, Tested, broker};

/// The replicas of the cluster's metadata have lower ids.
const FIRST_REPLICA_OF_A_TOPIC: u64 = 1000;

pub(super) fn inject(fault: Fault, nodes: &mut Nodes, ledger: &mut Ledger) -> Tested {
    let restarted = match fault {
        Fault::Stop { node } => return nodes.stop(node),
        Fault::Kill { node } => return nodes.cluster.node(node).kill9(),
        Fault::Flip { node, target, choice } => return flip(nodes, ledger, node, target, choice),
        Fault::Restart { node } => node,
        Fault::Unmount { node } => {
            nodes.stop(node)?;
            let data = nodes.data_dir(node);
            if nodes.machine(node).volume.is_none() && data.exists() {
                let volume = data.with_extension("volume");
                std::fs::rename(data, &volume)?;
                nodes.machine(node).volume = Some(volume);
            }
            node
        }
        Fault::LoseDisk { node } => {
            nodes.cluster.node(node).kill9()?;
            let data = nodes.data_dir(node);
            let before = ledger.count_copies(nodes);
            if data.exists() {
                std::fs::remove_dir_all(data)?;
            }
            ledger.note_destroyed(nodes, &before, false);
            node
        }
        Fault::Clock { node, ahead_ms, jumps } => {
            if jumps {
                return nodes.set_clock(node, ahead_ms);
            }
            nodes.stop(node)?;
            nodes.set_clock(node, ahead_ms)?;
            node
        }
        Fault::Move { node } => {
            nodes.machine(node).peer_address = broker::stable_address()?;
            let with_new_port = |it: BrokerOptions| it.stable_port().expect("a port is free");
            nodes.cluster.node(node).next_options(with_new_port);
            let peers = nodes.machines.iter().zip(1..=NODES);
            let peers: Vec<_> = peers.map(|(it, id)| format!("{id}={}", it.peer_address)).collect();
            for other in 1..=NODES {
                nodes.cluster.node(other).next_option("--peers", &peers.join(","));
            }
            node
        }
    };
    nodes.restart(restarted)?;
    wait_briefly(|| Ok(!matches!(nodes.state(restarted)?, State::Starting | State::Fetching)))
}

/// Corrects the clocks, and returns the volumes of nodes that were admitted without them. Returns whether
/// that has restarted a node.
pub(super) fn end(nodes: &mut Nodes, ledger: &mut Ledger) -> Tested<bool> {
    let mut has_restarted = false;
    for node in 1..=NODES {
        if nodes.machine(node).has_wrong_clock {
            nodes.note(&format!("the clock of node {node} is corrected"));
            nodes.set_clock(node, 0)?;
            // Other coordinators then judge the times that the node stores after the correction.
            ledger.write_what_is_possible(nodes)?;
            nodes.restart(node)?;
            has_restarted = true;
        }
        has_restarted |= nodes.mount(node)?;
    }
    Ok(has_restarted)
}

fn flip(
    nodes: &mut Nodes,
    ledger: &mut Ledger,
    node: usize,
    target: Target,
    choice: u64,
) -> Tested {
    // Only a start reads the other files.
    if !matches!(target, Target::Value | Target::Segment | Target::Metadata) {
        nodes.stop(node)?;
    }
    if target == Target::WriteAhead && !nodes.machine(node).has_stopped_cleanly {
        nodes.note("skipped, because it could damage the last write before a crash");
        return Ok(());
    }
    let data = nodes.data_dir(node);
    let mut candidates: Vec<(PathBuf, Vec<u8>)> = Vec::new();
    for path in files(&data).into_iter().filter(|path| is_target(&data, path, target)) {
        let mut bytes = std::fs::read(&path).unwrap_or_default();
        // Some files are allocated in advance.
        bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
        if !bytes.is_empty() && (target != Target::Value || !values(&bytes).is_empty()) {
            candidates.push((path, bytes));
        }
    }
    if candidates.is_empty() {
        nodes.note("skipped, because the node has no such file");
        return Ok(());
    }
    let (path, bytes) = &candidates[(choice >> 32) as usize % candidates.len()];
    let place = (choice >> 3) as usize;
    let bit = choice % 8;
    let at = if target == Target::Value {
        let positions = values(bytes);
        positions[place % positions.len()]
    } else {
        place % bytes.len()
    };
    let before = ledger.count_copies(nodes);
    // A running node may have deleted it.
    if let Ok(file) = File::options().write(true).open(path) {
        file.write_all_at(&[bytes[at] ^ (1_u8 << bit)], at as u64)?;
        nodes.note(&format!("bit {bit} of byte {at} of {}", path.strip_prefix(&data)?.display()));
    }
    ledger.note_destroyed(nodes, &before, true);
    ledger.note_flipped_epoch(&std::fs::read(path).unwrap_or_default(), at, &before);
    if path.extension().is_some_and(|it| it == "log") {
        ledger.note_flipped_header(path, bytes, at);
    }
    Ok(())
}

/// The positions of the clients' values in a segment.
fn values(segment: &[u8]) -> Vec<usize> {
    memchr::memmem::find_iter(segment, VALUE_PREFIX.as_bytes()).collect()
}

fn is_target(data: &Path, path: &Path, target: Target) -> bool {
    let dir = path.parent().filter(|dir| dir.starts_with(data.join("logs")));
    let replica = dir.and_then(|dir| u64::from_str_radix(dir.file_name()?.to_str()?, 16).ok());
    let is_of_topic = replica.map(|id| id >= FIRST_REPLICA_OF_A_TOPIC);
    let extension = path.extension().and_then(|it| it.to_str()).unwrap_or_default();
    let is_segment = ["log", "compacted"].contains(&extension);
    match target {
        Target::Value | Target::Segment => is_segment && is_of_topic == Some(true),
        Target::Metadata => is_segment && is_of_topic == Some(false),
        Target::Index => replica.is_some() && extension == "index",
        Target::SideFile => replica.is_some() && !is_segment && extension != "index",
        Target::WriteAhead => extension == "wal",
        Target::ScrubFile => path.ends_with("scrub.json"),
        Target::Version => path.ends_with("version"),
        Target::NodeFile => {
            replica.is_none() && extension != "wal" && !path.starts_with(data.join("abandoned"))
        }
    }
}
