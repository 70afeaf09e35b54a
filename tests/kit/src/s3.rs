//! A real S3 server, and a proxy in front of it that records requests and simulates outages.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tempfile::TempDir;

use super::broker::stable_address;
use super::{Process, Tested, eventually, paths, process, requests};

/// The environment variable with `host:port` of a running server, which the tests use instead of their own.
pub const ADDRESS: &str = "VLTAVA_TEST_S3_ADDRESS";
const ACCESS_KEY: &str = "vltava-tests";
pub const SECRET_KEY: &str = "secret-of-the-tests";
/// The environment variables that nodes and commands need.
pub const CREDENTIALS: [(&str, &str); 2] =
    [("AWS_ACCESS_KEY_ID", ACCESS_KEY), ("AWS_SECRET_ACCESS_KEY", SECRET_KEY)];
const CURL_DEADLINE: Duration = Duration::from_mins(1);

/// The S3 server that `.ci/run` has installed, or else the one in `PATH`.
pub fn minio() -> Option<PathBuf> {
    let installed = paths::tests_crate().join("../target/minio/bin/minio");
    if installed.is_file() { Some(installed) } else { process::find("minio") }
}

pub struct Server {
    address: String,
    own: Option<(Process, TempDir)>,
}

impl Server {
    pub fn start() -> Tested<Self> {
        if let Ok(address) = std::env::var(ADDRESS) {
            return Ok(Self { address, own: None });
        }
        let dir = paths::fresh("minio")?;
        let address = stable_address()?;
        let mut command = process::isolated(minio().ok_or("minio is not installed")?);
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
            let mut curl = process::isolated("curl");
            curl.args(["-q", "--fail", &format!("http://{address}/minio/health/cluster")]);
            Ok(process::run(&mut curl, b"", CURL_DEADLINE)?.status.success())
        })?;
        Ok(Self { address, own: Some((minio, dir)) })
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Creates a bucket, and returns the URL of a store in it.
    pub fn create_store(&self) -> Tested<String> {
        let bucket = requests::unique("bucket");
        let mut curl = process::isolated("curl");
        curl.args(["-q", "-sS", "--fail", "-X", "PUT", "--aws-sigv4", "aws:amz:us-east-1:s3"])
            .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--user"])
            .args([format!("{ACCESS_KEY}:{SECRET_KEY}"), format!("{}/{bucket}", self.endpoint())]);
        process::succeed(&mut curl, b"", CURL_DEADLINE)?;
        Ok(format!("s3://{bucket}/production"))
    }

    /// The directory with its files, unless it is an external server.
    pub fn directory(&self) -> Option<&Path> {
        self.own.as_ref().map(|(_, dir)| dir.path())
    }

    pub fn stderr_tail(&self) -> String {
        self.own.as_ref().map_or_default(|(minio, _)| minio.stderr_tail())
    }
}

#[derive(Clone, Copy)]
pub enum Fault {
    /// Every connection is closed without a response.
    Down,
    /// Requests for packs get no response. The others succeed, so a backup hangs after its cut.
    PacksHang,
    /// GET requests for remote segments are denied, as without the permission to decrypt.
    SegmentReadsDenied,
    /// PUT requests take effect, but get no response. The others succeed.
    PutResponsesLost,
    /// Each response is delayed, and then arrives at this rate.
    Slow { latency: Duration, bytes_per_second: u32 },
}

/// It makes the server close each connection after one request, because it reads only the first line.
pub struct Proxy {
    pub endpoint: String,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    fault: Option<Fault>,
    hanging: Vec<TcpStream>,
    puts: Vec<String>,
    segment_requests: BTreeMap<String, usize>,
}

impl Proxy {
    /// Listens until the process ends.
    pub fn start(server: &Server) -> Tested<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let state = Arc::<Mutex<State>>::default();
        let endpoint = format!("http://{}", listener.local_addr()?);
        let address = server.address.clone();
        let shared = state.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let address = address.clone();
                let state = shared.clone();
                thread::spawn(move || forward(&client, &address, &state));
            }
        });
        Ok(Self { endpoint, state })
    }

    /// Also closes the connections that hang.
    pub fn set(&self, fault: Option<Fault>) {
        let mut state = self.state.lock();
        let segment_requests = std::mem::take(&mut state.segment_requests);
        *state = State { fault, segment_requests, ..State::default() };
    }

    /// The number of requests for remote segments that it has ever forwarded, by method.
    pub fn segment_requests(&self) -> BTreeMap<String, usize> {
        self.state.lock().segment_requests.clone()
    }

    pub fn has_hanging_request(&self) -> bool {
        !self.state.lock().hanging.is_empty()
    }

    /// The first lines of the PUT requests that it has forwarded since the last call or change.
    pub fn take_puts(&self) -> Vec<String> {
        std::mem::take(&mut self.state.lock().puts)
    }
}

fn forward(mut client: &TcpStream, address: &str, state: &Mutex<State>) -> io::Result<()> {
    let mut request = BufReader::new(client);
    let mut line = String::new();
    request.read_line(&mut line)?;
    let mut state = state.lock();
    let fault = state.fault;
    match fault {
        Some(Fault::Down) => return Ok(()),
        Some(Fault::PacksHang) if line.contains("/packs/") => {
            state.hanging.push(client.try_clone()?);
            return Ok(());
        }
        Some(Fault::SegmentReadsDenied) if line.starts_with("GET ") && line.contains("/data/") => {
            drop(state);
            // Closing a connection with unread headers would reset it.
            request.lines().map_while(Result::ok).find(String::is_empty);
            let denied = "HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
            return io::copy(&mut denied.as_bytes(), &mut client).map(drop);
        }
        _ if line.starts_with("PUT ") => state.puts.push(line.clone()),
        _ => {}
    }
    // A listing has its prefix in the query.
    if let Some((method, target)) = line.split_once(' ')
        && target.contains("/data/")
        && !target.contains('?')
    {
        *state.segment_requests.entry(method.to_owned()).or_default() += 1;
    }
    drop(state);
    let server = TcpStream::connect(address)?;
    server.set_nodelay(true)?;
    client.set_nodelay(true)?;
    thread::scope(|scope| {
        scope.spawn(|| {
            let start = format!("{line}Connection: close\r\n");
            let _ = io::copy(&mut start.as_bytes().chain(request), &mut &server);
            server.shutdown(Shutdown::Both)
        });
        let _ = match fault {
            Some(Fault::PutResponsesLost) if line.starts_with("PUT ") => {
                server.peek(&mut [0]).map(drop)
            }
            Some(Fault::Slow { latency, bytes_per_second }) => {
                thread::sleep(latency);
                copy_slowly(&server, client, bytes_per_second)
            }
            _ => io::copy(&mut &server, &mut client).map(drop),
        };
        client.shutdown(Shutdown::Both)
    })
}

fn copy_slowly(mut from: &TcpStream, mut to: &TcpStream, bytes_per_second: u32) -> io::Result<()> {
    let (mut buffer, mut due) = (vec![0; 256 << 10], Instant::now());
    while let count @ 1.. = from.read(&mut buffer)? {
        due += Duration::from_secs(count as u64) / bytes_per_second;
        thread::sleep(due.saturating_duration_since(Instant::now()));
        to.write_all(&buffer[..count])?;
    }
    Ok(())
}
