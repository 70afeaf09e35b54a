//! The command line.
//!
//! Every command prints its result on standard output: tables by default, JSON with `--json`. If it fails,
//! it prints one line on standard error and exits with status 1; a usage error exits with status 2. A command
//! on several items tries all of them, prints those that succeeded, and reports the first failure. One that
//! has waited for some seconds says on standard error what it waits for ([`waiting`]).

mod accept_loss;
pub mod acl;
pub mod admin;
pub mod alert;
mod allocator;
pub mod audit;
pub mod backup;
pub mod cluster;
pub mod completion;
pub mod config;
pub mod consume;
pub mod dev_cluster;
#[cfg(test)]
mod docs;
pub mod doctor;
pub mod find;
pub mod group;
pub mod health;
pub mod log;
pub mod mirror;
pub mod output;
pub mod pipeline;
pub mod produce;
pub mod progress;
pub mod quota;
pub mod restore;
pub mod schema;
pub mod security;
pub mod serve;
pub mod settings;
mod skipped;
pub mod sql;
pub mod topic;
pub mod txn;
pub mod user;
pub mod worker;

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::Duration;

use clap::{Args, CommandFactory, Parser, Subcommand};
use vltava_access::schemas::RegistryError;
use vltava_client::security::ClientSecurity;
use vltava_client::{Client, ClientError, waiting};

/// The broker that clients try first when none is given.
pub const DEFAULT_BOOTSTRAP: &str = "127.0.0.1:9092";

/// A Kafka-compatible broker cluster and stream runtime in one binary.
#[derive(Debug, Parser)]
#[command(name = "vltava", version, max_term_width = 100)]
#[command(after_help = "Examples:
  vltava serve                                   # one broker, data in ./vltava-data
  vltava topic create rivers --partitions 4
  echo 'prague:bridges' | vltava produce rivers --key-separator :
  vltava consume rivers --from-beginning
  vltava consume rivers --group maps             # as a member of a consumer group
  vltava group describe maps                     # members, committed offsets and lag

Exit status: 0 on success, 1 on failure (standard error says why), 2 if the command line is invalid.")]
struct Cli {
    /// Kafka client properties for TLS and the login.
    #[arg(long, value_name = "FILE", env = "VLTAVA_COMMAND_CONFIG", global = true)]
    command_config: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a broker.
    Serve(Box<serve::ServeArgs>),
    /// Run a test cluster of several brokers on this machine.
    DevCluster(dev_cluster::DevClusterArgs),
    /// Run a node of `dev-cluster --control`, which starts this command itself.
    #[command(hide = true)]
    DevNode,
    /// Show, add, drain and remove the nodes of a cluster, and recover lost partitions.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Create, list, describe, explain, alter and delete topics.
    #[command(subcommand)]
    Topic(topic::TopicCommand),
    /// Diagnose a cluster: what is wrong, what causes it, and how to fix it.
    Doctor(doctor::DoctorArgs),
    /// Mute findings, and end or list mutes.
    #[command(subcommand)]
    Alert(alert::AlertCommand),
    /// Search all topics for records that contain a text.
    Find(find::FindArgs),
    /// Write lines, CSV or JSON lines from standard input or a file to a topic.
    Produce(produce::ProduceArgs),
    /// Print the records of a topic.
    Consume(consume::ConsumeArgs),
    /// List, describe, explain and delete consumer groups, and reset their offsets.
    #[command(subcommand)]
    Group(group::GroupCommand),
    /// List, describe and abort the transactions of producers.
    #[command(subcommand)]
    Txn(txn::TxnCommand),
    /// List, show, check, register, delete and import the schemas of records.
    #[command(subcommand)]
    Schema(schema::SchemaCommand),
    /// Copy topics from a running Kafka cluster, with their offsets and the committed offsets of its groups.
    Mirror(mirror::MirrorArgs),
    /// Take, list and verify the restore points of a cluster.
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Restore a backup into a new cluster.
    #[command(subcommand)]
    Restore(restore::RestoreCommand),
    /// Adopt the object store, or accept the loss of objects.
    #[command(subcommand)]
    Store(backup::StoreCommand),
    /// Query topics and create pipelines with SQL.
    Sql(sql::SqlArgs),
    /// Show, control and query the pipelines that run inside brokers.
    #[command(subcommand)]
    Pipeline(pipeline::PipelineCommand),
    /// Create, list, describe, delete and try workers: the HTTP handlers that pipelines call.
    #[command(subcommand)]
    Worker(worker::WorkerCommand),
    /// Show and change the configuration of topics, brokers and groups.
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// List the configuration keys with their defaults and meanings. Needs no running broker.
    Settings(settings::SettingsArgs),
    /// Add, list and delete the users who can log in.
    #[command(subcommand)]
    User(user::UserCommand),
    /// Show and change the permissions of users (ACLs).
    #[command(subcommand)]
    Acl(acl::AclCommand),
    /// Set, delete, list and explain the quotas of users, client ids and addresses.
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// Change the secret and the certificate authority of a cluster, and issue client certificates.
    #[command(subcommand)]
    Security(security::SecurityCommand),
    /// Show the audit log: changes, logins and data access.
    Audit(audit::AuditArgs),
    /// Check whether a broker is healthy.
    Health(health::HealthArgs),
    /// Inspect and repair the log files of a data directory, and salvage their records.
    #[command(subcommand)]
    Log(log::LogCommand),
    /// Print a shell completion script.
    Completion(completion::CompletionArgs),
}

