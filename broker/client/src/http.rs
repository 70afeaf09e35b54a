//! The HTTP client. These functions send the requests of commands, mostly to the admin listener of a broker.
//! Nodes use [`outbound`], [`pool`], or [`connection`] directly.

use std::io;
use std::io::ErrorKind::{UnexpectedEof, Unsupported};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::Full;
use hyper::http::request::Builder;
use hyper::{HeaderMap, Request, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

use self::connection::{Connection, Response, address_of};
use super::connection::dial;
use super::security::tls::explain;
use super::security::{ClientSecurity, Login};
use super::throttle::Throttle;
use super::{ClientError, waiting};
pub(crate) use token::token;

pub mod connection;
pub mod outbound;
pub mod pool;
mod token;

/// Maximum size of a response, or of one line of it.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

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
pub struct StreamingResponse {
    /// 200 means success.
    pub status: u16,
    address: String,
    /// The method and the path.
    what: String,
    limit: Duration,
    response: Response,
    /// The part of the body that has arrived, but has not been returned yet.
    unread: Bytes,
}

impl StreamingResponse {
    /// The next line, without its newline; `None` once no complete line follows. Not cancel-safe.
    pub async fn line(&mut self) -> Result<Option<Vec<u8>>, ClientError> {
        match self.read_until(Some(b'\n')).await {
            Err(ClientError::Broken { error, .. }) if error.kind() == UnexpectedEof => Ok(None),
            read => read.map(|mut line| (line.pop() == Some(b'\n')).then_some(line)),
        }
    }

    /// Reads the rest of the body.
    pub async fn finish(mut self) -> Result<HttpResponse, ClientError> {
        Ok(HttpResponse { status: self.status, body: self.read_until(None).await? })
    }

    /// Reads up to and including the delimiter, or to the end of the body.
    async fn read_until(&mut self, delimiter: Option<u8>) -> Result<Vec<u8>, ClientError> {
        let response = &mut self.response;
        let unread = &mut self.unread;
        let read = async move {
            let mut bytes: Vec<u8> = Vec::new();
            while bytes.len() <= RESPONSE_BYTES_MAX {
                if let Some(at) = unread.iter().position(|byte| Some(*byte) == delimiter) {
                    bytes.extend_from_slice(&unread.split_to(at + 1));
                    return Ok(bytes);
                }
                bytes.extend_from_slice(&unread[..]);
                unread.clear();
                let Some(chunk) = response.chunk().await? else { return Ok(bytes) };
                *unread = chunk;
            }
            Err(io::Error::other("the response is larger than 64 MiB"))
        };
        step(&self.address, &self.what, self.limit, read).await
    }
}

/// Sends a GET request to any server. `url` must be percent-encoded.
pub async fn get_url(
    url: &str,
    limit: Duration,
    security: &ClientSecurity,
) -> Result<HttpResponse, ClientError> {
    let login = authorization(security, limit).await?;
    let tls = security.tls.as_ref();
    send_once(Request::builder(), url, "", login.as_deref(), limit, tls).await?.finish().await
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

fn rejection(address: &str, reason: &'static str) -> ClientError {
    ClientError::Connect { address: address.to_owned(), error: io::Error::other(reason) }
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
    let scheme = if address.contains("://") { "" } else { "http://" };
    let url = format!("{scheme}{}{path}", address.trim_end_matches('/'));
    let begun = Instant::now();
    loop {
        let login = authorization(security, limit).await?;
        let tls = security.tls.as_ref();
        let request = Request::builder()
            .method(method)
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::CONTENT_LENGTH, json.len());
        let response = send_once(request, &url, json, login.as_deref(), limit, tls).await?;
        if let (401, Some(Login::Token(login))) = (response.status, &security.login) {
            login.rejected();
        }
        let left = limit.saturating_sub(begun.elapsed());
        let time = retry_after(&response.response.head.headers);
        let Some(time) = time.filter(|time| response.status == 429 && *time < left) else {
            return Ok(response);
        };
        drop(response);
        Throttle::new(time, "an HTTP request").wait(address, time).await;
    }
}

/// Sends a request on a new connection. Without TLS, `authorization` is sent only to this machine.
async fn send_once(
    mut request: Builder,
    url: &str,
    body: &str,
    authorization: Option<&str>,
    limit: Duration,
    tls: Option<&TlsConnector>,
) -> Result<StreamingResponse, ClientError> {
    if let Some(authorization) = authorization {
        request = request.header(header::AUTHORIZATION, authorization);
    }
    let request = request.uri(url).body(Full::new(Bytes::from(body.to_owned())));
    let request = request.map_err(|_| rejection(url, "this is not a valid URL"))?;
    let address = address_of(request.uri());
    let tls = match request.uri().scheme_str() {
        Some("http") => None,
        Some("https") if tls.is_some() => tls,
        Some("https") => {
            return Err(rejection(&address, "https:// needs security.protocol=SSL or SASL_SSL"));
        }
        _ => return Err(rejection(url, "this is not a valid URL")),
    };
    let stream = dial(&address, limit, tls).await?;
    if authorization.is_some() && tls.is_none() && !stream.is_local() {
        let reason = "a password or token needs TLS: write https:// before the address";
        return Err(rejection(&address, reason));
    }
    let what = format!("{} {}", request.method(), request.uri().path());
    let exchange = async { Connection::over(Box::new(stream), None).await?.send(request).await };
    let response = match step(&address, &what, limit, Box::pin(exchange)).await {
        Err(ClientError::Broken { error, .. }) if error.kind() == Unsupported => {
            let reason = "the response is not HTTP; for TLS, write https:// before the address";
            return Err(rejection(&address, reason));
        }
        response => response?,
    };
    let status = response.head.status.as_u16();
    Ok(StreamingResponse { status, address, what, limit, response, unread: Bytes::new() })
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
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let seconds = headers.get(header::RETRY_AFTER)?.to_str().ok()?;
    Some(Duration::from_secs(seconds.trim().parse::<u64>().ok()?.max(1)))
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
    fn default_port_is_that_of_the_scheme() {
        for (url, address) in [
            ("https://a/b/c/", "a:443"),
            ("http://[::1]/b", "[::1]:80"),
            ("https://[::1]:8443", "[::1]:8443"),
        ] {
            assert_eq!(address_of(&hyper::Uri::from_static(url)), address);
        }
    }

    #[test]
    fn retry_after_is_read_in_seconds() {
        for (value, seconds) in [("3", Some(3)), ("0", Some(1)), ("soon", None)] {
            let mut headers = HeaderMap::new();
            headers.insert(header::RETRY_AFTER, header::HeaderValue::from_static(value));
            assert_eq!(retry_after(&headers), seconds.map(Duration::from_secs));
        }
    }

    #[test]
    fn names_are_encoded() {
        assert_eq!(percent_encoded("a-1.b_~"), "a-1.b_~");
        assert_eq!(percent_encoded("a/b c%ř"), "a%2Fb%20c%25%C5%99");
    }
}
