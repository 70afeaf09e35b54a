//! `vltava serve`: runs a broker until it is stopped.
//!
//! Arguments, configuration, ports and the data directory are checked before anything is written. The ready
//! line on standard output means that clients can connect; scripts may wait for it. A signal shuts the broker
//! down cleanly, with exit status 0 ([`process`]).

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::time::{Duration, Instant};

use clap::Args;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use vltava::process::{self, StopSignals};
use vltava::start::{self, Faults, SealedTopics, StartError};
use vltava_base::resources::Resources;
use vltava_base::telemetry::logging;
use vltava_base::telemetry::logging::LogFormat;
use vltava_metadata::config::BrokerConfig;
use vltava_metadata::config::broker::{ClusterFlags, Flags, HostPort, address, host_and_port};
use vltava_metadata::config::settings::Settings;
use vltava_metadata::config::sources::{Collected, SettingsFile};
use vltava_metadata::time::short_duration_ms;
use vltava_protocol::ids::NodeId;
use vltava_security::setup;
use vltava_security::setup::Setup;
use vltava_streams::Keys;

use super::{CommandError, allocator, output};

/// The highest limit of open files on macOS when the hard limit is unlimited (`OPEN_MAX`).
const DESCRIPTORS_OF_MACOS: u64 = 10_240;
/// With a lower `memory.bytes`, a node spends CPU time to return unused memory to the system early.
const SMALL_NODE_BYTES: usize = 4 << 30;
/// How long such a node keeps an idle thread of the blocking pool, with its buffers. Idle threads get work in
/// turn, so with Tokio's ten seconds, a little work keeps all threads of a burst.
const SMALL_NODE_KEEP_ALIVE: Duration = Duration::from_millis(100);

/// What the container image sets for `--advertise-external`.
const EXTERNAL_OF_IMAGE: (&str, u16) = ("localhost", 9092);

/// Environment variables that clients and test fixtures read.
const OF_OTHER_COMMANDS: [&str; 4] =
    ["VLTAVA_BINARY", "VLTAVA_BOOTSTRAP", "VLTAVA_COMMAND_CONFIG", "VLTAVA_PASSWORD"];
const AFTER_HELP: &str = "\
`vltava settings` lists the keys. Variable VLTAVA_X_Y sets --x-y or key x.y.
Example: vltava serve --listen 0.0.0.0:9092 --set num.partitions=4";

