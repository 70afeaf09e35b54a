//! An HTTP/1.1 connection. It follows no redirects, and leaves timeouts to its caller.

use std::error::Error;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper::header::{HOST, HeaderValue, USER_AGENT};
use hyper::http::response::Parts;
use hyper::{Request, Uri};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tower::{ServiceExt, service_fn};

/// The size of a connection's buffer, which also limits the head of a response.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// A socket, a TLS session, or a tunnel through a proxy.
pub trait Transport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Transport for T {}

type Io = TokioIo<Box<dyn Transport>>;
type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// To send one request, call [`Self::send`]. To send several, spawn the driver and use the sender.
pub struct Connection {
    pub sender: SendRequest<Full<Bytes>>,
    /// Reads and writes the transport. The request in progress gets its errors.
    pub driver: BoxFuture<()>,
}

/// A response whose body is still arriving. Dropping it closes the connection.
pub struct Response {
    pub head: Parts,
    body: Incoming,
    sender: SendRequest<Full<Bytes>>,
    driver: Option<BoxFuture<()>>,
}

impl Connection {
    /// Connects to the server of a URL. The addresses of a host get equal parts of `limit`.
    pub async fn open(
        url: &Uri,
        tls: &TlsConnector,
        proxy: Option<Intercept>,
        limit: Duration,
    ) -> io::Result<Self> {
        let Some(proxy) = proxy else {
            let transport = dial(url.clone(), tls.clone(), limit).await?;
            return Self::over(transport.into_inner(), None).await;
        };
        let server: Uri = address_of(url).parse().map_err(io::Error::other)?;
        let transport = tunnel(&proxy, server, tls.clone(), limit).await?;
        Self::over(transport.into_inner(), tls_for(url, tls)).await
    }

    /// Uses a transport that the caller has connected, for example to an address that it has checked. `tls`
    /// includes the host for which the server's certificate must be valid.
    pub async fn over(
        transport: Box<dyn Transport>,
        tls: Option<(&TlsConnector, &str)>,
    ) -> io::Result<Self> {
        let transport = encrypt(transport, tls).await?;
        let handshake = Builder::new().max_buf_size(BUFFER_BYTES_MAX).handshake(transport);
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        Ok(Self { sender, driver: Box::pin(async move { drop(connection.await) }) })
    }

    /// Whether the previous exchange is complete, and the server has not closed the connection.
    pub(super) fn is_ready(&mut self) -> bool {
        let is_open =
            self.driver.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending();
        is_open && self.sender.is_ready()
    }

    /// Sends a request that has an absolute URL. The error is `Unsupported` if the response is not HTTP/1.
    pub async fn send(self, mut request: Request<Full<Bytes>>) -> io::Result<Response> {
        let url = request.uri().clone();
        let host = url.authority().and_then(|it| it.as_str().rsplit('@').next());
        let host = HeaderValue::from_str(host.unwrap_or_default()).map_err(io::Error::other)?;
        request.headers_mut().entry(HOST).or_insert(host);
        request.headers_mut().entry(USER_AGENT).or_insert(HeaderValue::from_static("vltava"));
        *request.uri_mut() = url.path_and_query().cloned().map_or_default(Uri::from);
        let mut sender = self.sender;
        let mut driver = Some(self.driver);
        let (head, body) = match drive(&mut driver, sender.send_request(request)).await {
            Ok(response) => response.into_parts(),
            Err(error) if error.is_parse() => {
                return Err(io::Error::new(io::ErrorKind::Unsupported, error));
            }
            Err(error) => return Err(root_cause(&error)),
        };
        Ok(Response { head, body, sender, driver })
    }
}

impl Response {
    /// Returns the next part of the body, or `None` at its end.
    pub async fn chunk(&mut self) -> io::Result<Option<Bytes>> {
        let frame = drive(&mut self.driver, self.body.frame()).await;
        let frame = frame.transpose().map_err(|error| root_cause(&error))?;
        Ok(frame.and_then(|frame| frame.into_data().ok()))
    }

    /// Returns the head, and the connection unless it has ended.
    pub(super) fn into_parts(self) -> (Parts, Option<Connection>) {
        (self.head, self.driver.map(|driver| Connection { sender: self.sender, driver }))
    }
}

/// Runs the driver while `work` is pending, and drops the driver when it ends.
async fn drive<F: Future>(driver: &mut Option<BoxFuture<()>>, work: F) -> F::Output {
    let mut work = pin!(work);
    poll_fn(|cx| {
        drop(driver.take_if(|running| running.as_mut().poll(cx).is_ready()));
        work.as_mut().poll(cx)
    })
    .await
}

/// Returns the `HOST:PORT` of a URL. The default port is that of its scheme.
pub fn address_of(url: &Uri) -> String {
    let port = url.port_u16().unwrap_or(if url.scheme_str() == Some("https") { 443 } else { 80 });
    format!("{}:{port}", url.host().unwrap_or_default())
}

fn tls_for<'a>(url: &'a Uri, tls: &'a TlsConnector) -> Option<(&'a TlsConnector, &'a str)> {
    (url.scheme_str() == Some("https")).then_some((tls, url.host().unwrap_or_default()))
}

async fn dial(url: Uri, tls: TlsConnector, limit: Duration) -> io::Result<Io> {
    let mut connector = HttpConnector::new();
    connector.enforce_http(false);
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(limit));
    let socket = connector.oneshot(url.clone()).await.map_err(|error| root_cause(&error))?;
    encrypt(Box::new(socket.into_inner()), tls_for(&url, &tls)).await
}

fn tunnel(
    proxy: &Intercept,
    server: Uri,
    tls: TlsConnector,
    limit: Duration,
) -> BoxFuture<io::Result<Io>> {
    let connector = service_fn(move |url: Uri| dial(url, tls.clone(), limit));
    let mut tunnel = Tunnel::new(proxy.uri().clone(), connector);
    if let Some(credentials) = proxy.basic_auth() {
        tunnel = tunnel.with_auth(credentials.clone());
    }
    let tunnel = ServiceExt::<Uri>::map_err(tunnel, |error| {
        io::Error::other(format!("cannot use the proxy: {}", root_cause(&error)))
    });
    Box::pin(tunnel.oneshot(server))
}

async fn encrypt(
    mut transport: Box<dyn Transport>,
    tls: Option<(&TlsConnector, &str)>,
) -> io::Result<Io> {
    if let Some((tls, host)) = tls {
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let name = name.map_err(io::Error::other)?;
        let session = tls.connect(name, transport).await?;
        transport = Box::new(session);
    }
    Ok(TokioIo::new(transport))
}

/// The messages of hyper omit their causes. A TLS error keeps its type, so that callers can explain it.
fn root_cause(mut error: &(dyn Error + 'static)) -> io::Error {
    while let Some(source) = error.source() {
        error = source;
    }
    let Some(cause) = error.downcast_ref::<io::Error>() else {
        return io::Error::other(error.to_string());
    };
    match cause.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(tls) => io::Error::new(cause.kind(), tls.clone()),
        None => io::Error::new(cause.kind(), cause.to_string()),
    }
}