/// Options of all commands that connect to a cluster.
#[derive(Clone, Debug, Args)]
pub struct ClientArgs {
    /// Bootstrap brokers, separated by commas.
    #[arg(long, value_name = "HOST:PORT", default_value = DEFAULT_BOOTSTRAP)]
    #[arg(env = "VLTAVA_BOOTSTRAP", alias = "bootstrap-server")]
    pub bootstrap: String,
    /// Timeout of each request, in milliseconds.
    #[arg(long, value_name = "MS", default_value_t = 30_000, value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    pub request_timeout: u64,
    /// Print JSON instead of tables.
    #[arg(long)]
    pub json: bool,
}

impl ClientArgs {
    /// Connects to the cluster. A broker that does not reach all nodes misses leaders, and may have old
    /// metadata. So the command continues with a better connected one, or else warns.
    pub async fn connect(&self) -> Result<Client, ClientError> {
        let mut client = self.connect_directly().await?;
        let mut connectivity = match client.connectivity().await {
            Err(ClientError::Unsupported { .. }) => return Ok(client),
            connectivity => connectivity?,
        };
        if connectivity.unreachable.is_empty() {
            return Ok(client);
        }
        let first = client.bootstrap().to_owned();
        let unreachable = connectivity.unreachable.clone();
        // Waiting for a node that is down would delay every command.
        let asks_all = connectivity.is_in_minority();
        let is_asked = |node| asks_all || !unreachable.contains(&node);
        let better = client.ask_other_nodes(&mut connectivity, is_asked).await;
        let problem = format!("{first} cannot reach {}", output::nodes(&unreachable));
        if let Some(node) = better {
            output::warn(&format!("{problem}; using node {node} instead"));
        }
        if connectivity.is_in_minority() {
            output::warn(&format!(
                "{problem}, half of the nodes or more; responses may be out of date"
            ));
        }
        Ok(client)
    }

    /// Connects to the broker that was given, and to no other.
    pub async fn connect_directly(&self) -> Result<Client, ClientError> {
        let timeout = Duration::from_millis(self.request_timeout);
        Client::connect_with(&self.bootstrap, timeout, security().clone()).await
    }
}

/// The credentials and the trusted certificates of this command. Set once, from `--command-config`.
static SECURITY: OnceLock<ClientSecurity> = OnceLock::new();

/// The credentials and the trusted certificates of this command, from `--command-config`.
pub fn security() -> &'static ClientSecurity {
    SECURITY.get_or_init(ClientSecurity::default)
}

