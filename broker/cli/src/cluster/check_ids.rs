//! `vltava cluster check-ids`: the check before a deployment that numbers its nodes from 0 is scaled down.
//!
//! It passes if no node responds, or it would also block the change that repairs a cluster. A node that
//! rejects the login, or has a certificate that is not trusted, has responded.

use std::io::ErrorKind;

use clap::Args;
use vltava_client::ClientError;

use crate::{ClientArgs, CommandError, output};

/// `vltava cluster check-ids`.
#[derive(Debug, Args)]
pub struct CheckIdsArgs {
    /// The number of nodes that will run, with ids from 0.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i32).range(1..))]
    below: i32,
    #[command(flatten)]
    client: ClientArgs,
}

pub(super) async fn run(args: &CheckIdsArgs) -> Result<(), CommandError> {
    // One by one, because a client reports only the error of its last address.
    for address in args.client.bootstrap.split(',') {
        let client = ClientArgs { bootstrap: address.to_owned(), ..args.client.clone() };
        match node_ids(&client).await {
            Ok(ids) => return check(ids, args.below),
            Err(error) if is_without_response(&error) => output::warn(&error.to_string()),
            Err(error) => return Err(error.into()),
        }
    }
    output::line("no node responds, so nothing was checked")
}

/// Includes the nodes that are down.
async fn node_ids(args: &ClientArgs) -> Result<Vec<i32>, ClientError> {
    let nodes = args.connect().await?.connectivity().await?.nodes;
    Ok(nodes.iter().map(|node| node.id.0).collect())
}

fn is_without_response(error: &ClientError) -> bool {
    match error {
        // TLS reports its errors as invalid data.
        ClientError::Connect { error, .. } | ClientError::Broken { error, .. } => {
            error.kind() != ErrorKind::InvalidData
        }
        _ => matches!(error, ClientError::Timeout { .. }),
    }
}

fn check(mut ids: Vec<i32>, below: i32) -> Result<(), CommandError> {
    ids.retain(|id| *id >= below);
    let Some(last) = ids.iter().max() else {
        return output::line(&format!("all node ids are below {below}"));
    };
    Err(CommandError::Failed(format!(
        "the cluster still has {}. Drain and remove each node whose id is {below} or more: \
         vltava cluster drain {last}, then vltava cluster remove {last}",
        output::nodes(&ids)
    )))
}
