//! `vltava serve`: runs a broker until it is stopped.
//!
//! Arguments, configuration, ports and the data directory are checked before anything is written. The ready
//! line on standard output means that clients can connect; scripts may wait for it. A signal shuts the broker
//! down cleanly, with exit status 0 ([`process`]).

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::time::Instant;

use clap::Args;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use vltava::process::{self, StopSignals};
use vltava::start::{self, SealedTopics, StartError};
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::broker::{BROKER_KEYS, ClusterFlags, Flags, HostPort, address};
use vltava_metadata::config::settings::Settings;
use vltava_metadata::config::sources::{Collected, SettingsFile};
use vltava_metadata::version::NEWEST_VARIABLE;
use vltava_node::clock::CLOCK_AHEAD_VARIABLE;
use vltava_node::log_dir::BOOT_ID_VARIABLE;
use vltava_node::security::setup;
use vltava_node::security::setup::Setup;
use vltava_node::telemetry::logging;
use vltava_node::telemetry::logging::LogFormat;
use vltava_protocol::ids::NodeId;
use vltava_streams::Keys;

use super::{CommandError, output};

/// What macOS gives a process that may have any number of descriptors (`OPEN_MAX`).
const DESCRIPTORS_OF_MACOS: u64 = 10_240;

/// Environment variables that clients read.
const OF_OTHER_COMMANDS: [&str; 3] =
    ["VLTAVA_BOOTSTRAP", "VLTAVA_COMMAND_CONFIG", "VLTAVA_PASSWORD"];
/// Command lines that work.
const EXAMPLES: &str = "Examples:
  vltava serve
  vltava serve --data-dir /var/lib/vltava --listen 0.0.0.0:9092 --advertise broker.example:9092
  vltava serve --set num.partitions=4 --set log.durability=page-cache";

/// `vltava serve`.
#[derive(Debug, Args)]
#[command(after_help = short_help(), after_long_help = long_help())]
pub struct ServeArgs {
    /// Configuration file: TOML if its name ends in .toml, otherwise Java properties.
    #[arg(long, value_name = "FILE", env = "VLTAVA_CONFIG")]
    config: Option<PathBuf>,
    /// Data directory. It is created if missing.
    #[arg(long, value_name = "DIR", default_value = "./vltava-data", env = "VLTAVA_DATA_DIR")]
    data_dir: PathBuf,
    /// Address to listen on for Kafka clients. Port 0 picks a free port.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9092", value_parser = address)]
    #[arg(env = "VLTAVA_LISTEN")]
    listen: SocketAddr,
    /// Address that clients are told to connect to. By default, the one that they already use.
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port, env = "VLTAVA_ADVERTISE")]
    advertise: Option<HostPort>,
    /// Like --advertise, but only for clients outside the broker's own networks, such as those that use a
    /// published container port.
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    #[arg(env = "VLTAVA_ADVERTISE_EXTERNAL")]
    advertise_external: Option<HostPort>,
    /// Address of the admin listener, for the console, metrics and health checks, or off.
    #[arg(long, value_name = "HOST:PORT|off", default_value = "127.0.0.1:9644")]
    #[arg(value_parser = admin, env = "VLTAVA_ADMIN")]
    admin: Admin,
    /// Address of the REST API for records, or off.
    #[arg(long, value_name = "HOST:PORT|off", default_value = "off")]
    #[arg(value_parser = admin, env = "VLTAVA_HTTP")]
    http: Admin,
    /// Encrypt values that arrive over HTTP for these topics before they are written to disk.
    #[arg(long, value_name = "TOPIC,...", value_delimiter = ',', requires = "http_keys")]
    #[arg(env = "VLTAVA_HTTP_SEALED")]
    http_sealed: Vec<String>,
    /// Keys for --http-sealed: lines `id=key`, with 32 bytes in base64. `vltava consume --keys` decrypts
    /// the values.
    #[arg(long, value_name = "FILE", env = "VLTAVA_HTTP_KEYS")]
    http_keys: Option<PathBuf>,
    /// Use TLS and a login for everything. Certificates and the first user are created in DIR, with client
    /// settings for --command-config. By default, DIR is `security` in the data directory.
    #[arg(long, value_name = "DIR", env = "VLTAVA_SECURE")]
    #[allow(clippy::option_option, reason = "the option may come without a directory")]
    secure: Option<Option<String>>,
    /// Id of this node.
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(i32).range(0..), env = "VLTAVA_NODE_ID")]
    node_id: i32,
    /// All nodes that form a new cluster, including this one, and their addresses for each other. Ignored
    /// once the cluster exists.
    #[arg(long, value_name = "N=HOST:PORT,...", value_delimiter = ',', value_parser = peer)]
    #[arg(env = "VLTAVA_PEERS", conflicts_with = "join")]
    peers: Vec<(NodeId, String)>,
    /// Join a running cluster, through the --listen-peers or --peers address of any of its nodes.
    #[arg(long, value_name = "HOST:PORT", env = "VLTAVA_JOIN", requires = "listen_peers")]
    join: Option<String>,
    /// Address to listen on for other nodes, if --peers does not contain this node.
    #[arg(long, value_name = "HOST:PORT", value_parser = address, env = "VLTAVA_LISTEN_PEERS")]
    listen_peers: Option<SocketAddr>,
    /// Stop when standard input is closed, which happens when the parent process exits.
    #[arg(long, hide = true)]
    until_stdin_ends: bool,
    /// Set a configuration key. Can be repeated. Overrides the file and the environment.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    sets: Vec<String>,
    /// Log level: off, error, warn, info, debug, trace, or a filter.
    #[arg(long, value_name = "LEVEL", default_value = "info", env = "VLTAVA_LOG_LEVEL")]
    log_level: String,
    /// Log as JSON, one object per line.
    #[arg(long, env = "VLTAVA_LOG_JSON")]
    log_json: bool,
}

