//! The HTTP transport of `object_store`.
//!
//! URLs and error responses may contain credentials. So a failure is described here, by its server, status
//! and error code only, and the library, which logs its retries, never sees the body of an error response.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::header::CONTENT_LENGTH;
use hyper::{HeaderMap, Method, Request, StatusCode};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use vltava_client::http::connection::{Response, address_of};
use vltava_client::http::outbound;
use vltava_client::http::pool::HttpPool;

use super::transfer_timeout;

/// The maximum size of a response that is not an object, or does not declare its size. An object always does.
const RESPONSE_BYTES_MAX: u64 = 16 << 20;
/// The most memory that is reserved for a response before its bytes arrive.
const RESERVED_BYTES_MAX: u64 = 32 << 20;
/// The part of an error response that is searched for the error code.
const ERROR_BYTES_MAX: u64 = 4096;
const CODE_BYTES_MAX: usize = 64;

#[derive(Clone)]
pub(super) struct Http(Arc<HttpPool>);

/// An extension of a request for an object, with the maximum size of its response.
#[derive(Clone, Copy)]
pub(super) struct BytesMax(pub(super) u64);

/// The description of a failure, without credentials.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Failure(String);

impl Http {
    pub(super) fn new(tls: TlsConnector) -> Self {
        Self(Arc::new(HttpPool::new(tls)))
    }
}

impl HttpConnector for Http {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Http {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let url = head.uri.clone();
        let server = address_of(&url);
        let is_head = head.method == Method::HEAD;
        let allowed = head.extensions.get::<BytesMax>().map_or(RESPONSE_BYTES_MAX, |it| it.0);
        // Metadata services send credentials without TLS, and a proxy must not see them.
        let proxy = outbound::proxy_for(&url).filter(|_| url.scheme_str() == Some("https"));
        let opening = Box::pin(self.0.take(&url, proxy));
        let connection = step(&server, outbound::TIMEOUT, opening).await?;
        let limit = transfer_timeout(body.len() as u64);
        let sending = connection.send(Request::from_parts(head, Full::new(body)));
        // The server may have forgotten the idle connections too, and each would use up one attempt.
        let mut response = step(&server, limit, sending).await.inspect_err(|_| self.0.clear())?;
        let status = response.head.status;
        if !status.is_success() {
            let reading = read(&mut response, 0, ERROR_BYTES_MAX);
            let body = step(&server, outbound::TIMEOUT, reading).await?;
            let code = error_code(&response.head.headers, &body);
            // A missing bucket and a wrong server also respond with 404.
            let is_missing =
                code.as_deref().map_or(is_head, |it| matches!(it, "NoSuchKey" | "BlobNotFound"));
            if status == StatusCode::NOT_FOUND && is_missing {
                return Ok(HttpResponse::from_parts(
                    self.0.put(url, response),
                    Bytes::new().into(),
                ));
            }
            return Err(rejection(&server, status, code.as_deref()));
        }
        let declared = response.head.headers.get(CONTENT_LENGTH).filter(|_| !is_head);
        let declared = declared.and_then(|it| it.to_str().ok()?.parse::<u64>().ok());
        let bytes_max = declared.unwrap_or(allowed.min(RESPONSE_BYTES_MAX));
        if bytes_max > allowed {
            let text =
                format!("{server} has announced {bytes_max} bytes, and the limit is {allowed}");
            return Err(failure(false, text));
        }
        let reading = read(&mut response, declared.unwrap_or(0), bytes_max);
        let body = step(&server, transfer_timeout(bytes_max), reading).await?;
        if body.len() as u64 > bytes_max {
            return Err(failure(false, format!("the response of {server} is too large")));
        }
        Ok(HttpResponse::from_parts(self.0.put(url, response), body.into()))
    }
}

impl fmt::Debug for Http {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Http")
    }
}

async fn step<T>(
    server: &str,
    limit: Duration,
    work: impl Future<Output = std::io::Result<T>>,
) -> Result<T, HttpError> {
    let cause = match tokio::time::timeout(limit, work).await {
        Ok(Ok(done)) => return Ok(done),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("timed out after {} s", limit.as_secs()),
    };
    Err(failure(true, format!("the network connection to {server} has failed: {cause}")))
}

/// Reads the body until it ends, or exceeds `bytes_max`. Only bytes that have arrived extend the deadline.
async fn read(response: &mut Response, capacity: u64, bytes_max: u64) -> std::io::Result<Vec<u8>> {
    let mut body: Vec<u8> = Vec::with_capacity(capacity.min(RESERVED_BYTES_MAX) as usize);
    let start = Instant::now();
    while body.len() as u64 <= bytes_max {
        let deadline = start + transfer_timeout(body.len() as u64);
        let Ok(chunk) = tokio::time::timeout_at(deadline, response.chunk()).await else {
            return Err(std::io::Error::other("the response is too slow"));
        };
        let Some(chunk) = chunk? else { break };
        body.extend_from_slice(&chunk);
    }
    Ok(body)
}

/// Returns the provider's name of an error, such as `NoSuchBucket`.
fn error_code(headers: &HeaderMap, body: &[u8]) -> Option<String> {
    let body = String::from_utf8_lossy(body);
    let code = match headers.get("x-ms-error-code") {
        Some(code) => code.to_str().ok()?,
        None => body.split_once("<Code>")?.1.split_once("</Code>")?.0,
    };
    let is_word = code.len() <= CODE_BYTES_MAX && code.bytes().all(|it| it.is_ascii_alphanumeric());
    is_word.then(|| code.to_owned())
}

fn rejection(server: &str, status: StatusCode, code: Option<&str>) -> HttpError {
    let (is_transient, cause) = match (status.as_u16(), code.unwrap_or_default()) {
        (_, "NoSuchBucket" | "ContainerNotFound" | "InvalidBucketName") => {
            (false, "the bucket in the URL does not exist")
        }
        (_, "RequestTimeTooSkewed") => (false, "the clocks of this machine and the server differ"),
        (300..=399, _) | (_, "AuthorizationHeaderMalformed") => {
            (false, "the endpoint or the region (AWS_REGION) is wrong")
        }
        (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken") => {
            (false, "the credentials are invalid, or lack a permission")
        }
        (404, _) => (false, "the URL or the endpoint is wrong"),
        (416, _) => (false, "the object is shorter than expected"),
        (507, _) => (false, "the store is full"),
        (408 | 429 | 500..=599, _) | (_, "RequestTimeout") => (true, "the server is unavailable"),
        _ => (false, "the request was rejected"),
    };
    let code = code.map_or_default(|code| format!(", {code}"));
    failure(is_transient, format!("{cause} ({server} responded with {status}{code})"))
}

/// The library retries the kind `Request` regardless of the method. All of our requests are idempotent.
fn failure(is_transient: bool, text: String) -> HttpError {
    let kind = if is_transient { HttpErrorKind::Request } else { HttpErrorKind::Unknown };
    HttpError::new(kind, Failure(text))
}
