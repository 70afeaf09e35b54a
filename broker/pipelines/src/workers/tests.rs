//! Calls to real sockets on loopback, whose responses are scripts of bytes.

use std::net::IpAddr;
use std::time::Instant;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::time::timeout;
use vltava_base::tasks::Tasks;
use vltava_metadata::ClusterVersion;
use vltava_metadata::config::broker::{ClusterFlags, Flags};
use vltava_metadata::config::settings::Settings;
use vltava_metadata::records::MetadataRecord;
use vltava_protocol::ids::NodeId;
use vltava_security::tls::{ListenerTls, TlsFiles};

use super::client::RESPONSE_BYTES_MAX;
use super::*;

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
const KEY: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

/// What a server does with a request.
#[derive(Clone)]
enum Step {
    Send(String),
    /// Sends this, and closes the connection.
    Close(&'static str),
    /// Sends this, and then data until the client closes the connection.
    Flood(&'static str),
    /// Closes its listener, and then the connection.
    Crash,
}

fn send(text: &str) -> Step {
    Step::Send(text.to_owned())
}

/// What a server has seen.
#[derive(PartialEq, Eq, Debug)]
enum Seen {
    Connection,
    /// Its head.
    Request(String),
    Closed,
}

/// Serves one connection at a time, with one step for each request.
struct Server {
    address: SocketAddr,
    seen: mpsc::UnboundedReceiver<Seen>,
    _tasks: Tasks,
}

impl Server {
    async fn start(steps: Vec<Step>) -> Self {
        Self::start_with(steps, None).await
    }

    async fn start_with(steps: Vec<Step>, tls: Option<Arc<ListenerTls>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut tasks = Tasks::default();
        let (report, seen) = mpsc::unbounded_channel();
        tasks.spawn_boxed(Box::pin(async move {
            let mut steps = steps.into_iter();
            loop {
                let (mut socket, _) = listener.accept().await.unwrap();
                report.send(Seen::Connection).unwrap();
                let has_crashed = match &tls {
                    None => serve(&mut socket, &mut steps, &report).await,
                    Some(tls) => match tls.accept(&mut socket).await {
                        Ok((stream, _)) => serve(stream, &mut steps, &report).await,
                        Err(_) => false,
                    },
                };
                if has_crashed {
                    return drop(listener);
                }
                report.send(Seen::Closed).unwrap();
            }
        }));
        Self { address, seen, _tasks: tasks }
    }

    fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    fn connections(&mut self) -> usize {
        let seen = std::iter::from_fn(|| self.seen.try_recv().ok());
        seen.filter(|it| *it == Seen::Connection).count()
    }

    async fn request(&mut self) -> String {
        loop {
            if let Seen::Request(head) = self.seen.recv().await.unwrap() {
                return head;
            }
        }
    }

    async fn closed(&mut self) {
        while self.seen.recv().await.unwrap() != Seen::Closed {}
    }
}

/// Returns whether the server has crashed.
async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    steps: &mut std::vec::IntoIter<Step>,
    report: &mpsc::UnboundedSender<Seen>,
) -> bool {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await.unwrap_or(0) == 0 {
                return false;
            }
        }
        stream.read_exact(&mut [0; 2]).await.unwrap();
        report.send(Seen::Request(head)).unwrap();
        match steps.next().unwrap() {
            Step::Send(text) => drop(stream.write_all(text.as_bytes()).await),
            Step::Close(text) => return stream.write_all(text.as_bytes()).await.is_err(),
            Step::Flood(text) => {
                stream.write_all(text.as_bytes()).await.unwrap();
                while stream.write_all(&[b'x'; 8192]).await.is_ok() {}
                return false;
            }
            Step::Crash => return true,
        }
    }
}

/// The part of a node that calls workers, and its metadata.
struct TestNode {
    workers: Workers,
    image: MetadataImage,
}

impl TestNode {
    fn new(settings: &[&str], listener: &str) -> Self {
        let flags = Flags {
            node_id: NodeId(1),
            data_dir: "data".into(),
            listen: listener.parse().unwrap(),
            advertise: None,
            advertise_external: None,
            admin: None,
            http: None,
            registry: None,
            postgres: None,
            cluster: ClusterFlags::default(),
        };
        let (listeners, sets) = (vec![flags.listen], settings.iter().map(ToString::to_string));
        let settings = Settings::collect(None, [], &sets.collect::<Vec<_>>()).unwrap().settings;
        let config = BrokerConfig::new(flags, settings).unwrap();
        let workers =
            Workers::new(&config, listeners, Arc::default(), &Resources::default()).unwrap();
        let mut node = Self { workers, image: MetadataImage::default() };
        node.apply(MetadataRecord::Cluster { id: "own".into() });
        node.add_node(1, "127.0.0.1", 9092);
        node
    }