/// The address of a listener, unless it is off.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Admin(Option<SocketAddr>);

/// Runs the command on a runtime with as many workers as there are cores.
pub fn run(args: &ServeArgs) -> Result<(), CommandError> {
    let begun = Instant::now();
    let setup = secure(args)?;
    let (config, ignored) = configuration(args, setup.as_ref())?;
    let sealed = sealed_topics(args)?;
    let format = if args.log_json { LogFormat::Json } else { LogFormat::Text };
    let _lines = logging::init(&args.log_level, format)
        .map_err(|error| CommandError::Argument(error.to_string()))?;
    for variable in ignored {
        tracing::warn!(variable, "ignored an environment variable that is not a configuration key");
    }
    take_descriptors();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|error| CommandError::Io { what: "runtime".to_owned(), error })?;
    let serve: Pin<Box<dyn Future<Output = _>>> =
        Box::pin(serve(config, sealed, begun, args.until_stdin_ends, setup));
    let done = runtime.block_on(serve);
    // A thread may still read standard input.
    runtime.shutdown_background();
    done
}

/// Raises the limit of open files as far as possible. Each segment and each connection needs a descriptor,
/// and the default of a shell is 256 on macOS and 1,024 on Linux.
fn take_descriptors() {
    let limit = getrlimit(Resource::Nofile);
    let raise = |current| setrlimit(Resource::Nofile, Rlimit { current, ..limit }).is_ok();
    let is_few = limit.current.is_some_and(|current| current < DESCRIPTORS_OF_MACOS);
    if !raise(limit.maximum) && is_few && !raise(Some(DESCRIPTORS_OF_MACOS)) {
        tracing::warn!("cannot raise the limit of open files");
    }
}

async fn serve(
    config: BrokerConfig,
    sealed: SealedTopics,
    begun: Instant,
    until_stdin_ends: bool,
    setup: Option<Setup>,
) -> Result<(), CommandError> {
    let refused = |error: StartError| CommandError::Argument(error.to_string());
    // Before the start, so that no signal is lost.
    let mut signals = StopSignals::take()
        .map_err(|error| CommandError::Io { what: "signals".to_owned(), error })?;
    let data_dir = config.flags.data_dir.display().to_string();
    let node_id = config.flags.node_id;
    let running = tokio::select! {
        started = start::start(config, sealed) => started.map_err(refused)?,
        // The start may wait for other nodes.
        _ = signals.next() => return Ok(()),
    };
    let is_registered = tokio::select! {
        registered = running.registered() => registered.map(|()| true),
        _ = signals.next() => Ok(false),
    };
    if !matches!(is_registered, Ok(true)) {
        running.shutdown().await;
        return is_registered.map(drop).map_err(refused);
    }
    let admin = running.admin_addr().map_or_else(|| "off".to_owned(), |addr| addr.to_string());
    let http = running.http_addr().map_or_else(String::new, |addr| format!(" http={addr}"));
    let others =
        running.kafka_listeners().skip(1).fold(String::new(), |mut others, (name, addr)| {
            let _ = write!(others, " {name}={addr}");
            others
        });
    output::line(&format!(
        "vltava ready: kafka={}{others} admin={admin}{http} data={data_dir} node={node_id} ({}ms)",
        running.kafka_addr(),
        begun.elapsed().as_millis(),
    ))?;
    if let Some(setup) = setup.filter(|_| !until_stdin_ends) {
        let advertised = running.node().config.flags.advertise.clone();
        let secured = running.kafka_listeners().find(|(name, _)| *name == "SASL_SSL");
        let address = secured.map_or_else(|| running.kafka_addr(), |(_, address)| address);
        let is_anywhere = address.ip().is_unspecified();
        let own = if is_anywhere { "localhost".to_owned() } else { address.ip().to_string() };
        let (host, port) = advertised.unwrap_or((own, address.port()));
        output::line(&instructions(&setup, &format!("{host}:{port}")))?;
    }
    process::run(running, signals, stdin_ended(until_stdin_ends)).await.map_err(refused)
}

