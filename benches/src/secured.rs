//! What a login and TLS cost: the broker's processor time to send records, and the time until all clients
//! are back after a restart.
//!
//! The clients run on the same machine. They derive their key from the password only once, because real
//! clients do that on their own machines.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Barrier, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use clap::Args;
use kafka_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use vltava_benches::fixtures;
use vltava_protocol::messages::{ApiKey, StrBytes};
use vltava_protocol::record::compression::Codec;
use vltava_protocol::scram::{ScramMechanism, xor};

use crate::client::{Client, check, decode};
use crate::compare::contents::Reader;
use crate::error::{BenchError, foreign, io_error};
use crate::figures::{Figures, milliseconds};
use crate::process::free_port;
use crate::vltava::{Broker, find_or_build, scratch};

/// Seconds of processor time for a GiB.
const FETCH_SECONDS: f64 = 1.0;
const BACK_MS: f64 = 2_000.0;
const BATCH_BYTES: usize = 64 << 10;
const RUNS: usize = 3;
const THREADS: usize = 50;
const HANDSHAKE_VERSION: i16 = 1;
const AUTHENTICATE_VERSION: i16 = 2;
const MECHANISM: ScramMechanism = ScramMechanism::Sha512;
const BACK_WITHIN: Duration = Duration::from_mins(1);

/// How to measure.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Print one JSON object instead of a table.
    #[arg(long)]
    json: bool,
    /// The amount of data to read.
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(64..=16_384))]
    mebibytes: u32,
    /// The number of clients that reconnect.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(50..=5_000))]
    clients: u32,
    /// The broker to measure; by default `vltava` next to this program, which is built if it is missing.
    #[arg(long)]
    broker: Option<PathBuf>,
}

/// Measures everything and prints it.
pub(crate) fn run(options: &Options) -> Result<(), BenchError> {
    let binary = options.broker.clone().map_or_else(find_or_build, Ok)?;
    let (dir, port) = (scratch()?, free_port()?);
    let mut broker = Broker::start_secured(&binary, dir.path(), port)?;
    let account = Account::open(&dir.path().join("data/security"), port)?;
    let mut figures = Figures::default();
    fetches(options, &broker, &account, &mut figures)?;
    let clients = options.clients as usize;
    let mut samples = Vec::new();
    for _ in 0..RUNS {
        let (back, restarted) = reconnect(clients, &account, || {
            broker.kill()?;
            broker = Broker::start_secured(&binary, dir.path(), port)?;
            Ok(Instant::now())
        })?;
        samples.push(milliseconds(back.duration_since(restarted)));
    }
    let name = format!("{clients} clients are back after a restart");
    figures.add(&name, "ms", Some(BACK_MS), samples);
    figures.print(options.json);
    Ok(())
}

/// Processor time of the broker for each GiB that a client reads.
fn fetches(
    options: &Options,
    broker: &Broker,
    account: &Account,
    figures: &mut Figures,
) -> Result<(), BenchError> {
    let batch = fixtures::batch(BATCH_BYTES, Codec::None).bytes;
    let mut client = Client::connect(broker.address())?;
    client.create_ready_topic("records", 1)?;
    let count = ((options.mebibytes as usize) << 20) / batch.len();
    for _ in 0..count {
        client.produce("records", &batch)?;
    }
    let gibibytes = (count * batch.len()) as f64 / f64::from(1 << 30);
    let mut measure = |name: &str, bar, open: &dyn Fn() -> Result<Connection, BenchError>| {
        let mut samples = Vec::new();
        for _ in 0..RUNS {
            let (mut connection, mut reader) = (open()?, Reader::new("records", 1));
            let before = broker.processor_time()?;
            let mut left = count;
            while left > 0 {
                let request = reader.request();
                let answer = connection.exchange(&request)?;
                reader.take(answer, |_, _| left -= 1)?;
            }
            let took = broker.processor_time()?.saturating_sub(before);
            samples.push(took.as_secs_f64() / gibibytes);
        }
        figures.add(name, "s/GiB", bar, samples);
        Ok(())
    };
    let plain = || Ok(Connection(Box::new(connect(broker.address())?)));
    measure("processor time of Fetch over TLS", Some(FETCH_SECONDS), &|| account.log_in())?;
    measure("the same without TLS", None, &plain)
}

/// When the last of the clients has logged in again, and what `restart` returns.
fn reconnect<T>(
    clients: usize,
    account: &Account,
    restart: impl FnOnce() -> Result<T, BenchError>,
) -> Result<(Instant, T), BenchError> {
    let are_there = Barrier::new(THREADS + 1);
    thread::scope(|scope| {
        let share = || -> Result<Instant, BenchError> {
            let connected: Result<Vec<_>, _> =
                (0..clients / THREADS).map(|_| account.log_in()).collect();
            are_there.wait();
            let end = Instant::now() + BACK_WITHIN;
            for mut connection in connected? {
                // Ends with the broker.
                let _ = connection.0.read(&mut [0]);
                while let Err(error) = account.log_in().map(|back| connection = back) {
                    if Instant::now() > end {
                        return Err(error);
                    }
                    thread::sleep(Duration::from_millis(5));
                }
            }
            Ok(Instant::now())
        };
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(share)).collect();
        are_there.wait();
        let restarted = restart()?;
        let mut last = Instant::now();
        for thread in threads {
            last = last.max(thread.join().expect("it does not panic")?);
        }
        Ok((last, restarted))
    })
}