    /// A single node on loopback without settings, and its worker `w`.
    fn with(worker: Worker) -> Self {
        let mut node = Self::new(&[], "127.0.0.1:9092");
        node.set(Some(worker));
        node
    }

    fn apply(&mut self, record: MetadataRecord) {
        let before = self.image.clone();
        self.image.apply(before.applied, record).unwrap();
        self.workers.follow(&before, &self.image);
    }

    fn add_node(&mut self, node: i32, host: &str, port: u16) {
        let host = host.to_owned();
        let version = ClusterVersion::newest();
        let listeners = [].into();
        self.apply(MetadataRecord::Broker {
            node,
            host,
            port,
            rack: None,
            version,
            listeners,
            external: None,
        });
    }

    fn set(&mut self, state: Option<Worker>) {
        self.apply(MetadataRecord::Worker { name: "w".into(), state });
    }

    /// Waits for a turn, as a task does.
    async fn start(&self) -> CallTicket {
        let ask = |waker: &Waker| self.workers.call("w", waker, &mut || Some(request()));
        poll_fn(|cx| ask(cx.waker()).map_or(Poll::Pending, Poll::Ready)).await
    }

    async fn call(&self) -> String {
        let mut ticket = self.start().await;
        shown(poll_fn(|cx| ticket.poll(cx.waker())).await)
    }

    /// A client for a URL, as if its host resolved to these addresses.
    async fn resolving(&self, url: &str, addresses: &[&str]) -> Client {
        let url: WorkerUrl = url.parse().unwrap();
        let tls = self.workers.tls.clone();
        let client =
            Client::new(url, Duration::from_mins(1), tls, SecretFile::at(None), Arc::default());
        resolve(&client, addresses).await;
        client.of_node(self.workers.guard.clone(), self.workers.memory.clone())
    }
}

async fn resolve(client: &Client, addresses: &[&str]) {
    let with_port = |it: &&str| (it.parse::<IpAddr>().unwrap(), client.pool.url.port).into();
    let until = Instant::now() + Duration::from_hours(1);
    *client.pool.resolved.lock().await = Some((addresses.iter().map(with_port).collect(), until));
}

async fn call(client: &Client) -> String {
    shown(client.call(&request()).await.map(|response| response.body).map_err(Into::into))
}

fn request() -> CallRequest {
    let headers = vec![("content-type", "application/json".to_owned())];
    CallRequest {
        id: "id-1".to_owned(),
        headers,
        body: Bytes::from_static(b"{}"),
        is_repeated: false,
    }
}

fn shown(result: Result<Bytes, CallError>) -> String {
    match result {
        Ok(body) if body.len() > 100 => format!("{} bytes", body.len()),
        Ok(body) => String::from_utf8(body.into()).unwrap(),
        Err(CallError::Outage(reason)) => format!("outage: {reason}"),
        Err(CallError::Declined(reason)) => format!("declined: {reason}"),
        Err(CallError::Failure(reason)) => format!("failure: {reason}"),
    }
}

#[allow(clippy::disallowed_methods, reason = "operators write these files")]
fn write(path: &Path, text: &str) {
    std::fs::write(path, text).unwrap();
}

#[tokio::test]
async fn responses_are_successes_outages_or_failures() {
    let with = |status: u16, body: &str| {
        send(&format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len()))
    };
    let too_large = "failure: the response is larger than 16 MiB";
    let broken = "failure: the connection ended without a complete response";
    for (step, expected) in [
        (send(OK), "ok"),
        (Step::Close("HTTP/1.0 202 Accepted\r\n\r\nold"), "old"),
        (with(200, &"x".repeat(RESPONSE_BYTES_MAX)), "16777216 bytes"),
        (with(401, "who?"), "outage: status 401"),
        (with(429, ""), "outage: status 429"),
        (Step::Flood("HTTP/1.1 500 X\r\n\r\n"), "failure: status 500"),
        (send("SSH-2.0-secret\r\n"), "outage: the response is not HTTP/1"),
        (Step::Flood("HTTP/1.1 200 OK\r\nendless: "), "outage: the response is not HTTP/1"),
        (with(400, "no"), "failure: status 400: no"),
        (with(500, "a\r\n  \u{1b}[2Jb\u{202e}"), "failure: status 500: a ?[2Jb?"),
        (Step::Close(""), broken),
        (Step::Close("HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\npart"), broken),
        (send("HTTP/1.1 200 OK\r\ncontent-length: 16777217\r\n\r\n"), too_large),
        (Step::Flood("HTTP/1.1 200 OK\r\n\r\n"), too_large),
    ] {
        let server = Server::start(vec![step]).await;
        let result = TestNode::with(Worker::at(server.url())).call().await;
        assert!(result.starts_with(expected) && result.len() < 250, "{result}, not {expected}");
    }
}

