//! Requests to the admin listener of a broker, with HTTP/1.0: the broker closes the
//! connection after its response. [`get_url`] is for other servers.

use std::io;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::{Method, Request, Uri, header};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use super::connection::dial;
use super::security::tls::explain;
use super::security::{ClientSecurity, Login};
use super::stream::{Stream, TLS_ALERT};
use super::throttle::Throttle;
use super::{ClientError, waiting};
pub(crate) use token::token;

mod token;

/// Maximum size of a response, or of one line of it, and of its headers.
const RESPONSE_BYTES_MAX: u64 = 64 << 20;
const HEAD_BYTES_MAX: u64 = 64 << 10;
const BLANK_LINE: &[u8] = b"\r\n\r\n";

/// The status and the body of a response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HttpResponse {
    /// 200 means success.
    pub status: u16,
    pub body: Vec<u8>,
}

/// Sends a GET request for `path`, which must be percent-encoded. `address` is `HOST:PORT`, or
/// `https://HOST:PORT` for TLS.
pub async fn get(
    address: &str,
    path: &str,
    limit: Duration,
    security: &ClientSecurity,
) -> Result<HttpResponse, ClientError> {
    send("GET", address, path, "", limit, security).await?.finish().await
}

/// Sends a POST request without a body. `address` and `path` are as for [`get`].
pub async fn post(
    address: &str,
    path: &str,
    limit: Duration,
    security: &ClientSecurity,
) -> Result<HttpResponse, ClientError> {
    send("POST", address, path, "", limit, security).await?.finish().await
}

/// Sends a POST request with a JSON body, and returns as soon as the response begins. `limit` applies to
/// that, and then to each line.
pub async fn post_streaming(
    address: &str,
    path: &str,
    json: &str,
    limit: Duration,
    security: &ClientSecurity,
) -> Result<StreamingResponse, ClientError> {
    send("POST", address, path, json, limit, security).await
}

/// A response whose body is still arriving. Dropping it closes the connection.
#[derive(Debug)]
pub struct StreamingResponse {
    /// 200 means success.
    pub status: u16,
    address: String,
    /// The method and the path.
    what: String,
    limit: Duration,
    body: BufReader<Stream>,
}

impl StreamingResponse {
    /// The next line, without its newline; `None` once no complete line follows. Not cancel-safe.
    pub async fn line(&mut self) -> Result<Option<Vec<u8>>, ClientError> {
        let mut line = Vec::new();
        let mut body = (&mut self.body).take(RESPONSE_BYTES_MAX);
        step(&self.address, &self.what, self.limit, body.read_until(b'\n', &mut line)).await?;
        Ok((line.pop() == Some(b'\n')).then_some(line))
    }

    /// Reads the rest of the body.
    pub async fn finish(self) -> Result<HttpResponse, ClientError> {
        let (mut rest, mut body) = (self.body.take(RESPONSE_BYTES_MAX), Vec::new());
        step(&self.address, &self.what, self.limit, rest.read_to_end(&mut body)).await?;
        Ok(HttpResponse { status: self.status, body })
    }
}

/// Sends a GET request to any server, with HTTP/1.1, because some proxies refuse 1.0. `url` must be
/// percent-encoded.
pub async fn get_url(
    url: &str,
    limit: Duration,
    security: &ClientSecurity,
) -> Result<HttpResponse, ClientError> {
    let authorization = authorization(security, limit).await?;
    request_url(url, None, authorization.as_deref(), limit, security.tls.as_ref()).await
}

