//! `vltava mirror`: the command line of [`vltava_mirror`].

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use vltava_client::Client;
use vltava_mirror::{Endpoint, MirrorError, Options, Selection};

use super::{ClientArgs, CommandError, read_security};

/// `vltava mirror`.
#[derive(Debug, Args)]
#[command(after_help = "To migrate to this cluster:
  1. Run the mirror until it says \"following\" or \"in sync\". Let it run.
  2. Stop the producers. Once the mirror says \"in sync\", start them here.
  3. Stop the consumers. If it says \"in sync\" five seconds later, start them here.

Records keep their offsets, timestamps and headers. Records of aborted transactions are left out.
A topic that exists here is only filled if it is empty or a copy. Its settings are never changed.
A group that has committed offsets on this cluster keeps them. Delete it to copy them again.

With --acls, a rule that is removed from the source is removed from the target too. Passwords
cannot be copied: with --acls or --quotas, the mirror lists the users that need one.

If the source has the topic _schemas of a schema registry, that is copied too. Run
`vltava schema follow` before step 1, and `vltava schema lead` when the producers are stopped.

To migrate away, copy with --to, and follow the same steps. The other cluster assigns its own
offsets, so the offsets that groups have committed are translated.

Examples:
  vltava mirror --from kafka-1:9092 --topics orders,payments
  vltava mirror --from kafka-1:9093 --other-config kafka.properties --topics '*' --acls --quotas
  vltava mirror --from kafka-1:9092 --topics 'shop-*' --except 'shop-test-*' --until-in-sync
  vltava mirror --to kafka-1:9092 --topics orders")]
pub struct MirrorArgs {
    /// Brokers of the cluster to copy from, separated by commas.
    #[arg(long, value_name = "HOST:PORT", required_unless_present = "to")]
    from: Option<String>,
    /// Brokers of the cluster to copy to, instead of --from.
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
    /// Copy the committed offsets of these groups only, instead of all. A name may end with *.
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    groups: Option<Vec<String>>,
    /// Also copy the ACLs, except those that allow access to other topics.
    #[arg(long)]
    acls: bool,
    /// Also copy the quotas of users, client ids and addresses.
    #[arg(long)]
    quotas: bool,
    /// Exit once all records that existed at the start are copied.
    #[arg(long)]
    until_in_sync: bool,
    #[command(flatten)]
    client: ClientArgs,
}

pub async fn run(args: MirrorArgs) -> Result<(), CommandError> {
    let security = args.other_config.as_deref().map(read_security).transpose()?.unwrap_or_default();
    let MirrorArgs { client, acls, quotas, until_in_sync, .. } = args;
    let json = client.json;
    let is_outbound = args.to.is_some();
    let timeout = Duration::from_millis(client.request_timeout);
    let brokers = args.from.or(args.to).expect("one of them is required");
    let other = Endpoint::new(brokers.clone(), move || async move {
        Client::connect_with(&brokers, timeout, security).await
    });
    let this =
        Endpoint::new(client.bootstrap.clone(), move || async move { client.connect().await });
    let (source, target) = if is_outbound { (this, other) } else { (other, this) };
    let topics = Selection::new(&args.topics, &args.except);
    let groups = args.groups.map(|groups| Selection::new(&groups, &[]));
    let options =
        Options { source, target, is_outbound, topics, groups, acls, quotas, until_in_sync, json };
    Box::pin(vltava_mirror::run(options)).await.map_err(|error| match error {
        MirrorError::Client(error) => error.into(),
        MirrorError::Failed(reason) => CommandError::Failed(reason),
        MirrorError::Output(error) => CommandError::output(error),
    })
}
