//! `vltava cluster finalize`: raises the cluster version to the newest one that any node supports. The
//! cluster rejects that unless all of them do, so a forgotten node is an error, and not "nothing to do".

use clap::Args;
use serde_json::json;
use vltava_metadata::version::FEATURE;

use crate::{ClientArgs, CommandError, output};

/// `vltava cluster finalize`.
#[derive(Debug, Args)]
pub struct FinalizeArgs {
    /// Only check that all nodes are running and support the new version.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) async fn run(args: &FinalizeArgs) -> Result<(), CommandError> {
    let mut client = args.client.connect().await?;
    let mut nodes = Vec::new();
    for (node, levels) in client.feature_levels(FEATURE).await? {
        let levels = levels.map_err(|error| {
            CommandError::Failed(format!(
                "cannot get the version of node {node}: {error}. All nodes must be running. Nothing \
                 was changed"
            ))
        })?;
        nodes.push((node, levels));
    }
    // A node may not have applied the latest version yet.
    let before = nodes.iter().filter_map(|(_, it)| it.finalized).max();
    let before =
        before.ok_or_else(|| CommandError::Failed("the cluster has not started yet".into()))?;
    let newest = nodes.iter().map(|(_, it)| it.supported).fold(before, Ord::max);
    if !args.client.json {
        let rows = nodes.iter().map(|(node, it)| vec![node.to_string(), it.supported.to_string()]);
        output::table(&["NODE", "SUPPORTS"], rows.collect())?;
    }
    if newest > before {
        match client.upgrade_feature(FEATURE, newest, args.dry_run).await {
            Err(error) if !args.dry_run && error.is_transient() => {
                return Err(CommandError::Failed(format!(
                    "{error}. The outcome is unknown, so nodes may already reject an older \
                     release: repeat the command when all nodes are running"
                )));
            }
            result => result?,
        }
    }
    if args.client.json {
        let version = if args.dry_run { before } else { newest };
        return output::json(&json!({ "before": before, "version": version, "supported": newest }));
    }
    output::line(&if newest == before {
        format!("the cluster has version {before}, and no node supports a newer one")
    } else if args.dry_run {
        format!(
            "the cluster has version {before}, and can be finalized to {newest}; nothing was changed"
        )
    } else {
        format!("finalized the cluster version from {before} to {newest}")
    })
}
