//! The broker as a child process: started on a free port, ready when it prints its ready line, stopped by its
//! process id.
//!
//! A dropped [`Broker`] kills its process and removes its data directory. If the test fails, the end of
//! the broker's standard error is in its report.

use std::ffi::OsStr;
use std::fs::File;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;

use super::{Failed, MemoryPeak, Process, Tested, child, paths, process, report, until};

/// How long a broker may take from its start to its ready line.
const READY_DEADLINE: Duration = Duration::from_mins(1);
/// How long a broker may take to stop after SIGTERM.
const STOP_DEADLINE: Duration = Duration::from_secs(30);
/// Ports for brokers that keep theirs after a restart. They are below Linux's ephemeral range, so no outgoing
/// connection of a client takes the port while the broker is down.
const STABLE_PORTS: std::ops::Range<u16> = 16_384..32_000;

/// The address of an existing broker that the tests use instead of their own: `VLTAVA_TEST_BOOTSTRAP`.
pub fn external() -> Option<String> {
    std::env::var("VLTAVA_TEST_BOOTSTRAP").ok().filter(|address| !address.is_empty())
}

/// Whether a program that otherwise takes only options was started as the broker or one of its commands. So
/// one binary is enough.
pub fn is_asked_for() -> bool {
    std::env::args().nth(1).is_some_and(|argument| !argument.starts_with('-'))
}

/// How to start a broker.
#[derive(Debug, Clone)]
pub struct BrokerOptions {
    binary: PathBuf,
    /// Runs instead of `binary`.
    substitute: Option<PathBuf>,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    data_dir: Option<PathBuf>,
    listen: String,
    admin: String,
    /// A program and its arguments, which prepares the process and then executes the binary.
    launcher: Vec<String>,
    /// Replaces the default deadlines for its start and its stop.
    deadline: Option<Duration>,
    memory_peak: Option<MemoryPeak>,
    is_sampling_paused: bool,
}

impl BrokerOptions {
    /// The binary under test with default options: a free port and a new data directory.
    pub fn new(binary: impl AsRef<Path>) -> Self {
        BrokerOptions {
            binary: binary.as_ref().into(),
            substitute: None,
            arguments: Vec::new(),
            environment: Vec::new(),
            data_dir: None,
            listen: "127.0.0.1:0".into(),
            admin: "127.0.0.1:0".into(),
            launcher: Vec::new(),
            deadline: None,
            memory_peak: None,
            is_sampling_paused: false,
        }
    }

    /// Adds `--set key=value`.
    #[must_use]
    pub fn set(mut self, key: &str, value: &str) -> Self {
        self.arguments.extend(["--set".into(), format!("{key}={value}")]);
        self
    }

    /// Records the peak of the anonymous memory of each process, from its start to its end.
    #[must_use]
    pub fn sample_memory(mut self, peak: &MemoryPeak) -> Self {
        self.memory_peak = Some(peak.clone());
        self
    }

    /// Whether [`sample_memory`](Self::sample_memory) omits the processes that start from now on.
    #[must_use]
    pub fn pause_sampling(mut self, is_paused: bool) -> Self {
        self.is_sampling_paused = is_paused;
        self
    }

    /// Adds an argument.
    #[must_use]
    pub fn argument(mut self, argument: &str) -> Self {
        self.arguments.push(argument.into());
        self
    }

    /// Whether this argument was added.
    pub fn has_argument(&self, argument: &str) -> bool {
        self.arguments.iter().any(|it| it == argument)
    }

    /// Sets an environment variable of the broker.
    #[must_use]
    pub fn environment(self, name: &str, value: &str) -> Self {
        let mut options = self.without_environment(name);
        options.environment.push((name.into(), value.into()));
        options
    }

    /// Removes an environment variable of the broker.
    #[must_use]
    pub fn without_environment(mut self, name: &str) -> Self {
        self.environment.retain(|(known, _)| known != name);
        self
    }

    /// Runs another binary, such as that of an earlier release. `None` returns to the binary under test.
    #[must_use]
    pub fn substitute(mut self, binary: Option<PathBuf>) -> Self {
        self.substitute = binary;
        self
    }