/// `vltava serve`.
#[derive(Debug, Args)]
#[command(after_help = AFTER_HELP, mut_args(|option| option.hide_env(true)))]
pub struct ServeArgs {
    /// Data directory.
    #[arg(long, value_name = "DIR", default_value = "./vltava-data", env = "VLTAVA_DATA_DIR")]
    data_dir: PathBuf,
    /// Settings: TOML (*.toml) or Java properties.
    #[arg(long, value_name = "FILE", env = "VLTAVA_CONFIG")]
    config: Option<PathBuf>,
    /// Set a key; overrides file and environment.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    sets: Vec<String>,
    /// TLS and logins; keys in DIR or DATA-DIR/security.
    #[arg(long, value_name = "DIR", env = "VLTAVA_SECURE")]
    #[allow(clippy::option_option, reason = "the option may come without a directory")]
    secure: Option<Option<String>>,
    /// Such as warn, debug, or a filter.
    #[arg(long, value_name = "LEVEL", default_value = "info", env = "VLTAVA_LOG_LEVEL")]
    log_level: String,
    /// Log as JSON, one object per line.
    #[arg(long, env = "VLTAVA_LOG_JSON")]
    log_json: bool,
    /// Stop when standard input is closed, which happens when the parent process exits.
    #[arg(long, hide = true)]
    until_stdin_ends: bool,
    /// Address for Kafka clients; port 0 is any.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:9092", value_parser = address)]
    #[arg(env = "VLTAVA_LISTEN")]
    #[arg(help_heading = "Listeners")]
    listen: SocketAddr,
    /// Address advertised to clients; by default, the one that they used.
    #[arg(long, value_name = "HOST:PORT", value_parser = advertised, env = "VLTAVA_ADVERTISE")]
    #[arg(help_heading = "Listeners")]
    advertise: Option<Advertised>,
    /// Like --advertise, for clients outside the broker's own networks.
    #[arg(long, value_name = "HOST:PORT", value_parser = advertised)]
    #[arg(env = "VLTAVA_ADVERTISE_EXTERNAL")]
    #[arg(help_heading = "Listeners")]
    advertise_external: Option<Advertised>,
    /// Console, metrics and health checks.
    #[arg(long, value_name = "HOST:PORT|off", default_value = "127.0.0.1:9644")]
    #[arg(value_parser = admin, env = "VLTAVA_ADMIN")]
    #[arg(help_heading = "Listeners")]
    admin: Admin,
    /// REST API for records and the schema registry.
    #[arg(long, value_name = "HOST:PORT|off", default_value = "off")]
    #[arg(value_parser = admin, env = "VLTAVA_HTTP")]
    #[arg(help_heading = "Listeners")]
    http: Admin,
    /// Schema registry alone.
    #[arg(long, value_name = "HOST:PORT|off", default_value = "off")]
    #[arg(value_parser = admin, env = "VLTAVA_REGISTRY")]
    #[arg(help_heading = "Listeners")]
    registry: Admin,
    /// PostgreSQL clients.
    #[arg(long, value_name = "HOST:PORT|off", default_value = "off")]
    #[arg(value_parser = admin, env = "VLTAVA_POSTGRES")]
    #[arg(help_heading = "Listeners")]
    postgres: Admin,
    /// Encrypt the values that arrive over HTTP for these topics.
    #[arg(long, value_name = "TOPIC,...", value_delimiter = ',', requires = "http_keys")]
    #[arg(env = "VLTAVA_HTTP_SEALED")]
    #[arg(help_heading = "Listeners")]
    http_sealed: Vec<String>,
    /// Keys for --http-sealed: lines id=key, with 32 bytes in base64.
    #[arg(long, value_name = "FILE", env = "VLTAVA_HTTP_KEYS")]
    #[arg(help_heading = "Listeners")]
    http_keys: Option<PathBuf>,
    /// Id of this node.
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(i32).range(0..), env = "VLTAVA_NODE_ID")]
    #[arg(help_heading = "Cluster")]
    node_id: i32,
    /// All nodes of a new cluster, or new addresses.
    #[arg(long, value_name = "N=HOST:PORT,...", value_delimiter = ',', value_parser = peer)]
    #[arg(env = "VLTAVA_PEERS", conflicts_with = "join")]
    #[arg(help_heading = "Cluster")]
    peers: Vec<(NodeId, String)>,
    /// Nodes of a cluster to join at the first start.
    #[arg(long, value_name = "HOST:PORT,...", env = "VLTAVA_JOIN", requires = "listen_peers")]
    #[arg(help_heading = "Cluster")]
    join: Option<String>,
    /// Listen here for other nodes; by default, as in --peers.
    #[arg(long, value_name = "HOST:PORT", value_parser = address, env = "VLTAVA_LISTEN_PEERS")]
    #[arg(help_heading = "Cluster")]
    listen_peers: Option<SocketAddr>,
    /// Wait until it is safe to stop.
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = duration)]
    #[arg(env = "VLTAVA_STOP_TIMEOUT")]
    stop_timeout: Duration,
}

/// An address for clients, unless it is empty. That is how a container removes a variable of its image.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Advertised(Option<HostPort>);

/// The address of a listener, unless it is off.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Admin(Option<SocketAddr>);

/// What the programs of the tests add to the command. The binary `vltava` always uses the default.
#[derive(Debug, Default)]
pub struct TestSetup {
    pub faults: Faults,
    /// The environment variables that the program has read itself.
    pub variables: &'static [&'static str],
}