/// Like [`get_url`]. With a `form`, it posts that.
async fn request_url(
    url: &str,
    form: Option<&str>,
    authorization: Option<&str>,
    limit: Duration,
    tls: Option<&TlsConnector>,
) -> Result<HttpResponse, ClientError> {
    let invalid = || refusal(url, "this is not a valid URL");
    let uri: Uri = url.parse().map_err(|_| invalid())?;
    let (scheme, authority) = uri.scheme_str().zip(uri.authority()).ok_or_else(invalid)?;
    let port = authority.port_u16().unwrap_or(if scheme == "https" { 443 } else { 80 });
    let address = format!("{scheme}://{}:{port}", authority.host());
    let (address, stream) = connect(&address, limit, tls, authorization.is_some()).await?;
    let method = if form.is_some() { Method::POST } else { Method::GET };
    let what = format!("{method} {}", uri.path());
    let mut request = Request::builder()
        .method(method)
        .uri(uri.path_and_query().map_or("/", |it| it.as_str()))
        .header(header::HOST, authority.as_str())
        .header(header::USER_AGENT, "vltava");
    if let Some(authorization) = authorization {
        request = request.header(header::AUTHORIZATION, authorization);
    }
    if form.is_some() {
        request = request
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .header(header::ACCEPT, "application/json");
    }
    let body = Full::new(Bytes::from(form.unwrap_or_default().to_owned()));
    let request = request.body(body).map_err(|_| invalid())?;
    let exchange = async {
        let handshake = http1::handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = handshake.map_err(io::Error::other)?;
        // The connection ends once the sender and the body are dropped. The request gets its errors.
        let response = async move {
            let (head, body) =
                sender.send_request(request).await.map_err(io::Error::other)?.into_parts();
            let body = Limited::new(body, RESPONSE_BYTES_MAX as usize).collect().await;
            let body = body.map_err(io::Error::other)?.to_bytes().to_vec();
            Ok(HttpResponse { status: head.status.as_u16(), body })
        };
        tokio::join!(response, connection).0
    };
    step(address, &what, limit, exchange).await
}

/// The value of the header `Authorization`, if there is a login.
async fn authorization(
    security: &ClientSecurity,
    limit: Duration,
) -> Result<Option<String>, ClientError> {
    if let Some(Login::Token(login)) = &security.login {
        return Ok(Some(format!("Bearer {}", token(login, limit).await?)));
    }
    let basic =
        |(user, password)| format!("Basic {}", STANDARD.encode(format!("{user}:{password}")));
    Ok(security.user().map(basic))
}

fn refusal(address: &str, reason: &'static str) -> ClientError {
    ClientError::Connect { address: address.to_owned(), error: io::Error::other(reason) }
}

/// Opens a connection on which a secret may be sent, if `has_secret`. Also returns the address without its
/// scheme.
async fn connect<'a>(
    address: &'a str,
    limit: Duration,
    tls: Option<&TlsConnector>,
    has_secret: bool,
) -> Result<(&'a str, Stream), ClientError> {
    let (address, is_encrypted) = match address.strip_prefix("https://") {
        Some(address) => (address, true),
        None => (address.strip_prefix("http://").unwrap_or(address), false),
    };
    let tls = tls.filter(|_| is_encrypted);
    if is_encrypted && tls.is_none() {
        return Err(refusal(address, "https:// needs security.protocol=SSL or SASL_SSL"));
    }
    let stream = dial(address, limit, tls).await?;
    if has_secret && !is_encrypted && !stream.is_local() {
        return Err(refusal(
            address,
            "a password or token needs TLS: write https:// before the address",
        ));
    }
    Ok((address, stream))
}

/// A request that exceeds a quota was not executed. It is repeated when the broker says, unless that is more
/// than `limit` after the first attempt.
async fn send(
    method: &str,
    address: &str,
    path: &str,
    json: &str,
    limit: Duration,
    security: &ClientSecurity,
) -> Result<StreamingResponse, ClientError> {
    let begun = Instant::now();
    loop {
        let (response, retry_after) =
            send_once(method, address, path, json, limit, security).await?;
        if let (401, Some(Login::Token(login))) = (response.status, &security.login) {
            login.refused();
        }
        let left = limit.saturating_sub(begun.elapsed());
        let Some(time) = retry_after.filter(|time| response.status == 429 && *time < left) else {
            return Ok(response);
        };
        drop(response);
        Throttle::new(time, "an HTTP request").wait(address, time).await;
    }
}

/// Splits the address of a listener behind a reverse proxy from its path. Adds the port of its scheme.
fn split_path(url: &str) -> (String, &str) {
    let start = url.find("://").map_or(0, |at| at + "://".len());
    let (address, path) = url.split_at(url[start..].find('/').map_or(url.len(), |at| start + at));
    let has_port = address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let port = match &url[..start] {
        "http://" if !has_port => ":80",
        "https://" if !has_port => ":443",
        _ => "",
    };
    (format!("{address}{port}"), path.trim_end_matches('/'))
}