    /// Uses a directory of the caller, which is not deleted with the broker.
    #[must_use]
    pub fn data_dir(mut self, path: &Path) -> Self {
        self.data_dir = Some(path.into());
        self
    }

    /// Uses this address for the admin listener, so that a test knows it before the ready line, or `off`.
    #[must_use]
    pub fn admin(mut self, address: &str) -> Self {
        self.admin = address.into();
        self
    }

    /// Opens the PostgreSQL port on a free port, which [`Broker::postgres`] returns.
    #[must_use]
    pub fn postgres(self) -> Self {
        self.argument("--postgres").argument("127.0.0.1:0")
    }

    /// Waits this long for the broker to become ready, and to stop.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = Some(deadline);
        self
    }

    /// Runs the broker on a host of a test network, and listens there.
    #[must_use]
    pub fn on_host(mut self, namespace: String, listen: String) -> Self {
        self.launcher = vec!["ip".into(), "netns".into(), "exec".into(), namespace];
        self.listen = listen;
        self
    }

    /// Runs these shell commands in the broker's process before it starts, for example `ulimit`.
    #[must_use]
    pub fn after_shell(mut self, commands: &str) -> Self {
        self.launcher = vec!["sh".into(), "-c".into(), format!("{commands}\nexec \"$0\" \"$@\"")];
        self
    }

    /// Adds listeners with a login, and an authorizer. Clients of the plain one may do everything.
    #[must_use]
    pub fn secured(self) -> Self {
        self.argument("--secure").with_listeners(["127.0.0.1:0"; 3])
    }

    /// Like [`secured`](Self::secured), at fixed addresses and with the keys in a shared directory.
    #[must_use]
    pub fn secured_at(mut self, addresses: &Addresses, keys: &Path) -> Self {
        let Addresses { plain, login, tls, admin, .. } = addresses;
        (self.listen, self.admin) = (plain.clone(), admin.clone());
        let keys = keys.display().to_string();
        self.argument("--secure").argument(&keys).with_listeners([plain, login, tls])
    }

    fn with_listeners(self, [plain, login, tls]: [&str; 3]) -> Self {
        let listeners = format!("PLAINTEXT://{plain},SASL_PLAINTEXT://{login},SASL_SSL://{tls}");
        self.set("listeners", &listeners).set("super.users", "User:admin;User:ANONYMOUS")
    }

    /// Joins the cluster of the node at `member`, instead of what earlier options say.
    #[must_use]
    pub fn joining(mut self, member: &str, listen_peers: &str) -> Self {
        let is_replaced = |it: &String| ["--peers", "--join", "--listen-peers"].contains(&&**it);
        while let Some(at) = self.arguments.iter().position(is_replaced) {
            self.arguments.drain(at..at + 2);
        }
        self.argument("--join").argument(member).argument("--listen-peers").argument(listen_peers)
    }

    /// Chooses a port that the broker keeps across restarts.
    ///
    /// Errors: no port is free in the range for this.
    pub fn stable_port(mut self) -> Tested<Self> {
        self.listen = stable_address()?;
        Ok(self)
    }
}

/// The listeners of a secured broker, which stay the same across restarts.
#[derive(Debug, Clone)]
pub struct Addresses {
    /// `PLAINTEXT`.
    pub plain: String,
    /// `SASL_PLAINTEXT`, because the tests build librdkafka without TLS.
    pub login: String,
    /// `SASL_SSL`.
    pub tls: String,
    pub admin: String,
    /// For `--http`, if the test sets that.
    pub http: String,
    /// For `--postgres`, if the test sets that.
    pub postgres: String,
}

impl Addresses {
    /// Chooses [stable ports](stable_port).
    pub fn choose() -> Tested<Self> {
        let (plain, login, tls) = (stable_address()?, stable_address()?, stable_address()?);
        let (admin, http, postgres) = (stable_address()?, stable_address()?, stable_address()?);
        Ok(Self { plain, login, tls, admin, http, postgres })
    }
}

/// The loopback address with a [stable port](stable_port).
pub fn stable_address() -> Tested<String> {
    Ok(format!("127.0.0.1:{}", stable_port()?))
}