/// The configuration, and what its sources contain that the log should mention.
struct Configured {
    config: BrokerConfig,
    /// Environment variables that look like keys but are none.
    ignored: Vec<String>,
    /// Keys whose value is not the default of `--secure`.
    overridden: Vec<&'static str>,
}

/// Runs the command on a runtime with as many workers as there are cores.
pub fn run(args: &ServeArgs, test: TestSetup) -> Result<(), CommandError> {
    let begun = Instant::now();
    let setup = secure(args)?;
    let Configured { config, ignored, overridden } = configuration(args, setup.as_ref())?;
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    if Resources::memory_bytes(&config) < SMALL_NODE_BYTES {
        allocator::purge_without_delay();
        builder.thread_keep_alive(SMALL_NODE_KEEP_ALIVE);
    }
    let sealed = sealed_topics(args)?;
    let format = if args.log_json { LogFormat::Json } else { LogFormat::Text };
    let _lines = logging::init(&args.log_level, format).map_err(CommandError::failed)?;
    for variable in ignored.iter().filter(|it| !test.variables.contains(&it.as_str())) {
        tracing::warn!(variable, "ignored an environment variable that is not a configuration key");
    }
    for key in overridden {
        tracing::info!(key, "a configured value replaces the default of --secure");
    }
    raise_open_files_limit();
    let runtime = builder
        .enable_all()
        .build()
        .map_err(|error| CommandError::Io { what: "runtime".to_owned(), error })?;
    let serve: Pin<Box<dyn Future<Output = _>>> =
        Box::pin(serve(config, sealed, test.faults, begun, args, setup));
    let done = runtime.block_on(serve);
    // A thread may still read standard input.
    runtime.shutdown_background();
    done
}

/// Raises the limit of open files as far as possible. Each segment and each connection needs a descriptor,
/// and the default of a shell is 256 on macOS and 1,024 on Linux.
pub(crate) fn raise_open_files_limit() {
    let limit = getrlimit(Resource::Nofile);
    let raise = |current| setrlimit(Resource::Nofile, Rlimit { current, ..limit }).is_ok();
    let is_few = limit.current.is_some_and(|current| current < DESCRIPTORS_OF_MACOS);
    if !raise(Some(open_files_max(limit))) && is_few && !raise(Some(DESCRIPTORS_OF_MACOS)) {
        tracing::warn!("cannot raise the limit of open files");
    }
}

/// The limit of open files to ask for. macOS may accept "unlimited", but then applies a limit that it does
/// not report. A node must know its limit, to divide it between files and connections.
fn open_files_max(limit: Rlimit) -> u64 {
    limit.maximum.unwrap_or(limit.current.unwrap_or(0).max(DESCRIPTORS_OF_MACOS))
}