fn read_security(path: &Path) -> Result<ClientSecurity, CommandError> {
    let what = path.display().to_string();
    let text = std::fs::read_to_string(path);
    let text = text.map_err(|error| CommandError::Io { what: what.clone(), error })?;
    let read = ClientSecurity::from_properties(&text);
    let read = read.map_err(|error| CommandError::Failed(format!("{what}: {error}")))?;
    if !read.ignored().is_empty() {
        output::warn(&format!("{what}: these settings are ignored: {}", read.ignored().join(", ")));
    }
    Ok(read)
}

/// Why a command failed, in one line.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Registry(#[from] RegistryError),
    #[error("{what}: {error}")]
    Io {
        /// The file or stream.
        what: String,
        error: std::io::Error,
    },
    /// Several items failed.
    #[error("{first} (and {more} more)")]
    Several {
        first: ClientError,
        /// The number of other failures.
        more: usize,
    },
    /// The command line is invalid in a way that its parser cannot detect. The exit status is 2.
    #[error("{0}")]
    Usage(String),
    /// The command could not do its work, or found a problem.
    #[error("{0}")]
    Failed(String),
    /// A result was printed, but it lacks something. The exit status is 3.
    #[error("{0}")]
    Incomplete(String),
    /// The command has printed the reason itself, because it needs several lines.
    #[error("the command has failed")]
    Reported,
    /// As with `vltava … | head`; not reported.
    #[error("standard output was closed")]
    OutputClosed,
}

impl CommandError {
    /// A failure with this reason.
    pub fn failed(reason: impl std::fmt::Display) -> Self {
        Self::Failed(reason.to_string())
    }

    /// A failure to write to standard output.
    pub fn output(error: std::io::Error) -> Self {
        match error.kind() {
            std::io::ErrorKind::BrokenPipe => Self::OutputClosed,
            _ => Self::Io { what: "standard output".to_owned(), error },
        }
    }
}

/// Returns the values of the successful items, and one error for all that failed.
pub fn split_results<T>(
    results: impl IntoIterator<Item = Result<T, ClientError>>,
) -> (Vec<T>, Result<(), CommandError>) {
    let mut done = Vec::new();
    let mut failed = Vec::new();
    for result in results {
        match result {
            Ok(one) => done.push(one),
            Err(error) => failed.push(error),
        }
    }
    let more = failed.len().saturating_sub(1);
    let failed = match failed.into_iter().next() {
        None => Ok(()),
        Some(only) if more == 0 => Err(only.into()),
        Some(first) => Err(CommandError::Several { first, more }),
    };
    (done, failed)
}

/// Runs the command that the arguments of this process name.
pub fn main() -> ExitCode {
    main_with(serve::TestSetup::default())
}

/// Like [`main`], for the programs of the tests.
pub fn main_with(test: serve::TestSetup) -> ExitCode {
    let mut cli = Cli::parse();
    // A broker may be about to create the file that the environment names.
    let is_broker =
        matches!(cli.command, Command::Serve(_) | Command::DevCluster(_) | Command::DevNode);
    if let Some(path) = cli.command_config.as_ref().filter(|_| !is_broker) {
        match read_security(path) {
            Ok(security) => drop(SECURITY.set(security)),
            Err(error) => return fail(&error),
        }
    }
    if !is_broker
        && let Some(bootstrap) = admin::locate::bootstrap_of(&Cli::command().get_matches())
    {
        let located = match &cli.command {
            Command::Health(args) => run(args.locate(&bootstrap)),
            _ => run(admin::locate::set_default(&bootstrap)),
        };
        if let Err(error) = located {
            return fail(&error);
        }
        // `--admin` has another default now.
        cli = Cli::parse();
    }
    let done = match cli.command {
        Command::Serve(args) => serve::run(&args, test),
        Command::DevCluster(args) => run(dev_cluster::run(args)),
        Command::DevNode => dev_cluster::node::run(),
        Command::Cluster(command) => run(cluster::run(command)),
        Command::Doctor(args) => run(doctor::run(args)),
        Command::Alert(command) => run(alert::run(command)),
        Command::Find(args) => run(find::run(args)),
        Command::Topic(command) => run(topic::run(command)),
        Command::Produce(args) => run(produce::run(args)),
        Command::Consume(args) => run(consume::run(args)),
        Command::Group(command) => run(group::run(command)),
        Command::Config(command) => run(config::run(command)),
        Command::Pipeline(command) => run(pipeline::run(command)),
        Command::Worker(command) => run(worker::run(command)),
        Command::Sql(args) => run(sql::run(args)),
        Command::Txn(command) => run(txn::run(command)),
        Command::Schema(command) => run(schema::run(command)),
        Command::Mirror(args) => run(mirror::run(args)),
        Command::Backup(command) => run(backup::run(command)),
        Command::Restore(command) => run(restore::run(command)),
        Command::Store(command) => run(backup::run_store(command)),
        Command::Quota(command) => run(quota::run(command)),
        Command::User(command) => run(user::run(command)),
        Command::Acl(command) => run(acl::run(command)),
        Command::Security(command) => run(security::run(command)),
        Command::Audit(args) => run(audit::run(args)),
        Command::Health(args) => run(health::run(args)),
        Command::Settings(args) => settings::run(&args),
        Command::Log(command) => log::run(&command),
        Command::Completion(args) => completion::run(&args, Cli::command()),
    };
    match done {
        Ok(()) | Err(CommandError::OutputClosed) => ExitCode::SUCCESS,
        Err(CommandError::Reported) => ExitCode::FAILURE,
        Err(error) => fail(&error),
    }
}