/// A free port that no client's outgoing connection takes.
///
/// Errors: no port is free in the range for this.
pub fn stable_port() -> Tested<u16> {
    for _ in STABLE_PORTS {
        let port = STABLE_PORTS.start + (next_number()? % STABLE_PORTS.len() as u64) as u16;
        // Binding it would be a race: a process that another test is starting holds a copy of the socket.
        if TcpStream::connect(("127.0.0.1", port)).is_err() {
            return Ok(port);
        }
    }
    Err(Failed::from(format!("no free port in {STABLE_PORTS:?}")))
}

/// The next number of a sequence that all tests of this build share, although each has its own process. Ports
/// are chosen in sequence, because one stays free until the broker that it was chosen for has started.
fn next_number() -> Tested<u64> {
    let path = paths::target()?.join("next-test-port");
    let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
    file.lock()?;
    let mut bytes = [0; 8];
    let number = match file.read_exact_at(&mut bytes, 0) {
        Ok(()) => u64::from_le_bytes(bytes),
        // The start is random, because the tests of another build can run on the same machine.
        Err(_) => uuid::Uuid::new_v4().as_u64_pair().1,
    };
    file.write_all_at(&number.wrapping_add(1).to_le_bytes(), 0)?;
    // A process that is being started holds a copy of the file, so closing it would not release the lock.
    file.unlock()?;
    Ok(number)
}

/// A running broker, or the one that the environment names.
#[derive(Debug)]
pub struct Broker {
    options: BrokerOptions,
    process: Option<Process>,
    scratch: TempDir,
    data_dir: PathBuf,
    bootstrap: String,
    /// Its ready line.
    ready: String,
}

impl Broker {
    /// Starts a broker and waits until clients can connect.
    ///
    /// Errors: it exits, or prints no ready line in time. The error contains its standard error.
    pub fn start(options: BrokerOptions) -> Tested<Broker> {
        let mut broker = Broker::prepare(options)?;
        match external() {
            Some(bootstrap) => broker.bootstrap = bootstrap,
            None => broker.spawn()?,
        }
        Ok(broker)
    }

    /// Creates the directory of a broker, but no process. [`restart`](Self::restart) starts that.
    pub fn prepare(options: BrokerOptions) -> Tested<Broker> {
        let scratch = paths::fresh("broker")?;
        let data_dir = options.data_dir.clone().unwrap_or_else(|| scratch.path().join("data"));
        let bootstrap = String::new();
        let ready = String::new();
        let broker = Broker { options, process: None, scratch, data_dir, bootstrap, ready };
        File::create(broker.stderr_path())?;
        Ok(broker)
    }

    /// Whether the broker is external, so the test cannot stop it or read its files.
    pub fn is_external(&self) -> bool {
        external().is_some()
    }

    /// `host:port` for Kafka clients.
    pub fn bootstrap(&self) -> &str {
        &self.bootstrap
    }

    /// The same as a socket address, for a broker that was started here.
    pub fn address(&self) -> SocketAddr {
        self.bootstrap.parse().expect("the ready line has an IP address and a port")
    }

    /// The value of `--listen`. With a stable port, it is the broker's address even before it is ready.
    pub fn listen_address(&self) -> &str {
        &self.options.listen
    }

    /// `host:port` of the admin listener, or `off`.
    pub fn admin(&self) -> &str {
        self.listener("admin").unwrap_or("off")
    }

    /// `host:port` of a listener, by its name in the ready line.
    ///
    /// Errors: there is none.
    pub fn listener(&self, name: &str) -> Tested<&str> {
        let mut words = self.ready.split(' ');
        let found = words.find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        Ok(found.ok_or_else(|| format!("no {name}= in the ready line: {}", self.ready))?)
    }

    /// The client settings of the first user of a [secured](BrokerOptions::secured) broker, as a file.
    pub fn client_settings(&self) -> PathBuf {
        self.data_dir.join("security/admin.properties")
    }

    /// `host:port` of the HTTP API for records.
    ///
    /// Errors: it was not started with `--http`.
    pub fn http(&self) -> Tested<&str> {
        self.listener("http")
    }

    /// `host:port` of the PostgreSQL port.
    ///
    /// Errors: it was not started with `--postgres`.
    pub fn postgres(&self) -> Tested<&str> {
        self.listener("postgres")
    }

