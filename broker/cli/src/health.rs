//! `vltava health`: a probe for containers and service managers.

use std::time::Duration;

use clap::Args;

use super::{CommandError, output};
use crate::admin::{get, locate};

const TIMEOUT: Duration = Duration::from_secs(5);

/// `vltava health`.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  vltava health --admin 127.0.0.1:9644")]
pub struct HealthArgs {
    /// Admin listener of the broker. `VLTAVA_BOOTSTRAP` changes the default.
    #[arg(long, value_name = "HOST:PORT", default_value = locate::default_address())]
    admin: String,
    /// Check only whether this node has started and caught up.
    #[arg(long)]
    ready: bool,
}

/// Prints `ok` and any warnings, or `ready`; problems are in the error.
pub async fn run(args: HealthArgs) -> Result<(), CommandError> {
    let path = if args.ready { "/ready" } else { "/health" };
    let response = get(&args.admin, path, TIMEOUT).await?;
    let status = String::from_utf8_lossy(&response.body).trim_end().replace('\n', "; ");
    match response.status {
        200 => output::line(&status),
        _ => Err(CommandError::Failed(format!("{}: {status}", args.admin))),
    }
}