/// Prints the reason on standard error, in one line, and returns the exit status.
fn fail(error: &CommandError) -> ExitCode {
    output::warn(&error.to_string().replace('\n', " "));
    match error {
        CommandError::Usage(_) => ExitCode::from(2),
        CommandError::Incomplete(_) => ExitCode::from(3),
        _ => ExitCode::FAILURE,
    }
}

/// Runs a client command on a small runtime. The future is boxed, or tokio would be compiled again for each
/// command.
fn run(command: impl Future<Output = Result<(), CommandError>>) -> Result<(), CommandError> {
    waiting::report_to(output::warn);
    let command: Pin<Box<dyn Future<Output = _> + '_>> = Box::pin(command);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| CommandError::Io { what: "runtime".to_owned(), error })?;
    let done = runtime.block_on(command);
    // Does not wait for a thread that is blocked on standard input.
    runtime.shutdown_background();
    done
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_definitions_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn arguments_are_parsed() {
        for line in [
            "vltava topic create t --partitions 3 --config retention.ms=5 --config a=b",
            "vltava dev-cluster 3 --data-dir d --port 19092 --set log.durability=page-cache",
            "vltava serve --node-id 1 --peers 1=a:1,2=b:1,3=c:1",
            "vltava serve --node-id 4 --join a:1 --listen-peers 127.0.0.1:0",
            "vltava cluster status --json",
            "vltava cluster drain 3",
            "vltava cluster recover --topics t,u --accept-loss",
            "vltava cluster resume-retention --accept-loss 0123",
            "vltava log salvage d --topic t --from-offset 0 --partition 2",
            "vltava doctor --json",
            "vltava alert mute --group billing --for 2h",
            "vltava alert unmute --rule GroupStuck",
            "vltava find order-17 --topic orders --since 2h",
            "vltava find --key order-17",
            "vltava topic list --json",
            "vltava topic describe",
            "vltava topic describe t",
            "vltava topic explain t --admin 127.0.0.1:1",
            "vltava topic delete t --bootstrap 127.0.0.1:1",
            "vltava produce t --key-separator : --header a=b --acks all --compression zstd",
            "vltava produce t --file t.csv --key-field id --timestamp-field at --null NA",
            "vltava produce t --format csv --delimiter tab --text zip --skip-bad-rows --from-line 7",
            "vltava consume t --from-beginning --max-messages 3",
            "vltava consume t --partition 0 --offset 17 --format json",
            "vltava consume t --group g --from-beginning --commit-interval 100",
            "vltava topic create t u --validate-only",
            "vltava topic alter t --partitions 3 --config a=b --delete-config c",
            "vltava config describe topic t --all",
            "vltava config describe cluster --key a",
            "vltava config alter broker 1 --set a=b --delete c --append d=e --subtract f=g",
            "vltava group list --state empty --type classic",
            "vltava group describe",
            "vltava group describe g h",
            "vltava group reset-offsets g --topic t:0,1 --topic u --to-earliest --dry-run",
            "vltava group reset-offsets g --all-topics --shift-by -5 --execute",
            "vltava group reset-offsets g --topic t --to-datetime 2026-11-24T18:30:00",
            "vltava group reset-offsets g --topic t --by-duration PT1H",
            "vltava group reset-offsets g --from-file plan.csv --execute",
            "vltava group delete-offsets g --topic t",
            "vltava group delete g h",
            "vltava health --admin 127.0.0.1:1",
            "vltava txn list --open --json",
            "vltava mirror --from a:1,b:1 --topics orders,shop-* --until-in-sync",
            "vltava txn describe billing-1",
            "vltava txn abort billing-1 billing-2",
            "vltava user add ada --command-config admin.properties",
            "vltava user delete ada bob",
            "vltava acl allow User:ada read,write --topic orders*",
            "vltava acl deny User:* all --cluster --host 10.0.0.1",
            "vltava acl explain User:ada read --group g",
            "vltava log dump a.log b.log --records --json",
            "vltava backup now --full --admin 127.0.0.1:1",
            "vltava backup verify --from s3://a --endpoint http://b --ca-file c --json",
            "vltava restore start --from /a --at 2026-11-24 --topics t,u --accept-incomplete",
            "vltava restore status --wait",
            "vltava store adopt",
            "vltava store accept-loss orders 0 --offset 7 --accept-loss",
            "vltava completion zsh",
            "vltava sql",
            "vltava sql a.sql b.sql --yes --json --admin 127.0.0.1:1",
            "vltava sql try a.sql --last 5 --expect a.jsonl --admin 127.0.0.1:1",
            "vltava settings retention --scope topic --json",
            "vltava schema show --id 17",
            "vltava schema check s a.proto --version 1 --reference b.proto=b@2",
            "vltava schema compatibility s --set full_transitive",
            "vltava schema mode --set import --force",
        ] {
            Cli::try_parse_from(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for line in [
            "vltava",
            "vltava serve --peers a:1",
            "vltava serve --join a:1",
            "vltava dev-cluster 0",
            "vltava cluster recover --topics t --metadata",
            "vltava log salvage d --topic t",
            "vltava dev-cluster --control --secure",
            "vltava topic create",
            "vltava topic create t --partitions 0",
            "vltava acl allow User:ada read",
            "vltava acl allow User:ada fly --topic t",
            "vltava produce t --acks 2",
            "vltava produce t --compression rar",
            "vltava produce t --header novalue",
            "vltava produce t --delimiter ::",
            "vltava produce t --key-separator : --key-field id",
            "vltava consume t --offset soon",
            "vltava consume t --from-beginning --offset 5",
            "vltava consume t --group g --partition 1",
            "vltava consume t --commit-interval 100",
            "vltava topic alter t",
            "vltava config describe topic",
            "vltava config alter topic t",
            "vltava config describe planet t",
            "vltava group reset-offsets g --topic t",
            "vltava group reset-offsets g --to-earliest",
            "vltava group reset-offsets g --topic t --to-earliest --to-latest",
            "vltava group reset-offsets g --topic t --from-file plan.csv",
            "vltava group reset-offsets g --topic t --to-datetime soon",
            "vltava group reset-offsets g --topic t --to-latest --execute --dry-run",
            "vltava group delete",
            "vltava completion fortran",
            "vltava sql a.sql -c x",
            "vltava sql try a.sql --yes",
            "vltava sql a.sql --expect a.jsonl",
            "vltava schema show",
            "vltava schema delete s --yes",
            "vltava schema compatibility s --set full --unset",
            "vltava produce t --raw --subject s",
        ] {
            assert!(Cli::try_parse_from(line.split(' ')).is_err(), "{line}");
        }
    }
}