#[tokio::test]
async fn response_that_stalls_times_out() {
    for part in ["", "HTTP/1.1 100 Continue\r\n\r\n", "HTTP/1.1 200 OK\r\n\r\npart"] {
        let server = Server::start(vec![send(part)]).await;
        let node = TestNode::with(Worker { timeout_ms: 100, ..Worker::at(server.url()) });
        assert_eq!(node.call().await, "failure: no complete response within 100 ms");
    }
}

#[tokio::test]
async fn redirect_is_not_followed() {
    let mut target = Server::start(vec![send(OK)]).await;
    let head = format!("HTTP/1.1 307 X\r\nlocation: {}\r\ncontent-length: 0\r\n\r\n", target.url());
    let server = Server::start(vec![send(&head)]).await;
    let result = TestNode::with(Worker::at(server.url())).call().await;
    assert_eq!(result, "outage: status 307, and redirects are not followed");
    assert_eq!(target.connections(), 0);
}

#[tokio::test]
async fn name_that_is_rebound_reaches_no_internal_address() {
    let mut server = Server::start(vec![Step::Close(OK), Step::Close(OK)]).await;
    let node = TestNode::new(&["workers.allow=http://a.example:*,127.0.0.1/32"], "0.0.0.0:9092");
    let url = format!("http://a.example:{}", server.address.port());
    let client = node.resolving(&url, &["127.0.0.1"]).await;
    assert_eq!(call(&client).await, "ok");
    drop(client.pool.take().await);
    for address in ["0.0.0.0", "::", "::1", "127.0.0.2", "169.254.169.254", "::ffff:10.0.0.1"] {
        resolve(&client, &[address]).await;
        let result = call(&client).await;
        assert!(result.starts_with("outage: not allowed on node 1: "), "{address}: {result}");
    }
    assert_eq!(server.connections(), 1);
    resolve(&client, &["169.254.169.254", "0.0.0.0", "127.0.0.1"]).await;
    assert_eq!(call(&client).await, "ok");
}

#[tokio::test]
async fn each_address_of_a_name_is_checked_when_another_fails() {
    let mut server = Server::start(vec![send(OK)]).await;
    let url = format!("http://a.example:{}", server.address.port());
    for (range, expected, connections) in
        [("::1/128", "outage: cannot", 0), ("::1/128,127.0.0.0/8", "ok", 1)]
    {
        let node = TestNode::new(&[&format!("workers.allow={url},{range}")], "0.0.0.0:9092");
        let result = call(&node.resolving(&url, &["::1", "127.0.0.1"]).await).await;
        assert!(result.starts_with(expected), "{result}");
        assert_eq!(server.connections(), connections);
    }
}

#[tokio::test]
async fn ports_of_the_cluster_are_rejected_although_they_are_listed() {
    let allow = "workers.allow=http://a.example:*,127.0.0.0/8,::1/128,10.0.0.0/8,http://10.0.0.2:*";
    let mut node = TestNode::new(&[allow], "0.0.0.0:9644");
    node.add_node(2, "10.0.0.2", 9093);
    for (address, port) in [
        ("127.0.0.1", 9644),
        ("127.0.0.7", 9092),
        ("::1", 9644),
        ("::ffff:127.0.0.1", 9644),
        ("10.0.0.2", 9093),
        ("::ffff:10.0.0.2", 9644),
    ] {
        let client = node.resolving(&format!("http://a.example:{port}"), &[address]).await;
        let result = call(&client).await;
        assert!(result.ends_with("is a port of the cluster"), "{address} {port}: {result}");
    }
    for (url, is_allowed) in [("http://10.0.0.2:9093", false), ("http://10.0.0.2:8000", true)] {
        assert_eq!(
            node.workers.check_url(&url.parse().unwrap()).await.is_ok(),
            is_allowed,
            "{url}"
        );
    }
}