/// Prepares certificates and the first user, if that is asked for.
fn secure(args: &ServeArgs) -> Result<Option<Setup>, CommandError> {
    let dir = match args.secure.as_ref().map(|dir| dir.as_deref()) {
        None | Some(Some("false" | "0")) => return Ok(None),
        // In the environment there is always a value.
        Some(None | Some("" | "true" | "1")) => args.data_dir.join(setup::DIR),
        Some(Some(dir)) => dir.into(),
    };
    let advertised = args.advertise.iter().chain(&args.advertise_external);
    let listened = Some(args.listen.ip()).filter(|ip| !ip.is_unspecified());
    let hosts = advertised.map(|(host, _)| host.clone()).chain(listened.map(|ip| ip.to_string()));
    let prepared = Setup::prepare(&dir, &hosts.collect::<Vec<_>>());
    let what = dir.display().to_string();
    prepared.map(Some).map_err(|error| CommandError::Io { what, error })
}

/// How clients connect to a secured broker.
pub fn instructions(setup: &Setup, address: &str) -> String {
    let (settings, authority) = (setup.client_settings(), setup.authority());
    let (settings, authority) = (settings.display(), authority.display());
    format!(
        "The first user is admin, with the password in {settings}
  vltava topic list --bootstrap {address} --command-config {settings}
  kafka-topics.sh --list --bootstrap-server {address} --command-config {settings}
  kcat -L -b {address} -X security.protocol=SASL_SSL -X sasl.mechanism=SCRAM-SHA-512 \\
    -X ssl.ca.location={authority} -X sasl.username=admin -X sasl.password=…
Add users with `vltava user add`, and give them rights with `vltava acl allow`."
    )
}

/// Returns when standard input is closed, if that should stop the broker.
async fn stdin_ended(is_awaited: bool) -> &'static str {
    if !is_awaited {
        return std::future::pending().await;
    }
    let read = || std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
    // An error is an end, too.
    let _ = tokio::task::spawn_blocking(read).await;
    "standard input closed"
}

/// The configuration, and environment variables that look like keys but are none.
fn configuration(
    args: &ServeArgs,
    setup: Option<&Setup>,
) -> Result<(BrokerConfig, Vec<String>), CommandError> {
    let refuse = |error: &dyn std::fmt::Display| CommandError::Argument(error.to_string());
    let file = match &args.config {
        None => None,
        Some(path) => {
            let name = path.display().to_string();
            let text = std::fs::read_to_string(path)
                .map_err(|error| CommandError::Io { what: name.clone(), error })?;
            Some((name, text))
        }
    };
    let file = file.as_ref().map(|(path, text)| SettingsFile { path, text });
    let flags = ServeArgs::augment_args(clap::Command::new("serve"));
    let is_flag = |name: &str| {
        flags.get_arguments().any(|flag| flag.get_env().is_some_and(|variable| variable == name))
    };
    let environment = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        let for_tests = [BOOT_ID_VARIABLE, CLOCK_AHEAD_VARIABLE, NEWEST_VARIABLE];
        let others = for_tests.iter().chain(&OF_OTHER_COMMANDS);
        let is_key = !others.copied().any(|other| other == name) && !is_flag(&name);
        is_key.then(|| (name, value.to_string_lossy().into_owned()))
    });
    let secured =
        setup.iter().flat_map(|setup| setup.sets(args.listen, &[args.admin.0, args.http.0]));
    // They override it.
    let sets: Vec<String> = secured.chain(args.sets.iter().cloned()).collect();
    let Collected { settings, ignored } =
        Settings::collect(file, environment, &sets).map_err(|error| refuse(&error))?;
    let flags = Flags {
        node_id: NodeId(args.node_id),
        data_dir: args.data_dir.clone(),
        listen: args.listen,
        advertise: args.advertise.clone(),
        advertise_external: args.advertise_external.clone(),
        admin: args.admin.0,
        http: args.http.0,
        cluster: ClusterFlags {
            peers: args.peers.iter().cloned().collect(),
            join: args.join.clone(),
            listen_peers: args.listen_peers,
        },
    };
    let config = BrokerConfig::new(flags, settings).map_err(|error| refuse(&error))?;
    Ok((config, ignored))
}

