//! Misbehaving clients.

use std::sync::Arc;

use axum::Extension;
use axum::response::IntoResponse;
use axum::routing::get;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;

use super::*;

const CONNECTIONS: usize = 16;

fn config() -> HttpConfig {
    HttpConfig {
        connections_max: CONNECTIONS,
        header_timeout: Duration::from_mins(10),
        write_timeout: Duration::from_mins(10),
        linger_timeout: Duration::from_mins(10),
        cluster_id: "own".to_owned(),
        exposure: Exposure::Everything,
        proxied: None,
        urgent: &["/health"],
        error_response: |status, reason| (status, reason).into_response(),
        tls: None,
        responses: ResponseMemory::default(),
        failures: Arc::default(),
        supervisor: Arc::default(),
        shutdown: HttpShutdown::default(),
    }
}

async fn start(pages: Router, config: &HttpConfig) -> HttpServer {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    HttpServer::start(listener, pages, config.clone()).unwrap()
}

async fn send(server: &HttpServer, request: &str) -> TcpStream {
    let mut client = TcpStream::connect(server.addr()).await.unwrap();
    client.write_all(request.as_bytes()).await.unwrap();
    client
}

async fn get_page(server: &HttpServer, path: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
    let mut response = String::new();
    send(server, &request).await.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test]
async fn idle_connections_do_not_block_new_ones() {
    let server = start(Router::new().route("/", get("here")), &config()).await;
    let mut idle = Vec::new();
    for started in ["", "GET / HT"].repeat(2 * CONNECTIONS) {
        idle.push(send(&server, started).await);
    }
    assert!(get_page(&server, "/").await.ends_with("here"));
    server.shutdown_within(Duration::ZERO).await;
}

#[tokio::test]
async fn urgent_pages_are_served_at_the_connection_limit() {
    let started = Arc::new(Semaphore::new(0));
    let counted = started.clone();
    let endless = get(move |Extension(requester): Extension<Requester>| async move {
        requester.activate();
        counted.add_permits(1);
        std::future::pending::<()>().await;
    });
    let pages = Router::new().route("/endless", endless).route("/health", get("ok"));
    let server = start(pages, &config()).await;
    let mut busy = Vec::new();
    for _ in 0..CONNECTIONS / 2 {
        busy.push(send(&server, "GET /endless HTTP/1.1\r\nhost: localhost\r\n\r\n").await);
    }
    started.acquire_many(CONNECTIONS as u32 / 2).await.unwrap().forget();
    assert!(get_page(&server, "/health").await.ends_with("ok"));
    assert!(get_page(&server, "/endless").await.starts_with("HTTP/1.1 503"));
    server.shutdown_within(Duration::ZERO).await;
}

#[tokio::test]
async fn request_with_two_hosts_is_rejected() {
    let server = start(Router::new().route("/", get("here")), &config()).await;
    let request =
        "GET / HTTP/1.1\r\nhost: localhost\r\nhost: evil.example\r\nconnection: close\r\n\r\n";
    let mut response = String::new();
    send(&server, request).await.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");
    server.shutdown_within(Duration::ZERO).await;
}

#[tokio::test]
async fn connection_is_closed_if_headers_arrive_too_late() {
    let config = HttpConfig { header_timeout: Duration::from_millis(10), ..config() };
    let server = start(Router::new(), &config).await;
    let mut response = String::new();
    send(&server, "GET / HT").await.read_to_string(&mut response).await.unwrap();
    server.shutdown_within(Duration::ZERO).await;
}

#[tokio::test]
async fn calls_of_the_own_cluster_are_rejected() {
    let server = start(Router::new(), &config()).await;
    for (cluster, status) in [("own", " 403 "), ("other", " 404 ")] {
        let request = format!("POST / HTTP/1.0\r\n{CLUSTER_HEADER}: {cluster}\r\n\r\n");
        let mut response = String::new();
        send(&server, &request).await.read_to_string(&mut response).await.unwrap();
        assert!(response.contains(status), "{response}");
    }
    server.shutdown_within(Duration::ZERO).await;
}

/// Their responses are kept until another request needs the memory.
#[tokio::test]
async fn clients_that_do_not_read_free_their_memory() {
    const RESPONSE_BYTES: usize = 20 << 20;
    let config = config();
    let responses = config.responses.clone();
    let page = get(move || async move {
        let reservation = responses.reserve(RESPONSE_BYTES).await.expect("memory is released");
        reservation.body(vec![b'x'; RESPONSE_BYTES])
    });
    let server = start(Router::new().route("/", page), &config).await;
    let mut idle = Vec::new();
    for _ in 0..5 {
        idle.push(send(&server, "GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await);
    }
    assert!(get_page(&server, "/").await.len() > RESPONSE_BYTES);
    server.shutdown_within(Duration::ZERO).await;
}

#[tokio::test]
async fn client_that_still_sends_gets_its_response() {
    let server = start(Router::new(), &config()).await;
    let head = "POST / HTTP/1.1\r\nhost: localhost\r\ncontent-length: 33554432\r\n\r\n";
    let mut client = send(&server, head).await;
    // More than the buffers of both sockets hold.
    client.write_all(&vec![7; 32 << 20]).await.unwrap();
    client.shutdown().await.unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.1 404"), "{response}");
    server.shutdown_within(Duration::ZERO).await;
}