/// Also returns the time in `Retry-After`.
async fn send_once(
    method: &str,
    address: &str,
    path: &str,
    json: &str,
    limit: Duration,
    security: &ClientSecurity,
) -> Result<(StreamingResponse, Option<Duration>), ClientError> {
    let authorization = authorization(security, limit).await?;
    let tls = security.tls.as_ref();
    let (address, prefix) = split_path(address);
    let (address, stream) = connect(&address, limit, tls, authorization.is_some()).await?;
    let authorization = authorization.map(|value| format!("authorization: {value}\r\n"));
    let authorization = authorization.unwrap_or_default();
    let request = format!(
        "{method} {prefix}{path} HTTP/1.0\r\nhost: {address}\r\n{authorization}\
         content-type: application/json\r\ncontent-length: {}\r\n\r\n{json}",
        json.len()
    );
    let (mut body, mut head) = (BufReader::new(stream), Vec::new());
    let exchange = async {
        body.write_all(request.as_bytes()).await?;
        body.flush().await?;
        let mut lines = (&mut body).take(HEAD_BYTES_MAX);
        while !head.ends_with(BLANK_LINE) && lines.read_until(b'\n', &mut head).await? > 0 {}
        Ok(())
    };
    let what = format!("{method} {}", path.split('?').next().unwrap_or(path));
    step(address, &what, limit, exchange).await?;
    if head.starts_with(&TLS_ALERT) {
        return Err(refusal(address, "this port uses TLS: write https:// before the address"));
    }
    let status = status_of(&head).ok_or_else(|| ClientError::Malformed {
        address: address.to_owned(),
        api: "HTTP",
        reason: "no status line and headers".to_owned(),
    })?;
    let address = address.to_owned();
    Ok((StreamingResponse { status, address, what, limit, body }, retry_after(&head)))
}

async fn step<T>(
    address: &str,
    what: &str,
    limit: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> Result<T, ClientError> {
    let done = waiting::for_step(address, what, limit, work).await.ok_or_else(|| {
        ClientError::Timeout { address: address.to_owned(), timeout_ms: limit.as_millis() }
    })?;
    done.map_err(|error| ClientError::Broken { address: address.to_owned(), error: explain(error) })
}

/// At least a second.
fn retry_after(head: &[u8]) -> Option<Duration> {
    let mut headers = std::str::from_utf8(head).ok()?.lines().filter_map(|it| it.split_once(':'));
    let (_, seconds) = headers.find(|(name, _)| name.eq_ignore_ascii_case("retry-after"))?;
    Some(Duration::from_secs(seconds.trim().parse::<u64>().ok()?.max(1)))
}

fn status_of(head: &[u8]) -> Option<u16> {
    let head = std::str::from_utf8(head.strip_suffix(BLANK_LINE)?).ok()?;
    head.strip_prefix("HTTP/1.")?.split(' ').nth(1)?.parse().ok()
}

/// Percent-encodes a name for use in a path (RFC 3986: all except the unreserved characters).
pub fn percent_encoded(name: &str) -> String {
    const RESERVED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(name, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_may_have_a_path() {
        for (url, address, path) in [
            ("a:9644/", "a:9644", ""),
            ("https://a/b/c/", "https://a:443", "/b/c"),
            ("http://[::1]/b", "http://[::1]:80", "/b"),
            ("https://[::1]:8443", "https://[::1]:8443", ""),
        ] {
            assert_eq!(split_path(url), (address.to_owned(), path));
        }
    }

    #[test]
    fn http_responses_are_parsed() {
        assert_eq!(status_of(b"HTTP/1.1 404 Not Found\r\ncontent-length: 2\r\n\r\n"), Some(404));
        for foreign in [&b""[..], b"HTTP/1.1 200 OK\r\n", b"\x00\x00\r\n\r\n", b"HTTP/1.1\r\n\r\n"]
        {
            assert_eq!(status_of(foreign), None, "{foreign:?}");
        }
    }

    #[test]
    fn retry_after_is_read_in_seconds() {
        for (header, seconds) in
            [("Retry-After: 3", Some(3)), ("retry-after:0", Some(1)), ("retry-after: soon", None)]
        {
            let head = format!("HTTP/1.0 429 Too Many Requests\r\n{header}\r\n\r\n");
            assert_eq!(retry_after(head.as_bytes()), seconds.map(Duration::from_secs));
        }
    }

    #[test]
    fn names_are_encoded() {
        assert_eq!(percent_encoded("a-1.b_~"), "a-1.b_~");
        assert_eq!(percent_encoded("a/b c%ř"), "a%2Fb%20c%25%C5%99");
    }
}