    /// Its data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    /// Its process.
    ///
    /// Errors: the broker is external or stopped.
    pub fn process(&self) -> Tested<&Process> {
        Ok(self.process.as_ref().ok_or("the broker has no process")?)
    }

    /// Its process id; `None` for an external or a stopped broker.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::id)
    }

    /// Whether its process is running. After it has ended, it can be [restarted](Self::restart).
    pub fn is_running(&mut self) -> Tested<bool> {
        Ok(match &mut self.process {
            Some(process) => process.exit_status()?.is_none(),
            None => false,
        })
    }

    /// Waits until its process ends by itself, and returns the exit status.
    pub fn await_exit(&mut self) -> Tested<ExitStatus> {
        let process = self.process.as_mut().ok_or("no broker process to wait for")?;
        until("the broker exits", || process.exit_status())
    }

    /// Changes the options for the next start.
    pub fn next_options(&mut self, change: impl FnOnce(BrokerOptions) -> BrokerOptions) {
        self.options = change(self.options.clone());
    }

    /// Changes an environment variable for the next start.
    pub fn next_environment(&mut self, name: &str, value: &str) {
        self.next_options(|options| options.environment(name, value));
    }

    /// Makes the next start [join](BrokerOptions::joining) a cluster.
    pub fn next_joining(&mut self, member: &str, listen_peers: &str) {
        self.options = self.options.clone().joining(member, listen_peers);
    }

    /// Replaces the value of an option for the next start.
    pub fn next_option(&mut self, option: &str, value: &str) {
        let arguments = &mut self.options.arguments;
        let at = arguments.iter().position(|it| it == option).expect("the option is set");
        arguments[at + 1] = value.into();
    }

    /// Resident memory in bytes; `None` for an external broker.
    pub fn resident_bytes(&self) -> Tested<Option<u64>> {
        self.process.as_ref().map(Process::resident_bytes).transpose()
    }

    /// The peak of resident memory since the last call.
    pub fn take_peak_bytes(&self) -> Tested<Option<u64>> {
        let peak = self.process.as_ref().map(Process::peak_resident_bytes).transpose()?;
        if let Some(pid) = self.pid() {
            std::fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
        }
        Ok(peak)
    }

    /// The CPU time that its process has used. Unlike elapsed time, it does not grow with the load of the
    /// machine.
    pub fn cpu_time(&self) -> Tested<Duration> {
        self.process()?.cpu_time()
    }

    /// Sends SIGKILL, like a crash of the process. Does nothing if it is not running.
    pub fn kill9(&mut self) -> Tested {
        self.process.take().map_or(Ok(()), |mut process| process.kill())
    }

    /// [Freezes](Process::freeze) its process.
    pub fn freeze(&mut self) -> Tested {
        self.process()?.freeze()
    }

    /// Ends a [freeze](Self::freeze).
    pub fn thaw(&self) -> Tested {
        self.signal(Signal::CONT)
    }

    /// Sends a signal, and does not wait for its effect.
    pub fn signal(&self, signal: Signal) -> Tested {
        self.process()?.signal(signal)
    }

    /// Sends SIGTERM and returns the exit status.
    ///
    /// Errors: it is not running, or does not stop in time.
    pub fn terminate(&mut self) -> Tested<ExitStatus> {
        let process = self.process.as_mut().ok_or("no broker process to stop")?;
        let status = process.terminate(self.options.deadline.unwrap_or(STOP_DEADLINE))?;
        self.process = None;
        Ok(status)
    }

    /// Simulates the loss of its disk: kills the broker and removes its data.
    pub fn wipe(&mut self) -> Tested {
        self.kill9()?;
        Ok(std::fs::remove_dir_all(&self.data_dir)?)
    }

    /// Overwrites the first occurrence of `from` in each segment that has one, and returns the last of these
    /// files. The broker may be running.
    pub fn damage(&self, from: &[u8], to: &[u8]) -> Tested<PathBuf> {
        let mut changed = None;
        // What cannot be read was deleted in the meantime.
        let replicas = std::fs::read_dir(self.data_dir.join("logs"))?.flatten();
        let files = replicas.flat_map(|it| std::fs::read_dir(it.path())).flatten().flatten();
        for path in files.map(|it| it.path()).filter(|it| it.extension() == Some("log".as_ref())) {
            if let Some(at) = memchr::memmem::find(&std::fs::read(&path).unwrap_or_default(), from)
            {
                File::options().write(true).open(&path)?.write_all_at(to, at as u64)?;
                changed = Some(path);
            }
        }
        Ok(changed.ok_or("no segment has these bytes")?)
    }

    /// Restarts a stopped or killed broker with the same data, and on the same port if it has a stable one.
    pub fn restart(&mut self) -> Tested {
        self.kill9()?;
        self.spawn()
    }

    /// Like [`restart`](Self::restart), but does not wait until it [is ready](Self::is_ready).
    pub fn begin_restart(&mut self) -> Tested {
        self.kill9()?;
        self.ready.clear();
        self.launch().map(drop)
    }

    /// Whether it is running, and has printed its ready line.
    pub fn is_ready(&mut self) -> Tested<bool> {
        if !self.is_running()? {
            return Ok(false);
        }
        if let Ok(line) = self.process()?.await_line(Duration::ZERO, is_ready_line) {
            self.note_ready(line)?;
        }
        Ok(!self.ready.is_empty())
    }

    /// Restarts a broker that is not expected to become ready, and waits until it logs `text`.
    pub fn restart_until_logged(&mut self, text: &str) -> Tested {
        self.kill9()?;
        let earlier = self.stderr()?.len();
        self.launch()?;
        until(text, || Ok(self.stderr()?[earlier..].contains(text).then_some(())))
    }

    /// Everything that the broker wrote to standard error since its first start.
    pub fn stderr(&self) -> Tested<String> {
        Ok(std::fs::read_to_string(self.stderr_path())?)
    }

    /// The end of what the broker wrote to standard error since its first start.
    pub fn stderr_tail(&self) -> String {
        File::open(self.stderr_path()).map_or_default(|log| child::tail(&log))
    }

    /// The file with all that the broker wrote to standard error.
    pub fn stderr_path(&self) -> PathBuf {
        self.scratch.path().join("stderr")
    }

    fn launch(&mut self) -> Tested<&mut Process> {
        let stderr =
            File::options().create(true).read(true).append(true).open(self.stderr_path())?;
        let launcher = self.options.launcher.iter().map(OsStr::new);
        let binary = self.options.substitute.as_ref().unwrap_or(&self.options.binary);
        let mut words = launcher.chain([binary.as_os_str()]);
        let mut command = process::isolated(words.next().expect("the binary is one"));
        command
            .args(words)
            .arg("serve")
            .arg("--data-dir")
            .arg(&self.data_dir)
            .args(["--listen", &self.options.listen, "--admin", &self.options.admin])
            .args(&self.options.arguments)
            .envs(self.options.environment.iter().map(|(name, value)| (name, value)));
        let process = Process::start_with_stderr(&mut command, stderr)?;
        if let Some(peak) = &self.options.memory_peak
            && !self.options.is_sampling_paused
        {
            peak.follow(&process)?;
        }
        Ok(self.process.insert(process))
    }

    fn spawn(&mut self) -> Tested {
        let deadline = self.options.deadline.unwrap_or(READY_DEADLINE);
        let process = self.launch()?;
        let line = process.await_line(deadline, is_ready_line).map_err(|failed| {
            let cause = failed.message().unwrap_or_default();
            let stderr = self.stderr_tail();
            // A summary of a failure has only its first lines.
            let last = stderr.lines().last().unwrap_or_default();
            let message =
                format!("no ready line from the broker: {cause}; its last log line: {last}");
            Failed::from(format!("{message}\n{stderr}"))
        })?;
        self.note_ready(line)
    }

    fn note_ready(&mut self, line: String) -> Tested {
        self.ready = line;
        self.bootstrap = self.listener("kafka")?.to_owned();
        Ok(())
    }
}

fn is_ready_line(line: &str) -> bool {
    line.starts_with("vltava ready:")
}

impl Drop for Broker {
    fn drop(&mut self) {
        // The process must end before its directory is removed.
        self.process = None;
        report::attach(&format!("broker {}", self.bootstrap), &self.stderr_tail());
    }
}
