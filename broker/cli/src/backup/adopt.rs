//! `vltava store adopt`: makes this cluster the only owner of its store, if that has the remote segments.

use clap::Args;
use serde_json::json;
use vltava_access::remote_loss::{LOSS_TIMEOUT, LOST_OBJECTS_MAX, MissingObjects};
use vltava_findings::text::{name, plural, printable};
use vltava_metadata::recovery::plan_id;
use vltava_remote::coordinator::Command;

use super::execute;
use crate::accept_loss::{self, AcceptLoss};
use crate::admin::{post_json, read};
use crate::pipeline::ListArgs;
use crate::{CommandError, output};

const CONSEQUENCES: &str = "After an adoption, replicas upload the objects again whose records they still \
    have. Readers stop at the other objects, until you put them back or run `vltava store accept-loss`.";

/// `vltava store adopt`.
#[derive(Debug, Args)]
pub struct AdoptArgs {
    #[command(flatten)]
    loss: AcceptLoss,
    #[command(flatten)]
    list: ListArgs,
}

pub(super) async fn run(args: &AdoptArgs) -> Result<(), CommandError> {
    let ListArgs { admin, json } = &args.list;
    let missing: Vec<MissingObjects> =
        read(admin, &post_json(admin, "/store/missing", &json!({}), LOSS_TIMEOUT).await?)?;
    // The numbers of objects change with retention, so they are no part of the id.
    let partitions: Vec<_> = missing.iter().map(|it| (&it.topic, it.partition)).collect();
    let id = plan_id(json!(partitions).to_string().as_bytes());
    if !*json && !missing.is_empty() {
        missing.iter().try_for_each(|partition| output::line(&describe(partition)))?;
        output::line(CONSEQUENCES)?;
    }
    let is_allowed = missing.is_empty() || args.loss.accepts(&id)?;
    if is_allowed {
        let path = if missing.is_empty() { "/backup" } else { "/backup?accept_loss" };
        execute(admin, path, Command::Adopt).await?;
    }
    if *json {
        output::json(&json!({ "adopted": is_allowed, "plan_id": id, "missing": missing }))?;
    } else if is_allowed {
        output::line(
            "this cluster owns the store; `vltava backup now` waits for its next restore point",
        )?;
    }
    if is_allowed {
        return Ok(());
    }
    Err(CommandError::Failed(format!(
        "nothing was changed, because the store may lack objects of {}: check store.url, and copy `data/` \
         from the old store; if no copy exists, run `{}`",
        plural(missing.len(), "partition"),
        accept_loss::command(&id)
    )))
}

fn describe(missing: &MissingObjects) -> String {
    let MissingObjects { topic, partition, objects, local_objects, error } = missing;
    let problem = if let Some(error) = error {
        format!("cannot be checked: {}", printable(error))
    } else {
        let at_least = if *objects == LOST_OBJECTS_MAX { "at least " } else { "" };
        let objects = plural(*objects, "object");
        format!("lacks {at_least}{objects}; the leader's disk has records of {local_objects}")
    };
    format!("Partition {partition} of {} {problem}.", name(topic))
}
