//! `vltava store accept-loss`: lets readers continue after remote segments that are missing or corrupt.

use clap::Args;
use serde_json::json;
use vltava_access::remote_loss::{
    LOSS_TIMEOUT, LOST_OBJECTS_MAX, LossCall, LossDetails, LossStep, LostObject,
};
use vltava_metadata::recovery::plan_id;
use vltava_protocol::ids::{Offset, PartitionIndex};

use crate::accept_loss::{self, AcceptLoss};
use crate::admin::{post_json, read};
use crate::pipeline::ListArgs;
use crate::{CommandError, output};

const CONSEQUENCES: &str = "These objects cannot be read. Once their loss is accepted, consumers and \
    pipelines skip their offsets without an error, also within a transaction. That cannot be undone, even \
    if an object returns, and local retention then deletes what the replicas have kept of them. \
    First start all replicas that are down, because one of them may still have the records.";
const UPLOADED: &str = "A replica that has all records of an object, and its key, uploads it again, so \
    repeat this command in a minute. `vltava doctor` says why an upload fails.";
const NEVER_UPLOADED: &str =
    "Without their key, the records on the disks will never be uploaded again.";
const SAVE: &str = "Running replicas still have records of these objects. Copy them to another topic before \
    you accept the loss, or they will be deleted: read the partition from the first offset that a node has. \
    Only the leader serves them. To make that node the leader, reassign the partition to the same nodes with \
    that one first, and run `vltava cluster balance`. Do not drain or replace such a node.";
const STORED: &str = "the loss of an object whose key is lost can be accepted only after you have moved \
    it out of the store. Move only the listed objects, and repeat the command without --accept-loss";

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
        let admin = &self.list.admin;
        let partition = PartitionIndex(self.partition);
        let call = LossCall { topic: self.topic.clone(), partition, step };
        read(admin, &post_json(admin, "/store/loss", &call, LOSS_TIMEOUT).await?)
    }

    fn report(&self, line: &str) -> Result<(), CommandError> {
        if self.list.json { Ok(()) } else { output::line(line) }
    }
}

pub(super) async fn run(args: &LossArgs) -> Result<(), CommandError> {
    let objects = args.call(LossStep::Plan(args.offset.map(Offset))).await?;
    let id = plan_id(json!(objects).to_string().as_bytes());
    objects.iter().try_for_each(|object| args.report(&describe(object)))?;
    if objects.len() == LOST_OBJECTS_MAX {
        args.report("There may be more objects than fit into one plan.")?;
    }
    args.report(if objects.is_empty() {
        "No object is missing, or known to be corrupt."
    } else {
        CONSEQUENCES
    })?;
    advice(&objects).into_iter().try_for_each(|line| args.report(line))?;
    let (stored, bad): (Vec<_>, Vec<_>) =
        objects.iter().partition(|it| it.details.get().is_some_and(|it| it.is_stored));
    let is_accepted = args.loss.accepts(&id)?;
    if is_accepted {
        for &&LostObject { first_offset: first, last_offset: last, .. } in &bad {
            args.call(LossStep::Accept(first, last)).await?;
            args.report(&format!("Readers now skip offsets {first} to {last}."))?;
        }
    } else if !bad.is_empty() {
        args.report(
            "Nothing was changed. If no copy can be put back, this command executes the plan:",
        )?;
        args.report(&format!("  {}", accept_loss::command(&id)))?;
    }
    if !stored.is_empty() {
        if is_accepted {
            return Err(CommandError::failed(STORED));
        }
        args.report(&format!("note: {STORED}"))?;
    }
    if args.list.json {
        output::json(&json!({ "plan_id": id, "objects": objects, "accepted": is_accepted }))?;
    }
    Ok(())
}

fn describe(object: &LostObject) -> String {
    let LostObject { name, first_offset, last_offset, is_local, details } = object;
    let mut parts = vec![format!("offsets {first_offset} to {last_offset}: {name}")];
    if let Some(LossDetails { replicas, missing_key, is_stored }) = details.get() {
        parts.extend(missing_key.iter().map(|key| format!("its key {key} is missing")));
        parts.extend(is_stored.then(|| "it is still in the store".to_owned()));
        for (node, first) in replicas {
            parts.push(format!("node {node} has its records from offset {first}"));
        }
    } else if *is_local {
        parts.push("the leader has records of it".to_owned());
    }
    parts.join("; ")
}

/// What becomes of the records that running replicas have of these objects, and how to save them.
fn advice(objects: &[LostObject]) -> Vec<&'static str> {
    let is_kept = |it: &&LostObject| {
        it.is_local || it.details.get().is_some_and(|it| !it.replicas.is_empty())
    };
    let lacks_key = |it: &LostObject| it.details.get().is_some_and(|it| it.missing_key.is_some());
    let mut kept = objects.iter().filter(is_kept);
    let lines = [
        kept.clone().next().map(|_| SAVE),
        kept.clone().any(lacks_key).then_some(NEVER_UPLOADED),
        kept.any(|it| !lacks_key(it)).then_some(UPLOADED),
    ];
    lines.into_iter().flatten().collect()
}
