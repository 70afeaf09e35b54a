//! `vltava cluster explain`: explains problems, and shows the progress of moves.

use std::collections::HashMap;
use std::time::Duration;

use vltava_client::Client;
use vltava_client::cluster::Move;
use vltava_client::connectivity::Connectivity;
use vltava_findings::text::plural;
use vltava_protocol::ids::NodeId;

use super::status::Status;
use crate::{ClientArgs, CommandError, output};

/// Time between the two measurements that give the rate of a move.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// Moves that are listed.
const SHOWN_MAX: usize = 10;

/// How much of its partition a new replica has, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MoveProgress {
    has: u64,
    of: u64,
}

pub(super) async fn run(args: &ClientArgs) -> Result<(), CommandError> {
    let mut client = args.connect_directly().await?;
    let status = Status::of(&mut client).await?;
    status.findings().iter().try_for_each(|finding| output::line(finding))?;
    let moves = &status.moves;
    let connectivity = &status.connectivity;
    if moves.is_empty() {
        return status.finish();
    }
    let before = progress(&mut client, connectivity, moves).await;
    tokio::time::sleep(SAMPLE_INTERVAL).await;
    let now = progress(&mut client, connectivity, moves).await;
    for (moving, (before, now)) in moves.iter().zip(before.iter().zip(&now)).take(SHOWN_MAX) {
        let down: Vec<_> =
            moving.nodes.iter().copied().filter(|it| !connectivity.is_up(*it)).collect();
        output::line(&sentence(moving, &down, *before, *now))?;
    }
    if moves.len() > SHOWN_MAX {
        output::line(&format!("Not shown: {}.", plural(moves.len() - SHOWN_MAX, "more move")))?;
    }
    Ok(())
}

/// How far the new replicas of each move are.
async fn progress(
    client: &mut Client,
    connectivity: &Connectivity,
    moves: &[Move],
) -> Vec<MoveProgress> {
    let mut sizes = HashMap::new();
    for node in moves.iter().flat_map(|it| &it.nodes) {
        if !sizes.contains_key(node) && connectivity.responses.contains_key(node) {
            // A node that does not respond shows no progress.
            sizes.insert(*node, client.replica_sizes(*node).await.unwrap_or_default());
        }
    }
    let of = |moving: &Move| {
        let key = (moving.topic.clone(), moving.partition);
        let size = |node: &NodeId| {
            sizes.get(node).and_then(|it| it.get(&key)).copied().unwrap_or_default()
        };
        let of = moving.nodes.iter().map(size).max().unwrap_or_default();
        MoveProgress { has: moving.adding.iter().map(size).min().unwrap_or(of), of }
    };
    moves.iter().map(of).collect()
}

fn sentence(moving: &Move, down: &[NodeId], before: MoveProgress, now: MoveProgress) -> String {
    let Move { topic, partition, adding, removing, .. } = moving;
    let to = adding.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let what = format!("{topic}-{partition}");
    if let Some(node) = down.iter().find(|node| adding.contains(node)) {
        return format!("{what} waits for node {node}, which is down.");
    }
    // After a move was changed, `adding` lacks the replicas that it had added before.
    let staying = down.iter().find(|node| !removing.contains(node));
    let hint = staying
        .map_or_else(String::new, |node| format!(" It may wait for node {node}, which is down."));
    if adding.is_empty() {
        return format!("{what} removes old replicas.{hint}");
    }
    let left = now.of.saturating_sub(now.has);
    let rate = now.has.saturating_sub(before.has) / SAMPLE_INTERVAL.as_secs();
    let when = match (left, rate) {
        (0, _) => "almost done".to_owned(),
        (_, 0) if now.has == 0 => "progress is visible only at the end".to_owned(),
        (_, 0) => "no progress".to_owned(),
        (left, rate) => format!("about {} s left", left.div_ceil(rate)),
    };
    let mib = |bytes: u64| bytes.div_ceil(1 << 20);
    format!("{what} moves to node {to}: {} of {} MiB, {when}.{hint}", mib(now.has), mib(now.of))
}

#[cfg(test)]
mod tests {
    use vltava_protocol::ids::PartitionIndex;

    use super::*;

    #[test]
    fn moves_show_their_progress() {
        let moving = |adding: &[i32]| Move {
            topic: "orders".into(),
            partition: PartitionIndex(3),
            nodes: vec![NodeId(1), NodeId(4), NodeId(2)],
            adding: adding.iter().copied().map(NodeId).collect(),
            removing: vec![NodeId(2)],
        };
        let progress = |mib: u64| MoveProgress { has: mib << 20, of: 100 << 20 };
        for (adding, before, now, expected) in [
            (&[4][..], 10, 20, "orders-3 moves to node 4: 20 of 100 MiB, about 16 s left."),
            (&[4], 20, 20, "orders-3 moves to node 4: 20 of 100 MiB, no progress."),
            (
                &[4],
                0,
                0,
                "orders-3 moves to node 4: 0 of 100 MiB, progress is visible only at the end.",
            ),
            (&[4], 90, 100, "orders-3 moves to node 4: 100 of 100 MiB, almost done."),
            (&[], 0, 0, "orders-3 removes old replicas."),
        ] {
            assert_eq!(sentence(&moving(adding), &[], progress(before), progress(now)), expected);
        }
        for (down, end) in [
            (1, "almost done. It may wait for node 1, which is down."),
            (2, "almost done."),
            (4, "orders-3 waits for node 4, which is down."),
        ] {
            let text = sentence(&moving(&[4]), &[NodeId(down)], progress(100), progress(100));
            assert!(text.ends_with(end), "{text}");
        }
    }
}
