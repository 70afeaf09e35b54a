//! `vltava mirror`: copies topics from a running Kafka cluster with their offsets, and the positions of its
//! consumer groups. Clients can then switch to this cluster and continue where they were. The other direction
//! works too, but then the offsets may differ (`mirror/renumber.rs`).
//!
//! The mirror has no local state: it resumes at the end of the copy, so it can be restarted at any time.
//! Workers copy the records (`work`), one task copies the positions (`groups`) and reports to the target
//! (`report`), and the main task polls the source and prints the progress (`monitor`).

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use parking_lot::Mutex;

use vltava_client::security::ClientSecurity;
use vltava_client::{Client, ClientError};

use super::{ClientArgs, CommandError, read_security};
use groups::GroupStatus;
use monitor::Monitor;
use renumber::Tables;
use topics::Selection;
use work::Work;

mod copy;
mod groups;
mod monitor;
mod progress;
mod renumber;
mod report;
mod resume;
mod settings;
mod topics;
mod work;

/// How often the end offsets of the source are read, and the positions of groups are copied.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the last copy of the positions may take when the mirror exits.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// `vltava mirror`.
#[derive(Debug, Args)]
#[command(after_help = "To migrate to this cluster:
  1. Run the mirror until it says \"following\" or \"in sync\". Let it run.
  2. Stop the producers. Once the mirror says \"in sync\", start them here.
  3. Stop the consumers, and start them here. They continue at their positions.

Records keep their offsets, timestamps and headers. Records of aborted transactions are left out.
A group that has committed offsets on this cluster keeps them. Delete it to copy them again.

To migrate away, copy with --to, and take the same steps. The other cluster assigns its own
offsets, so the positions of groups are translated.

Examples:
  vltava mirror --from kafka-1:9092 --topics orders,payments
  vltava mirror --from kafka-1:9093 --other-config kafka.properties --topics '*'
  vltava mirror --from kafka-1:9092 --topics 'shop-*' --except 'shop-test-*' --until-in-sync
  vltava mirror --to kafka-1:9092 --topics orders")]
pub struct MirrorArgs {
    /// Brokers of the cluster to copy from, separated by commas.
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "to")]
    from: Option<String>,
    /// Brokers of a cluster to copy to instead.
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "from")]
    to: Option<String>,
    /// Client settings for the other cluster: a properties file, as Kafka's tools use it.
    #[arg(long, value_name = "FILE")]
    other_config: Option<PathBuf>,
    /// The topics to copy, separated by commas. A name may end with *.
    #[arg(long, required = true, value_delimiter = ',', value_name = "NAMES")]
    topics: Vec<String>,
    /// Topics not to copy. A name may end with *.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    except: Vec<String>,
    /// Exit once all records that existed at the start are copied.
    #[arg(long)]
    until_in_sync: bool,
    #[command(flatten)]
    client: ClientArgs,
}

/// The source and the target. One is this cluster (`--bootstrap`), the other one may be any Kafka cluster.
#[derive(Clone, Debug)]
struct Clusters {
    this: ClientArgs,
    /// The brokers of the other cluster.
    other: String,
    other_security: ClientSecurity,
    /// The offset translation, if the other cluster is the target.
    tables: Option<Tables>,
}

impl Clusters {
    /// Whether the other cluster is the target.
    fn is_outbound(&self) -> bool {
        self.tables.is_some()
    }

    async fn source(&self) -> Result<Client, ClientError> {
        if self.is_outbound() { self.this.connect().await } else { self.other().await }
    }

    async fn target(&self) -> Result<Client, ClientError> {
        if self.is_outbound() { self.other().await } else { self.this.connect().await }
    }

    fn source_name(&self) -> &str {
        if self.is_outbound() { &self.this.bootstrap } else { &self.other }
    }

    fn target_name(&self) -> &str {
        if self.is_outbound() { &self.other } else { &self.this.bootstrap }
    }

    async fn other(&self) -> Result<Client, ClientError> {
        let timeout = Duration::from_millis(self.this.request_timeout);
        Client::connect_with(&self.other, timeout, self.other_security.clone()).await
    }
}

pub async fn run(args: MirrorArgs) -> Result<(), CommandError> {
    let other_security = match &args.other_config {
        Some(path) => read_security(path)?,
        None => ClientSecurity::default(),
    };
    let tables = args.to.is_some().then(Tables::default);
    let other = args.from.or(args.to).expect("one of them is required");
    let clusters = Clusters { this: args.client, other, other_security, tables };
    let id = async |mut client: Client| {
        Ok::<_, ClientError>(client.cluster(Some(&[]), false).await?.cluster_id)
    };
    let mut source = clusters.source().await?;
    let (from, to) = (id(clusters.source().await?).await?, id(clusters.target().await?).await?);
    if from.is_some() && from == to {
        let reason = "--from, --to and --bootstrap are addresses of the same cluster";
        return Err(CommandError::Failed(reason.to_owned()));
    }
    let selection = Selection::new(&args.topics, &args.except);
    let topics = selection.topics(&mut source).await?;
    selection.check(&topics, clusters.source_name())?;
    let work = Work::new(clusters.clone());
    work.update_topics(topics);
    let mut workers = work.start();
    let group_status = Arc::new(Mutex::new(GroupStatus::default()));
    let groups = tokio::spawn(report::run(work.clone(), group_status.clone()));
    let monitor = Monitor { selection, work: &work, source: Some(source), group_status };
    let done = tokio::select! {
        done = monitor.run(args.until_in_sync) => done,
        Some(Err(panic)) = workers.join_next() => Err(CommandError::failed(panic)),
    };
    work.end();
    while workers.join_next().await.is_some() {}
    tokio::time::timeout(SHUTDOWN_TIMEOUT, groups).await.ok();
    done
}