#[tokio::test]
async fn loopback_needs_a_setting_once_the_node_is_not_isolated() {
    let mut server = Server::start(vec![send(OK)]).await;
    let rejected =
        format!("outage: not allowed on node 1: workers.allow has no entry for {}/", server.url());
    let mut public = TestNode::new(&[], "0.0.0.0:9092");
    public.set(Some(Worker::at(server.url())));
    assert_eq!(public.call().await, rejected);
    let mut node = TestNode::with(Worker::at(server.url()));
    assert_eq!(node.call().await, "ok");
    node.add_node(2, "127.0.0.1", 9093);
    assert_eq!(node.call().await, rejected, "not even on the open connection");
    assert_eq!(server.connections(), 1);
}

#[tokio::test]
async fn replaced_worker_gets_no_more_calls_and_its_connections_close() {
    let mut old = Server::start(vec![send(OK), send(OK)]).await;
    let mut new = Server::start(vec![send(OK)]).await;
    let mut node = TestNode::with(Worker::at(old.url()));
    assert_eq!([node.call().await, node.call().await], ["ok", "ok"]);
    assert_eq!(old.connections(), 1);
    node.set(Some(Worker::at(new.url())));
    old.closed().await;
    assert_eq!(node.call().await, "ok");
    node.set(None);
    new.closed().await;
    assert_eq!(node.workers.outage("w").unwrap(), "worker w does not exist");
    assert_eq!(node.workers.stats(), []);
}

#[tokio::test]
async fn dropped_ticket_closes_its_connection_and_frees_its_turn() {
    let mut server = Server::start(vec![send(""), send(OK)]).await;
    let worker = Worker { concurrency: 1, timeout_ms: 900_000, ..Worker::at(server.url()) };
    let node = TestNode::with(worker);
    assert!(node.workers.call("w", Waker::noop(), &mut || None).is_none());
    let ticket = node.start().await;
    server.request().await;
    assert!(node.workers.call("w", Waker::noop(), &mut || unreachable!()).is_none());
    drop(ticket);
    server.closed().await;
    assert_eq!(node.call().await, "ok", "also past a task that never takes its turn");
}

#[tokio::test]
async fn closed_idle_connection_is_replaced_but_a_crash_is_a_failure() {
    let server = Server::start(vec![send(OK), Step::Close(""), send(OK), Step::Crash]).await;
    let node = TestNode::with(Worker::at(server.url()));
    assert_eq!([node.call().await, node.call().await], ["ok", "ok"]);
    let result = node.call().await;
    assert!(result.starts_with("failure: the connection ended"), "{result}");
}

#[tokio::test]
async fn outage_and_failures_are_reported_until_a_call_succeeds() {
    let steps = ["HTTP/1.0 503 X\r\n\r\na record", "HTTP/1.0 500 X\r\n\r\na record", OK];
    let server = Server::start(steps.map(Step::Close).into()).await;
    let node = TestNode::with(Worker::at(server.url()));
    for (result, expected) in [
        ("outage: status 503", (Some("status 503"), None)),
        ("failure: status 500: a record", (None, Some("status 500"))),
        ("ok", (None, None)),
    ] {
        assert_eq!(node.call().await, result);
        let WorkerStats { outage, failing, .. } = node.workers.stats().remove(0);
        let (outage, failing) = (outage.map(|it| it.reason), failing.map(|it| it.reason));
        assert_eq!((outage.as_deref(), failing.as_deref()), expected);
    }
    let stats = node.workers.stats().remove(0);
    assert_eq!((stats.successes, stats.failures, stats.unavailable, stats.in_flight), (1, 1, 1, 0));
}

#[tokio::test]
async fn repeated_call_begins_no_outage_once_another_call_has_succeeded() {
    let bad = "HTTP/1.0 502 X\r\n\r\n";
    let server = Server::start([bad, bad, OK, bad, bad].map(Step::Close).into()).await;
    let node = TestNode::with(Worker::at(server.url()));
    for (is_repeated, expected) in [
        (true, "outage: status 502"),
        (true, "outage: status 502"),
        (false, "ok"),
        (true, "declined: status 502"),
        (false, "outage: status 502"),
    ] {
        let mut make = || Some(CallRequest { is_repeated, ..request() });
        let mut ask = |waker: &Waker| node.workers.call("w", waker, &mut make);
        let mut ticket = poll_fn(|cx| ask(cx.waker()).map_or(Poll::Pending, Poll::Ready)).await;
        assert_eq!(shown(poll_fn(|cx| ticket.poll(cx.waker())).await), expected);
        assert_eq!(node.workers.outage("w").is_some(), expected.starts_with("outage"));
    }
}

