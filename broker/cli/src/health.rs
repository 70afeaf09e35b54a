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

impl HealthArgs {
    fn path(&self) -> &'static str {
        if self.ready { "/ready" } else { "/health" }
    }

    /// Finds the admin listener of the broker at `bootstrap`, or else what that broker waits for.
    pub(crate) async fn locate(&self, bootstrap: &str) -> Result<(), CommandError> {
        locate::set_default_for_probe(bootstrap, self.path(), TIMEOUT).await
    }
}

/// Prints `ok` and any warnings, or `ready`; problems are in the error.
pub async fn run(args: HealthArgs) -> Result<(), CommandError> {
    let response = get(&args.admin, args.path(), TIMEOUT).await?;
    let status = String::from_utf8_lossy(&response.body).trim_end().replace('\n', "; ");
    match response.status {
        200 => output::line(&status),
        _ => Err(CommandError::Failed(format!("{}: {status}", args.admin))),
    }
}