async fn serve(
    config: BrokerConfig,
    sealed: SealedTopics,
    faults: Faults,
    begun: Instant,
    args: &ServeArgs,
    setup: Option<Setup>,
) -> Result<(), CommandError> {
    let rejected = |error: StartError| CommandError::Failed(error.to_string());
    // Before the start, so that no signal is lost.
    let mut signals = StopSignals::take()
        .map_err(|error| CommandError::Io { what: "signals".to_owned(), error })?;
    let data_dir = config.flags.data_dir.display().to_string();
    let node_id = config.flags.node_id;
    let running = tokio::select! {
        started = start::start_with_faults(config, sealed, faults) => started.map_err(rejected)?,
        // The start may wait for other nodes.
        _ = signals.next() => return Ok(()),
    };
    let is_registered = tokio::select! {
        registered = running.registered() => registered.map(|()| true),
        _ = signals.next() => Ok(false),
    };
    if !matches!(is_registered, Ok(true)) {
        running.shutdown().await;
        return is_registered.map(drop).map_err(rejected);
    }
    if cfg!(debug_assertions) {
        tracing::info!("this is a development build; production and measurements need --release");
    }
    let admin = running.admin_addr().map_or_else(|| "off".to_owned(), |addr| addr.to_string());
    let http = running.http_addr().map_or_else(String::new, |addr| format!(" http={addr}"));
    let registry = running.registry_addr().map_or_else(String::new, |it| format!(" registry={it}"));
    let postgres = running.postgres_addr().map_or_else(String::new, |it| format!(" postgres={it}"));
    let others =
        running.kafka_listeners().skip(1).fold(String::new(), |mut others, (name, addr)| {
            let _ = write!(others, " {name}={addr}");
            others
        });
    output::line(&format!(
        "vltava ready: kafka={}{others} admin={admin}{http}{registry}{postgres} data={data_dir} node={node_id} ({}ms)",
        running.kafka_addr(),
        begun.elapsed().as_millis(),
    ))?;
    if let Some(setup) = setup.filter(|_| !args.until_stdin_ends) {
        let advertised = running.node().config.flags.advertise.clone();
        let secured = running.kafka_listeners().find(|(name, _)| *name == "SASL_SSL");
        let address = secured.map_or_else(|| running.kafka_addr(), |(_, address)| address);
        let is_anywhere = address.ip().is_unspecified();
        let own = if is_anywhere { "localhost".to_owned() } else { address.ip().to_string() };
        let (host, port) = advertised.unwrap_or((own, address.port()));
        output::lines(&instructions(&setup, &host_and_port(&host, port)))?;
    }
    let stdin_ended = stdin_ended(args.until_stdin_ends);
    process::run(running, signals, args.stop_timeout, stdin_ended).await.map_err(rejected)
}

/// Prepares certificates and the first user, if that is asked for.
fn secure(args: &ServeArgs) -> Result<Option<Setup>, CommandError> {
    let dir = match args.secure.as_ref().map(|dir| dir.as_deref()) {
        None | Some(Some("false" | "0")) => return Ok(None),
        // In the environment there is always a value.
        Some(None | Some("" | "true" | "1")) => args.data_dir.join(setup::DIR),
        Some(Some(dir)) => dir.into(),
    };
    // A directory that is rejected must stay unchanged.
    start::check_directory(&args.data_dir).map_err(CommandError::failed)?;
    let prepared = Setup::prepare(&dir);
    let what = dir.display().to_string();
    prepared.map(Some).map_err(|error| CommandError::Io { what, error })
}

/// How clients connect to a secured broker.
pub fn instructions(setup: &Setup, address: &str) -> String {
    let settings = setup.client_settings();
    let authority = setup.authority();
    let (settings, authority) = (settings.display(), authority.display());
    format!(
        "The first user is admin, with the password in {settings}
  vltava topic list --bootstrap {address} --command-config {settings}
  kafka-topics.sh --list --bootstrap-server {address} --command-config {settings}
  kcat -L -b {address} -X security.protocol=SASL_SSL -X sasl.mechanism=SCRAM-SHA-512 \\
    -X ssl.ca.location={authority} -X sasl.username=admin -X sasl.password=…
Add users with `vltava user add`, and grant them permissions with `vltava acl allow`."
    )
}

/// Returns when standard input is closed, if that should stop the broker.
async fn stdin_ended(is_awaited: bool) -> &'static str {
    if !is_awaited {
        return std::future::pending().await;
    }
    let read = || std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
    // A read error also counts as closed.
    let _ = tokio::task::spawn_blocking(read).await;
    "standard input closed"
}

fn flags(args: &ServeArgs) -> Flags {
    // The image's default is for a published port. It would send pods on other machines to themselves.
    let is_pod = std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
    let is_used = |(host, port): &HostPort| !is_pod || (host.as_str(), *port) != EXTERNAL_OF_IMAGE;
    Flags {
        node_id: NodeId(args.node_id),
        data_dir: args.data_dir.clone(),
        listen: args.listen,
        advertise: args.advertise.clone().and_then(|it| it.0),
        advertise_external: args.advertise_external.clone().and_then(|it| it.0).filter(is_used),
        admin: args.admin.0,
        http: args.http.0,
        registry: args.registry.0,
        postgres: args.postgres.0,
        cluster: ClusterFlags {
            peers: args.peers.iter().cloned().collect(),
            join: args.join.clone(),
            listen_peers: args.listen_peers,
        },
    }
}