#[tokio::test]
async fn large_response_waits_for_memory_and_a_small_one_does_not() {
    let large = format!("HTTP/1.1 200 OK\r\ncontent-length: 100000\r\n\r\n{}", "x".repeat(100_000));
    let server = Server::start(vec![send(OK), send(&large)]).await;
    let node = TestNode::with(Worker::at(server.url()));
    let mut held = Vec::new();
    for _ in 0..16 {
        held.push(node.workers.memory.acquire(RESPONSE_BYTES_MAX).await);
    }
    assert_eq!(node.call().await, "ok");
    let mut ticket = node.start().await;
    let wait = Duration::from_millis(100);
    assert!(timeout(wait, poll_fn(|cx| ticket.poll(cx.waker()))).await.is_err());
    held.pop();
    assert_eq!(shown(poll_fn(|cx| ticket.poll(cx.waker())).await), "100000 bytes");
    let other = node.workers.memory.clone();
    assert!(timeout(wait, other.acquire(RESPONSE_BYTES_MAX)).await.is_err(), "the ticket holds it");
    drop(ticket);
    other.acquire(RESPONSE_BYTES_MAX).await;
}

#[tokio::test]
async fn call_is_signed_and_its_token_is_never_quoted() {
    let mut server = Server::start(vec![Step::Close("HTTP/1.0 401 X\r\n\r\nbad t0ken!")]).await;
    let secrets = tempfile::tempdir().unwrap();
    write(&secrets.path().join("w"), &format!("{KEY}\nBearer t0ken\n"));
    let setting = format!("workers.secrets.dir={}", secrets.path().display());
    let mut node = TestNode::new(&[&setting], "127.0.0.1:9092");
    node.set(Some(Worker::at(format!("{}/a?b", server.url()))));
    let result = shown(node.workers.call_once("w", request()).await);
    assert_eq!(result, "outage: status 401: bad [token]!");
    let head = server.request().await;
    let timestamp = head.lines().find_map(|line| line.strip_prefix("webhook-timestamp: ")).unwrap();
    assert_eq!(timestamp.len(), 10, "it is in seconds");
    let keys = SecretFile::at(Some(&secrets.path().join("w"))).load().await.unwrap();
    let signature = keys.sign("id-1", timestamp.parse().unwrap(), b"{}").unwrap();
    for line in [
        "POST /a?b HTTP/1.1",
        &format!("host: {}", server.address),
        &format!("webhook-signature: {signature}"),
        "webhook-id: id-1",
        "authorization: Bearer t0ken",
        "vltava-cluster: own",
        "content-type: application/json",
        "content-length: 2",
    ] {
        assert_eq!(head.lines().filter(|it| *it == line).count(), 1, "{line} in {head}");
    }
}

#[tokio::test]
async fn certificate_needs_a_trusted_authority_and_the_name_of_the_url() {
    let directory = tempfile::tempdir().unwrap();
    let pem = directory.path().join("pem");
    let made = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    write(&pem, &(made.cert.pem() + &made.signing_key.serialize_pem()));
    let files =
        TlsFiles::open(vec![pem.clone()], Vec::new(), Arc::new(Clock::ahead_by(0))).unwrap();
    let server = Server::start_with(vec![send(OK)], files.listener(None).ok()).await;
    for (host, truststore, expected) in [
        ("localhost", None, "UnknownIssuer"),
        ("127.0.0.1", Some(&*pem), "not valid for name"),
        ("localhost", Some(&*pem), "ok"),
    ] {
        let url = format!("https://{host}:{}", server.address.port());
        let worker = DirectWorker::new(&url, None, truststore, Duration::from_mins(1)).unwrap();
        resolve(&worker.0, &["127.0.0.1"]).await;
        let result = shown(worker.call(request()).await);
        let is_outage = result.starts_with("outage") && result.contains(expected);
        assert!(if expected == "ok" { result == "ok" } else { is_outage }, "{result}");
    }
}
