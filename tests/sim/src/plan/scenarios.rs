//! Histories that random plans rarely contain. Each tests one specific risk.

use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use vltava_storage::log::Durability;

use super::Action;
use crate::network::{LinkFaults, NodeId, Time};
use crate::world::{Setup, TICK};

type Actions = Vec<(Time, Action)>;

/// A single voter with a learner has a slow disk, and loses power right after it became leader. Nothing that
/// it sent in the forgotten term may have left the node.
pub(super) fn lonely_leader(
    setup: &mut Setup,
    length: Time,
    actions: &mut Actions,
    rng: &mut ChaCha8Rng,
) {
    let Some(leader) = setup.groups[0].0.first().copied().filter(|_| setup.nodes > 1) else {
        return;
    };
    setup.groups[0].1 = Durability::Fsync;
    let learner = (leader + 1) % setup.nodes;
    actions.retain(|(_, action)| !action.is_fault());
    actions.push((20 * TICK, Action::Retarget { group: 0, nodes: vec![leader] }));
    let mut now = 50 * TICK;
    actions.push((now, Action::KeepLearners { group: 0, lasts: length }));
    actions.push((now, Action::Retarget { group: 0, nodes: vec![leader, learner] }));
    now += 15 * TICK;
    let delay = rng.random_range(2 * TICK..20 * TICK);
    actions.push((now, Action::SlowDisk { node: leader, delay, lasts: length }));
    while now < length {
        now += rng.random_range(10 * TICK..40 * TICK);
        for _ in 0..2 {
            let seed = rng.random();
            let down = rng.random_range(1..TICK);
            actions.push((now, Action::PowerCut { node: leader, seed, down }));
            now += down + rng.random_range(1..4 * TICK);
        }
    }
}

/// Leaders change so fast that entries of many terms are distributed unevenly, one message at a time (figure
/// 8 of the Raft paper).
pub(super) fn elections(
    setup: &mut Setup,
    length: Time,
    actions: &mut Actions,
    rng: &mut ChaCha8Rng,
) {
    setup.append_bytes_max = 1;
    actions.retain(|(_, action)| !action.is_fault());
    let delay_min = rng.random_range(100..TICK);
    let delay_max = delay_min + rng.random_range(100..3 * TICK);
    let link_faults = LinkFaults { delay_min, delay_max, ..LinkFaults::FAIR };
    let mut now = 20 * TICK;
    actions.push((now, Action::LinkFaults { link_faults, lasts: length }));
    while now < length {
        now += rng.random_range(TICK..15 * TICK);
        let node = rng.random_range(0..setup.nodes);
        let group = rng.random_range(0..setup.groups.len());
        let lasts = rng.random_range(TICK..40 * TICK);
        let action = match rng.random_range(0..6) {
            0..3 => Action::Isolate { node, lasts },
            3 => Action::Crash { node, down: lasts },
            4 => Action::Transfer { group, pick: rng.random_range(0..16) },
            _ => Action::Campaign { group, pick: rng.random_range(0..16) },
        };
        actions.push((now, action));
    }
}

/// A leader's disk is slow, and one write is reported as failed although all bytes were written. Other
/// entries replace the failed ones and are committed by the followers. Then the power fails before the leader
/// has them on its disk. Its recovery must not find the failed entries.
pub(super) fn failed_writes(
    setup: &mut Setup,
    length: Time,
    actions: &mut Actions,
    rng: &mut ChaCha8Rng,
) {
    setup.nodes = 3;
    for (nodes, durability) in &mut setup.groups {
        *nodes = (0..setup.nodes).collect();
        *durability = Durability::Fsync;
    }
    let producers = 3 * setup.groups.len();
    actions.retain(|(_, action)| !action.is_fault());
    let mut now = 50 * TICK;
    while now < length {
        now += rng.random_range(20 * TICK..40 * TICK);
        let node: NodeId = rng.random_range(0..setup.nodes);
        let delay = rng.random_range(10 * TICK..20 * TICK);
        let lasts = 15 * TICK;
        actions.push((now, Action::SlowDisk { node, delay, lasts }));
        let failing = now + TICK;
        actions.push((failing, Action::DiskError { node, ops: 0, written: 256, lasts: None }));
        for more in 1..=6 {
            let producer = rng.random_range(0..producers);
            let work = Action::Produce { producer, records: 1, value_bytes: 50 };
            actions.push((failing + more * TICK / 4, work));
        }
        let seed = rng.random();
        let down = rng.random_range(1..4 * TICK);
        let cut = failing + rng.random_range(2 * TICK..8 * TICK);
        actions.push((cut, Action::PowerCut { node, seed, down }));
    }
}