/// Parses `N=HOST:PORT`.
fn peer(text: &str) -> Result<(NodeId, String), String> {
    let (node, address) = text.split_once('=').ok_or("expected N=HOST:PORT")?;
    let node = node.parse().ok().filter(|node| *node >= 0).ok_or("invalid node id")?;
    host_port(address).map(|_| (NodeId(node), address.to_owned()))
}

fn admin(text: &str) -> Result<Admin, String> {
    if text == "off" { Ok(Admin(None)) } else { address(text).map(|addr| Admin(Some(addr))) }
}

/// Parses an address to advertise. It need not resolve on this machine.
fn host_port(text: &str) -> Result<HostPort, String> {
    let (host, port) = text.rsplit_once(':').ok_or("expected HOST:PORT")?;
    let port = port.parse().ok().filter(|&port| port > 0).ok_or("invalid port")?;
    let host = host.trim_start_matches('[').trim_end_matches(']');
    if host.is_empty() {
        return Err("missing host".to_owned());
    }
    Ok((host.to_owned(), port))
}

fn short_help() -> String {
    format!(
        "{EXAMPLES}\n\nConfiguration keys can be set with --set, in a file (--config) or in the environment\n\
         (VLTAVA_NUM_PARTITIONS=4). `vltava serve --help` lists them."
    )
}

/// All keys with their defaults, from the table that also parses them.
fn long_help() -> String {
    let mut help = format!(
        "{EXAMPLES}\n\nConfiguration keys, for --set KEY=VALUE, the file (--config) and the environment \
         (VLTAVA_NUM_PARTITIONS=4):\n"
    );
    for key in BROKER_KEYS.iter().filter(|key| !key.internal && key.flag.is_none()) {
        let default =
            key.default.map_or("not set", |text| if text.is_empty() { "''" } else { text });
        let (name, allowed, text) = (key.name, key.allowed(), key.text());
        let _ = write!(help, "\n  {name}  [{default}]  {allowed}\n      {text}\n");
    }
    help
}

/// The topics of `--http-sealed`, with the keys of `--http-keys`.
fn sealed_topics(args: &ServeArgs) -> Result<SealedTopics, CommandError> {
    let Some(path) = &args.http_keys else { return Ok(SealedTopics::new()) };
    let keys = Keys::from_file(path)
        .map_err(|error| CommandError::Argument(format!("{}: {error}", path.display())))?;
    Ok(args.http_sealed.iter().map(|topic| (topic.clone(), keys.clone())).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read() {
        assert_eq!(address("127.0.0.1:9092"), Ok("127.0.0.1:9092".parse().unwrap()));
        assert!(address("localhost:9092").unwrap().ip().is_loopback());
        assert!(address("9092").is_err());
        assert_eq!(admin("off"), Ok(Admin(None)));
        assert_eq!(host_port("broker.example:9092"), Ok(("broker.example".into(), 9092)));
        assert_eq!(host_port("[::1]:9092"), Ok(("::1".into(), 9092)));
        for bad in ["broker", "broker:", ":9092", "broker:0", "broker:99999"] {
            assert!(host_port(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_help_lists_every_key_with_its_default() {
        let help = long_help();
        assert!(help.contains("num.partitions  [1]  int >= 1\n"), "{help}");
        assert!(help.contains("log.durability  [fsync]  fsync|page-cache\n"));
        assert!(!help.contains("node.id"), "set by a flag");
        assert!(help.contains("It has no effect: "), "{help}");
    }
}
