//! `vltava backup expire`: deletes restore points before their retention ends.

use clap::Args;
use serde_json::json;
use vltava_access::expiry::EXPIRY_TIMEOUT;
use vltava_findings::text::{bytes, plural};
use vltava_metadata::time;
use vltava_protocol::ids::Timestamp;
use vltava_remote::coordinator::{ExpiryPlan, ExpiryRequest, Points};

use super::PointJson;
use crate::accept_loss::{self, AcceptLoss};
use crate::admin::{post_json, read};
use crate::pipeline::ListArgs;
use crate::{CommandError, output};

const CONSEQUENCES: &str = "That cannot be undone. The remote records that only these points need are deleted \
    later. A restore from these points fails, also while it copies remote records. A running backup is \
    interrupted, and starts again.";
const NONE_REMAINS: &str = "NO COMPLETE RESTORE POINT REMAINS: the cluster has no backup until `vltava backup \
    now` succeeds.";

/// `vltava backup expire`.
#[derive(Debug, Args)]
pub struct ExpireArgs {
    /// Delete the generations whose points are all before this time, which is in UTC unless it has a zone.
    #[arg(long, value_name = "TIME", value_parser = time::datetime)]
    before: Timestamp,
    #[command(flatten)]
    loss: AcceptLoss,
    #[command(flatten)]
    list: ListArgs,
}

impl ExpireArgs {
    async fn call(&self, accepted: Option<String>) -> Result<ExpiryPlan, CommandError> {
        let admin = &self.list.admin;
        let request = ExpiryRequest { before: self.before, accepted };
        read(admin, &post_json(admin, "/backup/expire", &request, EXPIRY_TIMEOUT).await?)
    }

    fn report(&self, line: &str) -> Result<(), CommandError> {
        if self.list.json { Ok(()) } else { output::line(line) }
    }
}

pub(super) async fn run(args: &ExpireArgs) -> Result<(), CommandError> {
    let plan = args.call(None).await?;
    describe(&plan).iter().try_for_each(|line| args.report(line))?;
    let is_accepted = args.loss.accepts(&plan.id)? && !is_empty(&plan);
    if is_accepted {
        if plan.newest_kept.is_none() && !args.loss.has_id() {
            return Err(CommandError::Failed(format!(
                "nothing was deleted, because no complete restore point would remain; to delete them \
                 anyway, give the id of the plan: --accept-loss {}",
                plan.id
            )));
        }
        args.call(Some(plan.id.clone())).await?;
        args.report("The plan was executed.")?;
    } else if !is_empty(&plan) {
        args.report("Nothing was changed. This command executes the plan:")?;
        args.report(&format!("  {}", accept_loss::command(&plan.id)))?;
    }
    if args.list.json {
        output::json(&json!({
            "plan_id": plan.id,
            "points": plan.expired,
            "bytes": plan.bytes,
            "newest_kept": plan.newest_kept.map(PointJson::of),
            "accepted": is_accepted,
        }))?;
    }
    Ok(())
}

fn is_empty(plan: &ExpiryPlan) -> bool {
    plan.expired.is_none() && plan.bytes == 0
}

fn describe(plan: &ExpiryPlan) -> Vec<String> {
    let mut lines = Vec::new();
    if is_empty(plan) {
        lines.push("No generation has only points before that time.".to_owned());
    } else {
        let what = plan.expired.map_or_else(|| "interrupted uploads".to_owned(), span);
        lines.push(format!("The plan deletes {what}, with {}.", bytes(plan.bytes)));
        lines.push(CONSEQUENCES.to_owned());
        lines.push(match plan.newest_kept {
            Some(id) => {
                format!("The complete point {} of {} remains.", id.serial, time::show(id.time))
            }
            None => NONE_REMAINS.to_owned(),
        });
    }
    if let Some(points) = plan.next_generation {
        lines.push(format!(
            "The oldest generation that remains has {}, which can only expire together.",
            span(points)
        ));
    }
    lines
}

fn span(Points { count, earliest, latest }: Points) -> String {
    let points = plural(count, "restore point");
    format!("{points} from {} to {}", time::show(earliest), time::show(latest))
}