/// Voters of page-cache topics lose their memory twice while frames from before are still in transit. One is
/// refilled, acknowledges more, and loses that too. Then the replica that has it is isolated.
pub(super) fn forgetful_voters(
    setup: &mut Setup,
    length: Time,
    actions: &mut Actions,
    rng: &mut ChaCha8Rng,
) {
    let delay_max = rng.random_range(TICK..5 * TICK);
    let mut now = three_replicas_and_doubled_frames(setup, length, actions, delay_max);
    setup.groups.iter_mut().for_each(|(_, durability)| *durability = Durability::PageCache);
    while now < length {
        now += rng.random_range(20 * TICK..30 * TICK);
        let node: NodeId = rng.random_range(0..setup.nodes);
        let other = (node + rng.random_range(1..setup.nodes)) % setup.nodes;
        let third = setup.nodes - node - other;
        let mut cut = |at: Time| {
            let seed = rng.random();
            let down = rng.random_range(1..TICK);
            actions.push((at, Action::PowerCut { node, seed, down }));
            at + down
        };
        let first = cut(now);
        let again = cut(first + 18 * TICK);
        actions.push((first, Action::Isolate { node: third, lasts: 19 * TICK }));
        actions.push((again + TICK, Action::Isolate { node: other, lasts: 30 * TICK }));
        now = again + 30 * TICK;
    }
}

/// A former leader that was isolated returns after the others have deleted the entries that it missed. It
/// gets a snapshot that replaces its log, offered twice, and loses power before its slow disk has written it.
/// So its old log is back.
pub(super) fn forgotten_snapshots(
    setup: &mut Setup,
    length: Time,
    actions: &mut Actions,
    rng: &mut ChaCha8Rng,
) {
    let delay_max = rng.random_range(TICK / 2..TICK);
    let mut now = three_replicas_and_doubled_frames(setup, length, actions, delay_max);
    setup.groups.iter_mut().for_each(|(_, durability)| *durability = Durability::Fsync);
    setup.segment_bytes = 700;
    // The first node is the first leader of every group.
    let mut node: NodeId = 0;
    while now < length {
        let apart = rng.random_range(60 * TICK..80 * TICK);
        let mute = 5 * TICK;
        // It hears the others before they hear it, because it responds only when the new term is durable.
        for other in (0..setup.nodes).filter(|other| *other != node) {
            actions.push((
                now,
                Action::Cut { from: other, to: node, both: false, lasts: apart - mute },
            ));
            actions.push((now, Action::Cut { from: node, to: other, both: false, lasts: apart }));
        }
        now += apart;
        for group in 0..setup.groups.len() {
            for before in 1..6 {
                let at = now - before * 8 * TICK;
                actions.push((at, Action::DeleteRecords { group, permille: 1000 }));
            }
        }
        // The second offer can take twenty times as long as the first one.
        let lasts = rng.random_range(15 * TICK..30 * TICK);
        actions.push((now, Action::SlowDisk { node, delay: 20 * lasts, lasts }));
        now += lasts;
        let seed = rng.random();
        let down = rng.random_range(1..TICK);
        actions.push((now, Action::PowerCut { node, seed, down }));
        now += rng.random_range(10 * TICK..20 * TICK);
        node = (node + rng.random_range(1..setup.nodes)) % setup.nodes;
    }
}

/// An isolated leader accepts batches. Its successor lacks them, and is isolated before it has replicated
/// anything. Then the first one is elected again and commits them, so the successor must not have reported
/// them as missing.
pub(super) fn returning_leaders(
    setup: &mut Setup,
    length: Time,
    actions: &mut Actions,
    rng: &mut ChaCha8Rng,
) {
    three_replicas(setup, actions);
    let mut now = 50 * TICK;
    let lasts = rng.random_range(25 * TICK..35 * TICK);
    while now + 2 * lasts < length {
        let group = rng.random_range(0..setup.groups.len());
        actions.push((now, Action::IsolateLeaders { group, lasts }));
        for producer in 0..3 * setup.groups.len() {
            let work = Action::Produce { producer, records: 1, value_bytes: 50 };
            actions.extend([(now + TICK, work.clone()), (now + 2 * TICK, work)]);
        }
        now += 2 * lasts + rng.random_range(10 * TICK..30 * TICK);
    }
}

/// Sets up three replicas without any faults.
fn three_replicas(setup: &mut Setup, actions: &mut Actions) {
    setup.nodes = 3;
    setup.groups.iter_mut().for_each(|(nodes, _)| *nodes = (0..3).collect());
    actions.retain(|(_, action)| !action.is_fault());
}

/// Sets up three replicas whose only fault is a network that doubles frames. Returns the start time.
fn three_replicas_and_doubled_frames(
    setup: &mut Setup,
    length: Time,
    actions: &mut Actions,
    delay_max: Time,
) -> Time {
    three_replicas(setup, actions);
    let link_faults =
        LinkFaults { delay_min: 100, delay_max, loss_permille: 0, double_permille: 500 };
    let begin = 40 * TICK;
    actions.push((begin, Action::LinkFaults { link_faults, lasts: length }));
    begin
}
