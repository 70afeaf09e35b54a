//! `vltava store accept-loss`: lets readers continue after remote segments that are missing or corrupt.

use clap::Args;
use serde_json::json;
use vltava_metadata::recovery::plan_id;
use vltava_node::access::remote_loss::{
    LOSS_TIMEOUT, LOST_OBJECTS_MAX, LossCall, LossStep, LostObject,
};
use vltava_protocol::ids::{Offset, PartitionIndex};

use crate::accept_loss::{self, AcceptLoss};
use crate::admin::{post_json, read};
use crate::pipeline::ListArgs;
use crate::{CommandError, output};

const CONSEQUENCES: &str = "These objects are missing or corrupt. Once their loss is accepted, consumers and \
    pipelines skip their offsets without an error, also within a transaction. That cannot be undone, even \
    if an object returns, and local retention then deletes what the replicas have kept of them. \
    First start all replicas that are down, because one of them may still have the records.";

/// `vltava store accept-loss`.
#[derive(Debug, Args)]
pub struct LossArgs {
    /// Name of the topic.
    topic: String,
    /// Index of the partition.
    partition: i32,
    /// Also verify the content of the object with this offset. Other objects are only listed, unless the
    /// partition's leader has failed to read them.
    #[arg(long)]
    offset: Option<i64>,
    #[command(flatten)]
    loss: AcceptLoss,
    #[command(flatten)]
    list: ListArgs,
}

impl LossArgs {
    async fn call(&self, step: LossStep) -> Result<Vec<LostObject>, CommandError> {
        let (admin, partition) = (&self.list.admin, PartitionIndex(self.partition));
        let call = LossCall { topic: self.topic.clone(), partition, step };
        read(admin, &post_json(admin, "/store/loss", &call, LOSS_TIMEOUT).await?)
    }

    fn report(&self, line: &str) -> Result<(), CommandError> {
        if self.list.json { Ok(()) } else { output::line(line) }
    }
}

pub(super) async fn run(args: &LossArgs) -> Result<(), CommandError> {
    let objects = args.call(LossStep::Plan(args.offset.map(Offset))).await?;
    let id = plan_id(objects.iter().map(|it| it.name.as_str()).collect::<String>().as_bytes());
    for LostObject { name, first_offset, last_offset, is_local } in &objects {
        let local = if *is_local {
            " (the leader has records of it: wait for their upload, or copy them)"
        } else {
            ""
        };
        args.report(&format!("offsets {first_offset} to {last_offset}: {name}{local}"))?;
    }
    if objects.len() == LOST_OBJECTS_MAX {
        args.report("There may be more objects than fit into one plan.")?;
    }
    args.report(if objects.is_empty() {
        "No object is missing, or known to be corrupt."
    } else {
        CONSEQUENCES
    })?;
    let is_accepted = args.loss.accepts(&id)?;
    if is_accepted {
        for &LostObject { first_offset: first, last_offset: last, .. } in &objects {
            args.call(LossStep::Accept(first, last)).await?;
            args.report(&format!("Readers now skip offsets {first} to {last}."))?;
        }
    } else if !objects.is_empty() {
        args.report(
            "Nothing was changed. If no copy can be put back, this command executes the plan:",
        )?;
        args.report(&format!("  {}", accept_loss::command(&id)))?;
    }
    if args.list.json {
        output::json(&json!({ "plan_id": id, "objects": objects, "accepted": is_accepted }))?;
    }
    Ok(())
}
