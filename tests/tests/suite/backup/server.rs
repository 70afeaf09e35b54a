//! A real S3 server, and a proxy in front of it that records requests and simulates outages.

use std::io::{self, BufRead, BufReader, Read};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use parking_lot::Mutex;
use tempfile::TempDir;
use vltava_kit::Process;
use vltava_tests::harness::broker::stable_address;
use vltava_tests::harness::{
    Fixture, Need, Tested, eventually, http, paths, process, requests, toolchain,
};

use super::{ACCESS_KEY, SECRET_KEY};
use crate::suite::cli::COMMAND_DEADLINE;

/// The environment variable with `host:port` of a running server, which the tests use instead of their own.
const ADDRESS: &str = "VLTAVA_TEST_S3_ADDRESS";
const CURL: Need = Need::Program("curl", "curl");

pub(super) struct Server {
    address: String,
    own: Option<(Process, TempDir)>,
}

impl Server {
    pub(super) fn needs() -> &'static [Need] {
        if std::env::var(ADDRESS).is_ok() { &[CURL] } else { &[CURL, Need::Minio] }
    }

    pub(super) fn start() -> Tested<Self> {
        if let Ok(address) = std::env::var(ADDRESS) {
            return Ok(Self { address, own: None });
        }
        let (dir, address) = (paths::fresh("minio")?, stable_address()?);
        let mut command = process::isolated(toolchain::minio().ok_or("minio is not installed")?);
        command
            .args(["server", "--address", &address, "--certs-dir"])
            .args([dir.path().join("certs"), dir.path().join("data")])
            .envs([("MINIO_ROOT_USER", ACCESS_KEY), ("MINIO_ROOT_PASSWORD", SECRET_KEY)])
            .envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")]);
        let mut minio = Process::start(&mut command)?;
        eventually("the S3 server is ready", || {
            if minio.exit_status()?.is_some() {
                return Err(minio.stderr_tail().into());
            }
            let health = http::request(&address, "GET /minio/health/cluster", &[], "");
            Ok(health.is_ok_and(|response| response.status == 200))
        })?;
        Ok(Self { address, own: Some((minio, dir)) })
    }

    pub(super) fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Creates a bucket, and returns the URL of a store in it.
    pub(super) fn create_store(&self) -> Tested<String> {
        let (bucket, mut curl) = (requests::unique("bucket"), process::isolated("curl"));
        curl.args(["-q", "-sS", "--fail", "-X", "PUT", "--aws-sigv4", "aws:amz:us-east-1:s3"])
            .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--user"])
            .args([format!("{ACCESS_KEY}:{SECRET_KEY}"), format!("{}/{bucket}", self.endpoint())]);
        process::succeed(&mut curl, b"", COMMAND_DEADLINE)?;
        Ok(format!("s3://{bucket}/production"))
    }
}

impl Fixture for Server {
    fn log(&self) -> String {
        self.own.as_ref().map(|(minio, _)| minio.stderr_tail()).unwrap_or_default()
    }
}

#[derive(Clone, Copy)]
pub(super) enum Fault {
    /// Every connection is closed without a response.
    Down,
    /// Requests for packs get no response. The others succeed, so a backup hangs after its cut.
    PacksHang,
}

/// It relies on the nodes to open a connection for each request.
pub(super) struct Proxy {
    pub(super) endpoint: String,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    fault: Option<Fault>,
    hanging: Vec<TcpStream>,
    puts: Vec<String>,
}

impl Proxy {
    /// Listens until the process ends.
    pub(super) fn start(server: &Server) -> Tested<Self> {
        let (listener, state) = (TcpListener::bind("127.0.0.1:0")?, Arc::<Mutex<State>>::default());
        let endpoint = format!("http://{}", listener.local_addr()?);
        let (address, shared) = (server.address.clone(), state.clone());
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (address, state) = (address.clone(), shared.clone());
                thread::spawn(move || forward(&client, &address, &state));
            }
        });
        Ok(Self { endpoint, state })
    }

    /// Also closes the connections that hang.
    pub(super) fn set(&self, fault: Option<Fault>) {
        *self.state.lock() = State { fault, ..State::default() };
    }

    pub(super) fn has_hanging_request(&self) -> bool {
        !self.state.lock().hanging.is_empty()
    }

    /// The first lines of the PUT requests that it has forwarded since the last call or change.
    pub(super) fn take_puts(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().puts)
    }
}

fn forward(mut client: &TcpStream, address: &str, state: &Mutex<State>) -> io::Result<()> {
    let (mut request, mut line) = (BufReader::new(client), String::new());
    request.read_line(&mut line)?;
    let mut state = state.lock();
    match state.fault {
        Some(Fault::Down) => return Ok(()),
        Some(Fault::PacksHang) if line.contains("/packs/") => {
            state.hanging.push(client.try_clone()?);
            return Ok(());
        }
        _ if line.starts_with("PUT ") => state.puts.push(line.clone()),
        _ => {}
    }
    drop(state);
    let server = TcpStream::connect(address)?;
    thread::scope(|scope| {
        scope.spawn(|| {
            let _ = io::copy(&mut line.as_bytes().chain(request), &mut &server);
            server.shutdown(Shutdown::Both)
        });
        let _ = io::copy(&mut &server, &mut client);
        client.shutdown(Shutdown::Both)
    })
}