fn connect(address: SocketAddr) -> Result<TcpStream, BenchError> {
    let socket = TcpStream::connect(address).map_err(io_error("cannot connect"))?;
    socket.set_nodelay(true).map_err(io_error("cannot set TCP_NODELAY"))?;
    Ok(socket)
}

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

/// One connection, with or without TLS.
struct Connection(Box<dyn Stream>);

impl Connection {
    /// Sends a frame and returns the response without its length.
    fn exchange(&mut self, frame: &[u8]) -> Result<Bytes, BenchError> {
        let mut exchange = || {
            self.0.write_all(frame)?;
            let mut length = [0; 4];
            self.0.read_exact(&mut length)?;
            let mut answer = vec![0; u32::from_be_bytes(length) as usize];
            self.0.read_exact(&mut answer)?;
            Ok(Bytes::from(answer))
        };
        exchange().map_err(io_error("no answer"))
    }
}

/// The first user of a secured broker.
struct Account {
    address: SocketAddr,
    password: String,
    salted_password: OnceLock<Vec<u8>>,
    tls: Arc<ClientConfig>,
}

impl Account {
    fn open(security: &Path, port: u16) -> Result<Self, BenchError> {
        let read = |name: &str| {
            std::fs::read_to_string(security.join(name)).map_err(io_error(format!("no {name}")))
        };
        let settings = read("admin.properties")?;
        let password = settings.split("password=\"").nth(1).and_then(|rest| rest.split('"').next());
        let mut roots = RootCertStore::empty();
        let authority = CertificateDer::from_pem_slice(read("ca.pem")?.as_bytes());
        roots.add(authority.map_err(foreign("ca.pem"))?).map_err(foreign("ca.pem"))?;
        let tls = ClientConfig::builder_with_provider(vltava_node::security::tls::provider())
            .with_safe_default_protocol_versions()
            .map_err(foreign("TLS"))?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Self {
            address: ([127, 0, 0, 1], port).into(),
            password: password.ok_or(BenchError::Malformed("admin.properties"))?.to_owned(),
            salted_password: OnceLock::new(),
            tls: Arc::new(tls),
        })
    }

    /// Connects with TLS, and logs in with SCRAM (RFC 5802).
    fn log_in(&self) -> Result<Connection, BenchError> {
        let name = ServerName::try_from("localhost").expect("it is a name");
        let tls = ClientConnection::new(self.tls.clone(), name).map_err(foreign("TLS"))?;
        let mut connection = Connection(Box::new(StreamOwned::new(tls, connect(self.address)?)));
        let mechanism = StrBytes::from_static_str(MECHANISM.name());
        let request = SaslHandshakeRequest::default().with_mechanism(mechanism);
        let frame = fixtures::request_frame(ApiKey::SaslHandshake, HANDSHAKE_VERSION, 1, &request);
        let answer: SaslHandshakeResponse =
            decode(connection.exchange(&frame)?, 1, HANDSHAKE_VERSION, "SaslHandshake")?;
        check("SaslHandshake", Some(answer.error_code))?;

        let first = "n=admin,r=benchmark";
        let server_first = authenticate(&mut connection, &format!("n,,{first}"))?;
        let field = |name: &str| {
            let found = server_first.split(',').find_map(|field| field.strip_prefix(name));
            found.ok_or(BenchError::Malformed("SaslAuthenticate"))
        };
        let salt = STANDARD.decode(field("s=")?).map_err(foreign("the salt"))?;
        let iterations = field("i=")?.parse().map_err(foreign("the iterations"))?;
        let salted = self
            .salted_password
            .get_or_init(|| MECHANISM.salted_password(&self.password, &salt, iterations));
        let last = format!("c=biws,r={}", field("r=")?);
        let key = MECHANISM.client_key(salted);
        let message = format!("{first},{server_first},{last}");
        let signature = MECHANISM.sign(&MECHANISM.hash(&key), message.as_bytes());
        let proof = STANDARD.encode(xor(&key, &signature));
        authenticate(&mut connection, &format!("{last},p={proof}"))?;
        Ok(connection)
    }
}

fn authenticate(connection: &mut Connection, token: &str) -> Result<String, BenchError> {
    let request =
        SaslAuthenticateRequest::default().with_auth_bytes(token.as_bytes().to_vec().into());
    let frame =
        fixtures::request_frame(ApiKey::SaslAuthenticate, AUTHENTICATE_VERSION, 2, &request);
    let answer: SaslAuthenticateResponse =
        decode(connection.exchange(&frame)?, 2, AUTHENTICATE_VERSION, "SaslAuthenticate")?;
    check("SaslAuthenticate", Some(answer.error_code))?;
    String::from_utf8(answer.auth_bytes.to_vec()).map_err(foreign("the login"))
}
