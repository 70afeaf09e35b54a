//! `vltava topic explain`: shows what retention and compaction will remove next.

use std::time::Duration;

use clap::Args;
use serde::Deserialize;
use serde_json::Value;

use crate::admin::{get, locate, percent_encoded, read};
use crate::{CommandError, output};

/// Longer than a broker waits for the other ones.
const TIMEOUT: Duration = Duration::from_secs(15);

/// `vltava topic explain`.
#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// Name of the topic.
    name: String,
    /// Admin listener of any broker. `VLTAVA_BOOTSTRAP` changes the default.
    #[arg(long, value_name = "HOST:PORT", default_value = locate::default_address())]
    admin: String,
    /// Print JSON instead of text.
    #[arg(long)]
    json: bool,
}

/// The sentences in the console's description of a topic. `--json` prints the whole description.
#[derive(Deserialize)]
struct Explanation {
    mirror: Option<Vec<String>>,
    cleanup: Option<Vec<String>>,
}

pub(super) async fn run(args: ExplainArgs) -> Result<(), CommandError> {
    let path = format!("/console/api/topics/{}", percent_encoded(&args.name));
    let response = get(&args.admin, &path, TIMEOUT).await?;
    if args.json {
        return output::json(&read::<Value>(&args.admin, &response)?);
    }
    let Explanation { mirror, cleanup } = read(&args.admin, &response)?;
    [mirror, cleanup].iter().flatten().flatten().try_for_each(|sentence| output::line(sentence))
}