/// Reads the file, the environment and the options.
fn configuration(args: &ServeArgs, setup: Option<&Setup>) -> Result<Configured, CommandError> {
    let reject = |error: &dyn std::fmt::Display| CommandError::Failed(error.to_string());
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
    let options = ServeArgs::augment_args(clap::Command::new("serve"));
    let is_flag = |name: &str| {
        options.get_arguments().any(|flag| flag.get_env().is_some_and(|variable| variable == name))
    };
    let environment = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        let is_key = !OF_OTHER_COMMANDS.contains(&name.as_str()) && !is_flag(&name);
        is_key.then(|| (name, value.to_string_lossy().into_owned()))
    });
    let Collected { mut settings, ignored } =
        Settings::collect(file, environment, &args.sets).map_err(|error| reject(&error))?;
    let pages = [args.admin.0, args.http.0, args.registry.0];
    let mut defaults = setup.map_or_default(|setup| setup.defaults(args.listen, &pages));
    if setup.is_some() && args.postgres.0.is_some() {
        defaults.push(("postgres.ssl.enable", "true".to_owned()));
    }
    let overridden =
        settings.set_defaults(&defaults, "--secure").map_err(|error| reject(&error))?;
    let config = BrokerConfig::new(flags(args), settings).map_err(|error| reject(&error))?;
    Ok(Configured { config, ignored, overridden })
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

fn advertised(text: &str) -> Result<Advertised, String> {
    (!text.is_empty()).then(|| host_port(text)).transpose().map(Advertised)
}

fn duration(text: &str) -> Result<Duration, String> {
    let ms = short_duration_ms(text).map_err(|error| error.to_string())?;
    Ok(Duration::from_millis(ms.unsigned_abs()))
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

/// The topics of `--http-sealed`, with the keys of `--http-keys`.
fn sealed_topics(args: &ServeArgs) -> Result<SealedTopics, CommandError> {
    let Some(path) = &args.http_keys else { return Ok(SealedTopics::new()) };
    let keys = Keys::from_file(path)
        .map_err(|error| CommandError::Failed(format!("{}: {error}", path.display())))?;
    Ok(args.http_sealed.iter().map(|topic| (topic.clone(), keys.clone())).collect())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn limit_of_open_files_is_raised_to_a_finite_one() {
        for (current, maximum, expected) in [
            (Some(1024), Some(4096), 4096),
            (Some(256), None, DESCRIPTORS_OF_MACOS),
            (None, None, DESCRIPTORS_OF_MACOS),
            (Some(60_000), None, 60_000),
        ] {
            assert_eq!(open_files_max(Rlimit { current, maximum }), expected);
        }
    }

    #[test]
    fn addresses_are_parsed() {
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
    fn help_fits_two_screens() {
        let mut cli = crate::Cli::command().term_width(80);
        let help =
            cli.try_get_matches_from_mut(["vltava", "serve", "--help"]).unwrap_err().to_string();
        assert!(help.contains("--data-dir") && help.contains("vltava settings"), "{help}");
        assert!(help.lines().all(|line| line.chars().count() <= 80), "{help}");
        assert!(help.lines().count() <= 48, "{} lines:\n{help}", help.lines().count());
    }

    /// The help states this rule instead of naming each variable.
    #[test]
    fn variables_are_named_after_their_options() {
        let serve = ServeArgs::augment_args(clap::Command::new("serve"));
        for option in serve.get_arguments().filter(|option| !option.is_hide_set()) {
            let name = option.get_long().unwrap();
            let variable = format!("VLTAVA_{}", name.replace('-', "_").to_uppercase());
            assert_eq!(option.get_env(), (name != "set").then_some(variable.as_ref()), "{name}");
        }
    }
}
