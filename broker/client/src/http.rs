//! Requests to the admin listener of a broker, with HTTP/1.0: the broker closes the
//! connection after its response.

use std::io;
use std::time::{Duration, Instant};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::connection::dial;
use super::security::ClientSecurity;
use super::stream::TLS_ALERT;
use super::{ClientError, waiting};

/// Maximum size of a response.
const RESPONSE_BYTES_MAX: u64 = 64 << 20;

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
    ask("GET", address, path, limit, security).await
}

/// Sends a POST request without a body. `address` and `path` are as for [`get`].
pub async fn post(
    address: &str,
    path: &str,
    limit: Duration,
    security: &ClientSecurity,
) -> Result<HttpResponse, ClientError> {
    ask("POST", address, path, limit, security).await
}

async fn ask(
    method: &str,
    address: &str,
    path: &str,
    limit: Duration,
    security: &ClientSecurity,
) -> Result<HttpResponse, ClientError> {
    let begun = Instant::now();
    let (address, is_encrypted) = match address.strip_prefix("https://") {
        Some(address) => (address, true),
        None => (address.strip_prefix("http://").unwrap_or(address), false),
    };
    let address = address.trim_end_matches('/');
    let refuse = |reason| {
        let error = io::Error::other(reason);
        ClientError::Connect { address: address.to_owned(), error }
    };
    let tls = security.tls.as_ref().filter(|_| is_encrypted);
    if is_encrypted && tls.is_none() {
        return Err(refuse("https:// needs security.protocol=SSL or SASL_SSL"));
    }
    let mut stream = dial(address, limit, tls).await?;
    let authorization = security.basic().map(|basic| format!("authorization: {basic}\r\n"));
    if authorization.is_some() && !is_encrypted && !stream.is_local() {
        return Err(refuse("a password needs TLS: write https:// before the address"));
    }
    let authorization = authorization.unwrap_or_default();
    let exchange = async {
        let head = format!("{method} {path} HTTP/1.0\r\nhost: {address}\r\n");
        let request = head + &authorization + "content-type: application/json\r\n\r\n";
        let mut answer = Vec::new();
        let talk = async {
            stream.write_all(request.as_bytes()).await?;
            stream.take(RESPONSE_BYTES_MAX).read_to_end(&mut answer).await
        };
        talk.await.map_err(|error| ClientError::Broken { address: address.to_owned(), error })?;
        Ok(answer)
    };
    let rest = limit.saturating_sub(begun.elapsed());
    let what = format!("{method} {}", path.split('?').next().unwrap_or(path));
    let answer = waiting::for_step(address, &what, rest, exchange).await.ok_or_else(|| {
        ClientError::Timeout { address: address.to_owned(), timeout_ms: limit.as_millis() }
    })??;
    if answer.starts_with(&TLS_ALERT) {
        return Err(refuse("this port uses TLS: write https:// before the address"));
    }
    parse(answer).ok_or_else(|| ClientError::Malformed {
        address: address.to_owned(),
        api: "HTTP",
        reason: "no status line and headers".to_owned(),
    })
}

fn parse(mut answer: Vec<u8>) -> Option<HttpResponse> {
    const BLANK_LINE: &[u8] = b"\r\n\r\n";
    let head_bytes = answer.windows(BLANK_LINE.len()).position(|window| window == BLANK_LINE)?;
    let body = answer.split_off(head_bytes + BLANK_LINE.len());
    let head = std::str::from_utf8(&answer).ok()?;
    let status = head.strip_prefix("HTTP/1.")?.split(' ').nth(1)?.parse().ok()?;
    Some(HttpResponse { status, body })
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
    fn http_responses_are_parsed() {
        let answer = b"HTTP/1.1 404 Not Found\r\ncontent-length: 2\r\n\r\n{}".to_vec();
        assert_eq!(parse(answer), Some(HttpResponse { status: 404, body: b"{}".to_vec() }));
        for foreign in [&b""[..], b"HTTP/1.1 200 OK\r\n", b"\x00\x00\r\n\r\n", b"HTTP/1.1\r\n\r\n"]
        {
            assert_eq!(parse(foreign.to_vec()), None, "{foreign:?}");
        }
    }

    #[test]
    fn names_are_encoded() {
        assert_eq!(percent_encoded("a-1.b_~"), "a-1.b_~");
        assert_eq!(percent_encoded("a/b c%ř"), "a%2Fb%20c%25%C5%99");
    }
}
