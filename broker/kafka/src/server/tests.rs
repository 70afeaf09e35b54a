use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use vltava_access::listener::bind;
use vltava_base::limits::request_memory::RequestMemory;
use vltava_metadata::config::value::{ConfigValue, ConnectionsPerIp};
use vltava_protocol::messages::{ApiKey, HeartbeatResponse, encode_response};

use super::*;
use crate::connection::{Boxed, Reply, Stage};

const TIMEOUT: Duration = Duration::from_secs(5);

/// Responds to every request with a Heartbeat response.
struct Echo;

impl Service for Echo {
    fn begin(&mut self, _: &Bytes, _: bool) -> Option<Boxed<Stage>> {
        let response = HeartbeatResponse::default();
        let frame = encode_response(7, ApiKey::Heartbeat, 0, &response).unwrap();
        Some(Box::pin(async move { Stage::Done(Reply::Frame(frame.into_frame_of())) }))
    }
}

fn start(connections_max: usize, connections_per_ip_max: usize) -> (Server, ConnectionMetrics) {
    start_with(Limits { connections_max, connections_per_ip_max, overrides: overrides("") })
}

fn overrides(text: &str) -> ConnectionsPerIp {
    ConnectionsPerIp::read(Some(text)).unwrap()
}

fn start_with(limits: Limits) -> (Server, ConnectionMetrics) {
    let connection = ConnectionConfig {
        request_bytes_max: 1000,
        idle_max: None,
        receive_max: None,
        memory: RequestMemory::new(None),
        metrics: ConnectionMetrics::default(),
    };
    let metrics = connection.metrics.clone();
    let listener = bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let (_, limits) = tokio::sync::watch::channel(limits);
    (
        super::start(listener, limits, connection, ListenerSecurity::default(), |_, _| Echo)
            .unwrap(),
        metrics,
    )
}

/// Whether a new connection is served; it stays open with its socket.
async fn connect(server: &Server) -> (TcpStream, bool) {
    let mut socket = TcpStream::connect(server.addr()).await.unwrap();
    socket.write_all(&[0, 0, 0, 1, 9]).await.unwrap();
    let mut response = [0; 10];
    let served = socket.read_exact(&mut response).await.is_ok();
    (socket, served)
}

#[tokio::test]
async fn per_address_limit_rejects_connections_until_one_closes() {
    let overridden = Limits {
        connections_max: 100,
        connections_per_ip_max: 0,
        overrides: overrides("10.0.0.1:0, 127.0.0.1:2"),
    };
    for (server, metrics) in [start(100, 2), start_with(overridden)] {
        let (first, served) = connect(&server).await;
        assert!(served);
        let (_second, served) = connect(&server).await;
        assert!(served);
        assert!(!connect(&server).await.1);
        assert_eq!(metrics.rejected.get(), 1);
        drop(first);
        // The accept task notices that the first connection has closed, because it handles both.
        while !connect(&server).await.1 {}
        server.shutdown_within(TIMEOUT).await;
    }
}

#[tokio::test]
async fn total_limit_delays_connections_until_one_closes() {
    let (server, metrics) = start(2, 100);
    let (first, _) = connect(&server).await;
    let (_second, served) = connect(&server).await;
    assert!(served);
    let mut third = Box::pin(connect(&server));
    tokio::select! {
        biased;
        _ = &mut third => panic!("the connection limit is reached"),
        () = tokio::task::yield_now() => {}
    }
    assert_eq!(metrics.accepted.get(), 2);
    drop(first);
    assert!(third.as_mut().await.1);
    drop(third);
    assert_eq!((metrics.accepted.get(), metrics.rejected.get()), (3, 0));
    server.shutdown_within(TIMEOUT).await;
}

#[tokio::test]
async fn shutdown_closes_idle_connections_and_the_port() {
    let (server, _) = start(10, 10);
    let addr = server.addr();
    let (mut socket, _) = connect(&server).await;
    server.shutdown_within(TIMEOUT).await;
    assert_eq!(socket.read(&mut [0; 1]).await.unwrap(), 0);
    assert!(TcpStream::connect(addr).await.is_err());
    assert!(bind(addr).is_ok(), "the port is free at once");
}

#[tokio::test]
async fn a_port_in_use_is_an_error_at_bind() {
    let (server, _) = start(10, 10);
    assert_eq!(bind(server.addr()).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    server.shutdown_within(TIMEOUT).await;
}

#[tokio::test]
async fn listener_reports_a_panic_and_accepts_the_next_connection() {
    let connection = ConnectionConfig {
        request_bytes_max: 1000,
        idle_max: None,
        receive_max: None,
        memory: RequestMemory::new(None),
        metrics: ConnectionMetrics::default(),
    };
    let limits = Limits { connections_max: 9, connections_per_ip_max: 9, overrides: overrides("") };
    let (_, limits) = tokio::sync::watch::channel(limits);
    let listener = bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let security = ListenerSecurity::default();
    let has_panicked = std::sync::atomic::AtomicBool::new(false);
    let server = super::start(listener, limits, connection, security.clone(), move |_, _| {
        assert!(has_panicked.swap(true, std::sync::atomic::Ordering::Relaxed), "a planned panic");
        Echo
    });
    let server = server.unwrap();
    assert!(!connect(&server).await.1);
    assert!(connect(&server).await.1);
    assert_eq!(security.supervisor.failing(), ["serve clients without a panic"]);
}
